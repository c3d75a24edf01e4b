package monitoring

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

const (
	shipped = "../../packaging/monitoring/"
	manual  = "../../docs/manual/"
)

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

type rule struct {
	Alert, Expr, For    string
	Labels, Annotations map[string]string
}

func shippedRules(t *testing.T) (rules []rule) {
	t.Helper()
	var file struct{ Groups []struct{ Rules []rule } }
	if err := yaml.Unmarshal([]byte(read(t, shipped+"alerts.yml")), &file); err != nil {
		t.Fatal(err)
	}
	for _, g := range file.Groups {
		rules = append(rules, g.Rules...)
	}
	if len(rules) == 0 {
		t.Fatal("alerts.yml has no rules")
	}
	return rules
}

// dashboardQueries returns the queries of the dashboard with values for Grafana's variables.
func dashboardQueries(t *testing.T) (queries []string) {
	t.Helper()
	var d struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(read(t, shipped+"dashboard.json")), &d); err != nil || len(d.Panels) == 0 {
		t.Fatalf("dashboard.json has %d panels: %v", len(d.Panels), err)
	}
	variables := strings.NewReplacer("$cluster", "san", "$__rate_interval", "1m")
	for _, p := range d.Panels {
		if len(p.Targets) == 0 {
			t.Errorf("panel %q has no query", p.Title)
		}
		for _, q := range p.Targets {
			queries = append(queries, variables.Replace(q.Expr))
		}
	}
	return queries
}

// TestRulesAreDocumented checks that each rule links to a section of the troubleshooting page, and
// that the manual lists it as it is.
func TestRulesAreDocumented(t *testing.T) {
	t.Parallel()
	anchors := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(read(t, manual+"troubleshooting.md"), -1) {
		anchors[strings.ReplaceAll(strings.ToLower(m[1]), " ", "-")] = true
	}
	page := read(t, manual+"alerts.md")
	for _, r := range shippedRules(t) {
		_, anchor, _ := strings.Cut(r.Annotations["runbook_url"], "/docs/manual/troubleshooting.md#")
		if !anchors[anchor] {
			t.Errorf("%s: %q is not a section of troubleshooting.md", r.Alert, r.Annotations["runbook_url"])
		}
		row := "| `" + r.Alert + "` | " + r.Labels["severity"] + " | " + strings.TrimSuffix(r.For, "m") + " min |"
		if !strings.Contains(page, row) {
			t.Errorf("alerts.md does not have the row %q", row)
		}
		pending, err := time.ParseDuration(r.For)
		if err != nil {
			t.Errorf("%s: %v", r.Alert, err)
		}
		for _, m := range lookBack.FindAllStringSubmatch(r.Expr, -1) {
			if d, err := time.ParseDuration(m[1]); err != nil || d >= pending {
				t.Errorf("%s looks back %s and waits %s, so a single sample fires it", r.Alert, m[1], r.For)
			}
		}
	}
}

var lookBack = regexp.MustCompile(`\[(\d+[smh])\]`)

// TestQueriesUseWhatExists checks the metrics and the problem codes in the rules and the dashboard.
// TestMetricsAreDocumented in node/control ties the manual's list of metrics to the source code.
func TestQueriesUseWhatExists(t *testing.T) {
	t.Parallel()
	page := read(t, manual+"metrics.md")
	for _, file := range []string{"alerts.yml", "dashboard.json"} {
		for _, name := range regexp.MustCompile(`blockhouse_\w+`).FindAllString(read(t, shipped+file), -1) {
			if !strings.Contains(page, "`"+strings.TrimSuffix(name, "_bucket")+"`") {
				t.Errorf("%s uses the metric %s, which does not exist", file, name)
			}
		}
	}
	var source string
	entries, err := os.ReadDir("../../api")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "problemcodes") {
			source += read(t, "../../api/"+e.Name())
		}
	}
	for _, m := range regexp.MustCompile(`code[=!]~?"([^"]*)"`).FindAllStringSubmatch(read(t, shipped+"alerts.yml"), -1) {
		for _, code := range alternatives(m[1]) {
			if !strings.Contains(source, `ProblemCode = "`+string(code)+`"`) {
				t.Errorf("alerts.yml uses the problem code %s, which does not exist", code)
			}
		}
	}
}

// alternatives expands a pattern such as "a.(b|c)|d" to the codes that it matches.
func alternatives(pattern string) (codes []api.ProblemCode) {
	for _, m := range regexp.MustCompile(`([^|()]+)(?:\(([^()]*)\)([^|()]*))?`).FindAllStringSubmatch(pattern, -1) {
		for middle := range strings.SplitSeq(m[2], "|") {
			codes = append(codes, api.ProblemCode(m[1]+middle+m[3]))
		}
	}
	return codes
}
