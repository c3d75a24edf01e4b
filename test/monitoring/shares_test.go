package monitoring

import (
	"fmt"
	"path/filepath"
	"testing"
)

// shareAlertTest is a unit test of promtool, in which a share is full for 20 minutes.
const shareAlertTest = `rule_files: [%q]
tests:
  - interval: 30s
    input_series:
      - series: blockhouse_problems{cluster="san", code="share.full", kind="share", name="scans", severity="degraded"}
        values: 1x40 stale
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing", name="scans"})
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="BlockhouseShareFull", name="scans"}', value: 1}
      - expr: ALERTS{name="scans"}
        eval_time: 23m
`

// checkShareAlert checks the rule for full shares with recorded samples, because a real share needs a
// guest kernel. TestSharesHealth in test/lab checks that a full share has these labels.
func checkShareAlert(t *testing.T) {
	t.Helper()
	rules, err := filepath.Abs(shipped + "alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	write(t, file, fmt.Sprintf(shareAlertTest, rules))
	promtool(t, "test", "rules", file)
}
