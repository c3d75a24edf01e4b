package rgmanager

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

func parse(t *testing.T, file string, b []byte) *clusterconf.Config {
	t.Helper()
	c, _, err := clusterconf.Parse(file, b, clusterconf.Options{})
	if err == nil {
		err = c.Validate()
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// text renders the conversion of a file for comparison with a golden file.
func text(c *clusterconf.Config, lenient bool) string {
	list, notes := readFor(distro.Debian, c, lenient)
	for i := range list {
		notes = append(notes, list[i].Taken())
	}
	slices.SortStableFunc(notes, func(a, b clusterconf.Note) int { return a.Line - b.Line })
	var out strings.Builder
	for _, s := range list {
		x := s.Spec
		fmt.Fprintf(&out, "service %s: recovery %q, restarts %d in %v, exclusive %v, "+
			"depends on %q\n  nodes %v ordered %v restricted %v failback %v\n",
			x.Name, x.Recovery, x.MaxRestarts, x.Window, x.Exclusive, x.Depend, x.Domain.Nodes, x.Domain.Ordered,
			x.Domain.Restricted, x.Domain.Failback)
		for _, r := range x.Resources {
			fmt.Fprintf(&out, "  %s %s:", r.Type, r.Name)
			for _, k := range slices.Sorted(maps.Keys(r.Params)) {
				fmt.Fprintf(&out, " %s=%q", k, r.Params[k])
			}
			out.WriteString("\n")
		}
	}
	for _, n := range notes {
		fmt.Fprintln(&out, n)
	}
	return out.String()
}

// TestShapes converts typical real-world service configurations.
func TestShapes(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/*.conf")
	if err != nil || len(files) != 9 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		got, golden := text(parse(t, filepath.Base(f), b), false), strings.TrimSuffix(f, ".conf")+".here"
		if *rewrite {
			if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
			continue
		}
		want, err := os.ReadFile(golden)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(string(want), got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", golden, diff)
		}
	}
}

// A service that cannot be imported completely is not imported at all. The note has the line and
// advice. It is a refusal, unless lenient mode leaves the service out.
func TestUnsupportedResources(t *testing.T) {
	t.Parallel()
	for inside, want := range map[string]string{
		`<ip address="db.example.org"/>`:                          "needs an IPv4 or IPv6 address",
		`<oracledb name="x" user="o" home="/o"/>`:                 "--ocf heartbeat:oracle,",
		`<db2 name="x" instance="i"/>`:                            "write an init script",
		`<service name="inner"><ip address="1.2.3.4"/></service>`: "use depend",
		`<nfsserver name="x"/>`:                                   "nested in the filesystem",
	} {
		file := `<cluster name="c" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes>
<rm><service name="good"><ip address="192.0.2.1"/></service>
<service name="bad">` + inside + `</service></rm></cluster>`
		for _, lenient := range []bool{false, true} {
			list, notes := Read(parse(t, "x", []byte(file)), lenient)
			i := slices.IndexFunc(notes, func(n clusterconf.Note) bool {
				return n.Line == 3 && strings.Contains(n.Text, want) && (n.Weight == clusterconf.Refused) != lenient
			})
			if i < 0 || len(list) != 1 || list[0].Spec.Name != "good" {
				t.Errorf("%s, lenient %v: %d services, notes %v", inside, lenient, len(list), notes)
			}
		}
	}
}

// A service without resources is not imported, and a service that depends on it is refused.
func TestAnEmptyService(t *testing.T) {
	t.Parallel()
	list, notes := Read(parse(t, "x",
		[]byte(`<cluster name="c" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes>
<rm><service name="a" depend="service:b"><ip address="192.0.2.1"/></service><service name="b"/></rm></cluster>`)), false)
	if len(list) > 0 || !slices.ContainsFunc(notes, func(n clusterconf.Note) bool {
		return n.Weight == clusterconf.Refused && strings.Contains(n.Text, "depends on b")
	}) {
		t.Errorf("%v, notes %v", list, notes)
	}
}

// Services with circular dependencies, and their dependents, are refused before anything is
// changed.
func TestCircularDependencies(t *testing.T) {
	t.Parallel()
	one := func(name, on string) string {
		return fmt.Sprintf("<service name=%q depend=%q><ip address=\"192.0.2.1\"/></service>\n", name, on)
	}
	file := `<cluster name="c" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes><rm>` + "\n" +
		one("a", "service:b") + one("b", "service:a") + one("c", "service:a") + one("d", "service:d") + one("e", "") +
		`</rm></cluster>`
	for _, lenient := range []bool{false, true} {
		list, notes := Read(parse(t, "x", []byte(file)), lenient)
		lines := 0
		for _, n := range notes {
			if strings.Contains(n.Text, "circular dependency") && (n.Weight == clusterconf.Refused) != lenient {
				lines++
			}
		}
		if len(list) != 1 || list[0].Spec.Name != "e" || lines != 4 {
			t.Errorf("lenient %v: %v, notes %v", lenient, list, notes)
		}
	}
}

// A service comes after the services that it depends on, regardless of the order in the file. Names
// that collide after normalization are refused.
func TestConstraintsBetweenServices(t *testing.T) {
	t.Parallel()
	one := func(name, more string) string {
		return fmt.Sprintf("<service name=%q %s><ip address=\"192.0.2.1\"/></service>\n", name, more)
	}
	file := `<cluster name="c" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes><rm>` +
		one("a", `depend="service:b"`) + one("b", `depend="service:c d"`) + one("c d", "") + one("c-d", "") + `</rm></cluster>`
	list, notes := Read(parse(t, "x", []byte(file)), false)
	var names []string
	for _, s := range list {
		names = append(names, s.Spec.Name)
	}
	if got := strings.Join(names, " "); got != "c-d b a" {
		t.Errorf("in the order %s", got)
	}
	if !slices.ContainsFunc(notes, func(n clusterconf.Note) bool {
		return n.Weight == clusterconf.Refused && strings.Contains(n.Text, "line 3")
	}) {
		t.Errorf("two of one name: %v", notes)
	}
}

// rgmanager let two services share a mount. Blockhouse does not, and adds a note.
func TestServicesThatShareAMount(t *testing.T) {
	t.Parallel()
	one := func(name, dir string) string {
		return fmt.Sprintf("<service name=%q><clusterfs name=\"d\" device=\"/dev/vg/d\" fstype=\"gfs2\" "+
			"mountpoint=%q/></service>\n", name, dir)
	}
	list, notes := Read(parse(t, "x",
		[]byte(`<cluster name="c" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes><rm>`+
			one("a", "/srv/d")+one("b", "/srv/e")+one("c", "/srv/d/")+`</rm></cluster>`)), false)
	var said []string
	for _, n := range notes {
		if strings.Contains(n.Text, "never run on the same node") {
			said = append(said, n.What+" "+n.Text)
		}
	}
	if len(list) != 3 || len(said) != 1 || !strings.HasPrefix(said[0], "service c mounts /srv/d, which service a also mounts") {
		t.Errorf("%d services, %q", len(list), said)
	}
}
