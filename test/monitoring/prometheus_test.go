package monitoring

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// testLookBack replaces the range of the rules. It must outlast an election on a busy machine.
const testLookBack = "20s"

// prometheus is a real Prometheus that runs the shipped files with shorter durations.
type prometheus struct {
	t       *testing.T
	c       *cluster.Cluster
	dir     string
	address string
	proc    *testproc.Proc
	// fired has the alerts that the test has seen firing for a fault that it caused.
	fired map[string]bool
}

func promtool(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.Command("promtool", args...).CombinedOutput(); err != nil {
		t.Fatalf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

// replace replaces all matches of a pattern, which must occur in text.
func replace(t *testing.T, text, pattern, with string) string {
	t.Helper()
	re := regexp.MustCompile(pattern)
	if !re.MatchString(text) {
		t.Fatalf("%s does not occur in:\n%s", pattern, text)
	}
	return re.ReplaceAllLiteralString(text, with)
}

func startPrometheus(t *testing.T, c *cluster.Cluster) *prometheus {
	t.Helper()
	// The last address of the cluster's loopback network is as exclusive as the network.
	p := &prometheus{t: t, c: c, dir: t.TempDir(), address: c.Spare() + ":9090", fired: map[string]bool{}}
	run(t, c, "user create prometheus %s --role viewer", p.certs())
	rules := replace(t, read(t, shipped+"alerts.yml"), `for: \d+m`, "for: 1s")
	rules = replace(t, rules, `interval: \d+s`, "interval: 500ms")
	write(t, filepath.Join(p.dir, "alerts.yml"), replace(t, rules, lookBack.String(), "["+testLookBack+"]"))
	p.configure(c.Nodes)
	promtool(t, "check", "config", filepath.Join(p.dir, "prometheus.yml"))
	p.proc = testproc.Start(t, testproc.Spec{Name: "prometheus", Args: []string{"prometheus",
		"--config.file", filepath.Join(p.dir, "prometheus.yml"), "--storage.tsdb.path", filepath.Join(p.dir, "data"),
		"--web.listen-address", p.address}})
	p.proc.MustWaitFor(t, "Server is ready", patience)
	return p
}

func (p *prometheus) certs() string { return filepath.Join(p.dir, "certs") }

// configure makes Prometheus scrape the given nodes.
func (p *prometheus) configure(nodes []*cluster.Node) {
	p.t.Helper()
	var targets []string
	for _, n := range nodes {
		targets = append(targets, `"`+n.IP+`:7420"`)
	}
	text := read(p.t, shipped+"prometheus.yml")
	for _, r := range [][2]string{
		{`targets:(\s+- \S+:7420)+`, "targets: [" + strings.Join(targets, ", ") + "]"},
		{`/etc/prometheus/blockhouse`, p.certs()},
		{`/usr/share/blockhouse/monitoring`, p.dir},
		{`scrape_interval: \d+s`, "scrape_interval: 1s"},
	} {
		text = replace(p.t, text, r[0], r[1])
	}
	write(p.t, filepath.Join(p.dir, "prometheus.yml"), text)
	if p.proc != nil {
		if err := p.proc.Signal(syscall.SIGHUP); err != nil {
			p.t.Fatal(err)
		}
	}
}

// get returns the field "data" of a response of Prometheus's API.
func get[T any](p *prometheus, path string) T {
	p.t.Helper()
	req, err := http.NewRequestWithContext(p.t.Context(), http.MethodGet, "http://"+p.address+"/api/v1/"+path, nil)
	if err != nil {
		p.t.Fatal(err)
	}
	r, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		p.t.Fatal(err)
	}
	defer r.Body.Close()
	var response struct {
		Data  T
		Error string
	}
	if err := json.NewDecoder(r.Body).Decode(&response); err != nil || response.Error != "" {
		p.t.Fatalf("%s: %s %v", path, response.Error, err)
	}
	return response.Data
}

// query returns the present result of a query.
func (p *prometheus) query(query string) []any {
	p.t.Helper()
	return get[struct{ Result []any }](p, "query?query="+url.QueryEscape(query)).Result
}

// waitForData waits until a query has a result.
func (p *prometheus) waitForData(query string) {
	p.t.Helper()
	p.c.Wait("a result for "+query, patience, func() (bool, string) {
		if len(p.query(query)) > 0 {
			return true, ""
		}
		time.Sleep(200 * time.Millisecond)
		return false, cluster.JSON(get[any](p, "targets"))
	})
}

type alert struct {
	Labels, Annotations map[string]string
	State               string
	ActiveAt            time.Time
}

// alerts returns the pending and firing alerts of a rule for the named object. An empty rule or
// name matches all.
func (p *prometheus) alerts(rule, name string) []alert {
	p.t.Helper()
	return slices.DeleteFunc(get[struct{ Alerts []alert }](p, "alerts").Alerts, func(a alert) bool {
		return rule != "" && a.Labels["alertname"] != "Blockhouse"+rule || name != "" && a.Labels["name"] != name
	})
}

// fires waits until a rule fires for the named object, and returns the alert.
func (p *prometheus) fires(rule, name string) (a alert) {
	p.t.Helper()
	p.c.Wait(rule+" fires for "+name, patience, func() (bool, string) {
		if list := p.alerts(rule, name); len(list) == 1 && list[0].State == "firing" {
			a = list[0]
			return true, ""
		}
		time.Sleep(200 * time.Millisecond)
		return false, p.describe()
	})
	if text := a.Annotations["summary"]; a.Labels["cluster"] != "san" || !strings.Contains(text, "luster san") {
		p.t.Errorf("the alert does not name its cluster: %+v", a)
	}
	p.t.Logf("%s fires: %s", rule, a.Annotations["summary"])
	p.fired["Blockhouse"+rule] = true
	return a
}

// clears waits until a rule has no alert for the named object.
func (p *prometheus) clears(rule, name string) {
	p.t.Helper()
	p.c.Wait(fmt.Sprintf("the alerts of rule %q for %q clear", rule, name), patience, func() (bool, string) {
		if len(p.alerts(rule, name)) == 0 {
			return true, ""
		}
		time.Sleep(200 * time.Millisecond)
		return false, p.describe()
	})
}

func (p *prometheus) describe() (text string) {
	for _, a := range p.alerts("", "") {
		text += fmt.Sprintf("\n%s %v", a.State, a.Labels)
	}
	return text
}
