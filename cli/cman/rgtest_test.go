package cman

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const twoServices = `<cluster name="a" config_version="1"><clusternodes><clusternode name="n1" nodeid="3"/></clusternodes><rm>
<failoverdomains><failoverdomain name="d" ordered="1"><failoverdomainnode name="n1" priority="2"/></failoverdomain></failoverdomains>
<service name="web" domain="d"><script name="sh" file="/x"/><fs name="data" device="/dev/sdb" mountpoint="/srv"><script name="in" file="/i"/></fs><ip address="192.0.2.1"/></service>
<service name="old"><ip address="192.0.2.2"/></service></rm></cluster>`

// TestRgTest checks the start and stop order that rg_test prints for a cluster.conf.
func TestRgTest(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, changed, broken := filepath.Join(dir, "a.conf"), filepath.Join(dir, "b.conf"), filepath.Join(dir, "c.conf")
	for name, text := range map[string]string{file: twoServices, broken: "<cluster",
		changed: strings.NewReplacer("/dev/sdb", "/dev/sdc", `name="old"`, `name="new"`).Replace(twoServices)} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		argv string
		code int
		out  string // "…" matches any text before or after
		errs string
	}{
		{"noop " + file + " start service web", 0,
			"Starting web...\n[start] service:web\n[start] fs:data\n[start] script:in\n[start] " +
				"ip:192.0.2.1\n[start] script:sh\nStart of web complete\n", "test mode"},
		{dir + " noop " + file + " stop service web", 0,
			"Stopping web...\n[stop] script:sh\n[stop] ip:192.0.2.1\n[stop] script:in\n[stop] fs:data\n[stop] " +
				"service:web\nStop of web complete\n", "as resource agent path"},
		{"noop " + file + " status ip 192.0.2.2", 0,
			"Checking status of 192.0.2.2...\n[status] ip:192.0.2.2\nStatus of 192.0.2.2 is good\n", ""},
		{"noop " + file + " start service none", 0, "No resource none of type service found\n", ""},
		{"test " + file, 0, "…=== Resource Tree ===\nservice {\n  name = \"web\";\n  domain = \"d\";\n  script {\n…", ""},
		{"test " + file, 0, "…Failover domain: d\nFlags: Ordered \n  Node n1 (id 3, priority 2)\n", ""},
		{"test " + file + " start service web", 1, "", "next: clusteradm service start NAME"},
		{"test " + broken, 0, "Error parsing " + broken + "\n", "c.conf:1: "},
		{"delta " + file + " " + changed, 0,
			"…=== Operations (down-phase) ===\nNode fs:data - CONDSTOP\n[stop] script:in\n[stop] fs:data\n[kill] " +
				"Node service:old - CONDSTOP\n[stop] ip:192.0.2.2\n[stop] service:old\n" +
				"=== Operations (up-phase) ===\nNode fs:data - CONDSTART\n[start] fs:data\n[start] " +
				"script:in\n[init] [stop] ip:192.0.2.2\n[stop] service:new\n", ""},
		{"delta " + file + " " + file, 0, "…=== Operations (down-phase) ===\n=== Operations (up-phase) ===\n", ""},
		{"delta " + file, 255, "Operation requires two arguments\n…", ""},
		{"rules", 0,
			"…Resource Rules for \"fs\"\nBecomes: fs\nExplicitly defined child resource types:\n  fs [ startlevel = " +
				"1 stoplevel = 3 ] \n…", "resource rules"},
		{"", 1, rgTestUsage, ""}, {"frob", 1, rgTestUsage, ""},
	} {
		code, out, errs := runOn(t.Context(), "/none", append([]string{"rg_test"}, strings.Fields(c.argv)...)...)
		begin, middle, dots := strings.Cut(c.out, "…")
		ok := out == c.out
		if dots {
			middle, _, open := strings.Cut(middle, "…")
			ok = strings.HasPrefix(out, begin) && strings.Contains(out, middle) && (open || strings.HasSuffix(out, middle))
		}
		if code != c.code || !ok || !strings.Contains(errs, c.errs) {
			t.Errorf("rg_test %s: exit %d, want %d:\n%s%s", c.argv, code, c.code, out, errs)
		}
	}
}
