package hostdisk

import (
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// Hosts without clusteradm get the udev rule from the printed script or from the manual.
func TestEveryHostGetsTheFlushRule(t *testing.T) {
	t.Parallel()
	manual, err := os.ReadFile("../docs/manual/targets.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rule, _ := strings.Cut(flushRule, "\n")
	for name, text := range map[string]string{"manual": string(manual), "script": Script(&api.DiskGrant{})} {
		if !strings.Contains(text, rule) || !strings.Contains(text, flushRuleFile) {
			t.Errorf("the %s lacks %s with\n%s", name, flushRuleFile, rule)
		}
	}
}
