package clusterconf

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile/textfiletest"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

func golden(t *testing.T, name, got string) {
	t.Helper()
	p := filepath.Join("testdata", name)
	if *rewrite {
		if err := os.WriteFile(p, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(p)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", p, diff)
	}
}

func full(t *testing.T) *Config {
	t.Helper()
	b, err := os.ReadFile("testdata/full.conf")
	if err != nil {
		t.Fatal(err)
	}
	c, warn, err := Parse("full.conf", b, Options{})
	if err != nil || len(warn) > 0 {
		t.Fatalf("%v, %v", warn, err)
	}
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestParse(t *testing.T) {
	t.Parallel()
	c := full(t)
	if c.Name != "alpha" || c.Version != 42 || c.Cman.TwoNode || c.Cman.ExpectedVotes != 3 ||
		c.Cman.Multicast != "239.192.0.1" || c.Totem.Token != 21*time.Second || c.Lease() != 21*time.Second {
		t.Errorf("%+v %+v", c.Cman, c.Totem)
	}
	q := *c.Quorumd
	q.Attrs = nil
	want := Quorumd{Line: 8, Interval: time.Second, TKO: 10, Votes: 1, MinScore: 2, Label: "qdisk", Heuristics: []Heuristic{
		{9, "ping -c1 -w1 192.0.2.254", 2, 2 * time.Second, 3}, {10, `test -e "/run/ok"`, 1, 2 * time.Second, 1}}}
	if diff := cmp.Diff(want, q); diff != "" {
		t.Error(diff)
	}
	n, ok := c.Node("n1")
	if !ok || n.ID != 1 || n.Votes != 1 || len(n.Methods) != 2 || n.Methods[0].Name != "power" || len(n.Methods[0].Uses) != 4 {
		t.Fatalf("%+v", n)
	}
	if diff := cmp.Diff(Use{23, "pdu2", Attrs{{"port", "1"}, {"action", "on"}}}, n.Methods[0].Uses[3]); diff != "" {
		t.Error(diff)
	}
	// A tag that spans several lines gets the number of its first line.
	if n, _ = c.Node("n2"); n.Line != 28 || n.Weight != "3" || n.AltNames[0] != "n2-b" || n.Unfence[0].Device != "scsi" {
		t.Errorf("%+v", n)
	}
	d, ok := c.Device("pdu1")
	if v, _ := d.Args.Get("passwd"); !ok || d.Agent != "fence_apc" || v != "a&b <c>" {
		t.Errorf("%+v", d)
	}
	if h, _ := c.Device("human"); !h.Manual() || d.Manual() {
		t.Error("fence_manual is not seen")
	}
	if diff := cmp.Diff(map[string]string{"ipaddr": "192.0.2.1", "login": "apc"}, d.Args.Map("passwd")); diff != "" {
		t.Error(diff)
	}
	if len(c.RM.Services) != 2 || c.RM.Services[0].Domain != "db" || c.RM.Domains[0].Nodes[1].Priority != 2 ||
		len(c.RM.Resources) != 2 {
		t.Errorf("%+v", c.RM)
	}
}

func TestExport(t *testing.T) {
	t.Parallel()
	c := full(t)
	out := c.Export()
	golden(t, "full.export", string(out))
	again, warn, err := Parse("again", out, Options{})
	if err != nil || len(warn) > 0 {
		t.Fatalf("%v, %v", warn, err)
	}
	if diff := cmp.Diff(string(out), string(again.Export())); diff != "" {
		t.Error(diff)
	}
}

// Notes explains how each option is treated.
func TestNotes(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	for _, n := range full(t).Notes(Cluster{Initiators: map[string]bool{"n1": true}}) {
		fmt.Fprintln(&b, n)
	}
	golden(t, "full.notes", b.String())
}

const two = `<cluster name="a" config_version="1"><cman two_node="1" expected_votes="1"/>
<clusternodes><clusternode name="n1" nodeid="1">%[1]s</clusternode><clusternode name="n2" nodeid="2">%[1]s</clusternode></clusternodes>
<fencedevices><fencedevice name="scsi" agent="fence_scsi"/><fencedevice name="apc" agent="/usr/sbin/fence_apc"/></fencedevices></cluster>`

func TestTwoNode(t *testing.T) {
	t.Parallel()
	for dev, want := range map[string]Weight{"scsi": Changed, "apc": Refused} {
		c, _, err := Parse("f",
			[]byte(fmt.Sprintf(two, `<fence><method name="1"><device name="`+dev+`"/></method></fence>`)), Options{})
		if err != nil || c.Validate() != nil {
			t.Fatal(err)
		}
		var got []Note
		for _, n := range c.Notes(Cluster{Initiators: map[string]bool{"n1": true}}) {
			if n.What == "two_node=1" {
				got = append(got, n)
			}
		}
		if len(got) != 1 || got[0].Weight != want {
			t.Errorf("%s: %v", dev, got)
		}
	}
}

func TestNoMethod(t *testing.T) {
	t.Parallel()
	c, _, err := Parse("f", []byte(fmt.Sprintf(two, "")), Options{})
	if err != nil {
		t.Fatal(err)
	}
	text := func(i map[string]bool) string {
		var s []string
		for _, n := range c.Notes(Cluster{Initiators: i}) {
			if strings.HasPrefix(n.What, "no fence method") {
				s = append(s, n.Text)
			}
		}
		return strings.Join(s, "|")
	}
	if got := text(map[string]bool{"n1": true}); got != "target-level fencing is used|if the node fails, "+
		"manual confirmation is required (clusteradm fence_manual n2)" {
		t.Error(got)
	}
	if got := text(nil); !strings.Contains(got, "if the node has an initiator name") {
		t.Error(got)
	}
}

// Each mistake is reported with its line.
func TestErrors(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile("testdata/full.conf")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ from, to, want string }{
		{`post_join_delay="20"`, `post_join_dealy="20"`,
			`f:12: <fence_daemon> has an unknown attribute post_join_dealy; did you mean post_join_delay?`},
		{`<gfs_controld enable`, `<gfs_contrld enable`,
			`f:14: <cluster> contains an unknown element <gfs_contrld>; did you mean gfs_controld?`},
		{`nodeid="3"`, ``, `f:36: <clusternode> requires the attribute nodeid`},
		{`nodeid="3"`, `nodeid="two"`, `f:36: <clusternode> nodeid="two": must be an integer of at least 1`},
		{`token="21000"`, `token="-1"`, `f:7: <totem> token="-1"`},
		{`ordered="1"`, `ordered="maybe"`, `f:46: <failoverdomain> ordered="maybe": must be 0 or 1`},
		{`config_version="42"`, `config_version="0"`, `f:3: <cluster> config_version="0"`},
		{`<dlm log`, `<dlm/><dlm log`, `f:13: <cluster> contains the element <dlm> twice`},
		{`nodeid="3"`, `nodeid="3" nodeid="4"`, `f:36: <clusternode> has the attribute nodeid twice`},
		{`</cluster>`, ``, `f:63: unexpected EOF`},
		{`<clusternodes>`, `<clusternodes>hello`, `f:16: unexpected text in <clusternodes>`},
		{`<clusternodes>`, `<clusternodes><x:clusternode/>`, `f:16: <clusternodes> contains an unknown element <x:clusternode>`},
		{`<cluster name`, `<klaster name`, `f:`},
		// Validate detects the following mistakes.
		{`nodeid="3"`, `nodeid="2"`, `f:36: nodes n2 and n3 have the same nodeid 2`},
		{`name="n3"`, `name="n2"`, `f:36: node n2 is defined twice`},
		{`<device name="pdu2" port="1" action="off"/>`, `<device name="pdu9"/>`,
			`f:21: method power of node n1: fence device "pdu9" is not defined`},
		{`<unfence><device name="scsi"`, `<unfence><device name="s"`,
			`f:34: unfence of node n2: fence device "s" is not defined`},
		{`agent="fence_scsi"`, `agent="scsi"`, `f:41: fence device scsi: invalid agent "scsi"`},
		{`name="pdu2" agent`, `name="pdu1" agent`, `f:40: fence device pdu1 is defined twice`},
		{`<method name="hand">`, `<method name="power">`, `f:25: node n1 defines fence method power twice`},
		{`expected_votes="3"`, `expected_votes="1" two_node="1"`,
			`f:4: two_node=1 requires two nodes and expected_votes=1, but the node count is 3`},
		{`label="qdisk"`, ``, `f:8: <quorumd> requires a device or label`},
		{`min_score="2"`, `min_score="9"`, `f:8: min_score 9 exceeds the total score of all heuristics (3)`},
		{`<failoverdomainnode name="n2"`, `<failoverdomainnode name="n7"`, `f:46: failover domain db: node "n7" is not defined`},
		{`<fs ref="data">`, `<fs ref="dat">`, `f:57: <fs ref="dat">: the referenced resource is not defined`},
		{`depend="service:mysql"`, `depend="mysql"`, `f:60: service web depends on mysql`},
		{`recovery="relocate"`, `recovery="pray"`, `f:56: service mysql: invalid recovery "pray"`},
		{`name="alpha"`, `name="al pha"`, `f:3: invalid cluster name "al pha"`},
	} {
		if strings.Count(string(b), c.from) < 1 {
			t.Fatalf("%q is not in the file", c.from)
		}
		conf, _, err := Parse("f", []byte(strings.Replace(string(b), c.from, c.to, 1)), Options{})
		if err == nil {
			err = conf.Validate()
		}
		var e *Error
		if err == nil || !errors.As(err, &e) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s → %s:\n got %v\nwant %s", c.from, c.to, err, c.want)
		}
	}
}

func TestLenient(t *testing.T) {
	t.Parallel()
	b := []byte("<cluster name='a' config_version='1' nmae='b'>\n<cmann/><clusternodes><clusternode name='n1' " +
		"nodeid='1'/></clusternodes></cluster>")
	c, warn, err := Parse("f", b, Options{Lenient: true})
	if err != nil || len(warn) != 2 || warn[0].Line != 1 || warn[1].Line != 2 || strings.Contains(string(c.Export()), "cmann") {
		t.Errorf("%v, %v", warn, err)
	}
	if _, _, err := Parse("f", b, Options{}); err == nil || strings.Count(err.Error(), "\n") != 1 {
		t.Errorf("%v", err)
	}
	// A missing attribute is an error even in lenient mode.
	if _, _, err := Parse("f", []byte("<cluster/>"), Options{Lenient: true}); err == nil {
		t.Error("a cluster without a name")
	}
}

// The parser accepts the sections and attributes from the manual pages and from files written by
// the RHEL 6 tools.
func TestManualPages(t *testing.T) {
	t.Parallel()
	const head, tail = `<cluster name="a" config_version="1">`,
		`<clusternodes><clusternode name="n1" nodeid="1"/></clusternodes></cluster>`
	for section, note := range map[string]string{
		`<cman><multicast addr="239.255.1.1"/><altmulticast addr="239.255.2.1" port="5405" ttl="2"/></cman>`: "altmulticast 239.255.2.1: multicast is not used",
		`<aisexec user="root" group="root"/>`: "<aisexec>: corosync is not used",
		`<uidgid uid="ha" gid="ha"/>`:         "<uidgid>: corosync is not used",
		`<event delivery_queue_size="1000"/>`: "<event>: corosync is not used",
		`<logging to_file="no"/>`:             "<logging>: logging is set in",
		`<totem vsftype="none" token="10000" token_retransmits_before_loss_const="20" join="60" consensus="4800" rrp_mode="none"/>`: "vsftype=none: the totem protocol is not used",
	} {
		c, _, err := Parse("f", []byte(head+section+tail), Options{})
		if err == nil {
			err = c.Validate()
		}
		if err != nil {
			t.Errorf("%s: %v", section, err)
			continue
		}
		said := ""
		for _, n := range c.Notes(Cluster{}) {
			said += n.String() + "\n"
		}
		if strings.Count(said, note) != 1 {
			t.Errorf("%s: %q is not said once:\n%s", section, note, said)
		}
	}
}

// Nodes had no nodeid before RHEL 6.
func TestNodesWithoutNumbers(t *testing.T) {
	t.Parallel()
	b := []byte(`<cluster name="a" config_version="1"><clusternodes><clusternode name="n1"/><clusternode name="n2" nodeid="1"/><clusternode name="n3" nodeid=""/></clusternodes></cluster>`)
	if _, _, err := Parse("f", b, Options{}); err == nil ||
		!strings.Contains(err.Error(), "number the nodes starting at 1, or use --lenient") {
		t.Error(err)
	}
	c, warn, err := Parse("f", b, Options{Lenient: true})
	if err != nil || len(warn) != 2 || c.Nodes[0].ID != 2 || c.Nodes[1].ID != 1 || c.Nodes[2].ID != 3 {
		t.Errorf("%+v, %v, %v", c, warn, err)
	}
}

func TestForms(t *testing.T) {
	t.Parallel()
	const sample = "<?xml version=\"1.0\"?>\n<cluster name=\"demo\" " +
		"config_version=\"1\">\n<clusternodes>\n<clusternode name=\"n1\" nodeid=\"1\"/>\n</clusternodes>\n</cluster>\n"
	read := func(file []byte) (string, error) {
		c, _, err := Parse("f", file, Options{})
		if err != nil {
			return "", err
		}
		return string(c.Export()), nil
	}
	textfiletest.Check(t, sample, "<!--", "-->", read)

	// The declared encoding may or may not match the actual encoding.
	want, err := read([]byte(sample))
	if err != nil {
		t.Fatal(err)
	}
	for _, declared := range []string{"ISO-8859-1", "windows-1252", "latin1"} {
		file := strings.Replace(sample, "?>", ` encoding="`+declared+`"?>`, 1) + "<!-- B\xfcro -->\n"
		if got, err := read([]byte(file)); err != nil || got != want {
			t.Errorf("%s: %q, %v", declared, got, err)
		}
	}
	wide := []byte{0xff, 0xfe}
	for _, c := range strings.Replace(sample, "?>", ` encoding="UTF-16"?>`, 1) {
		wide = append(wide, byte(c), 0)
	}
	if got, err := read(wide); err != nil || got != want {
		t.Errorf("UTF-16 that says so: %q, %v", got, err)
	}
}

func TestLimits(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]string{
		"size": strings.Repeat(" ", MaxFile+1), "depth": strings.Repeat("<cluster>", maxDepth+1), "empty": "",
		"two":      "<cluster/><cluster/>",
		"entity":   `<!DOCTYPE x [<!ENTITY a "aaaa">]><cluster name="&a;" config_version="1"/>`,
		"encoding": `<?xml version="1.0" encoding="utf-16"?><cluster/>`,
	} {
		if _, _, err := Parse("f", []byte(s), Options{}); err == nil {
			t.Errorf("%s is read", name)
		}
	}
	if !NotXML([]byte("<a>")) || !NotXML(nil) || NotXML([]byte("<a/>")) {
		t.Error("NotXML")
	}
}

func FuzzParse(f *testing.F) {
	b, err := os.ReadFile("testdata/full.conf")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add([]byte(fmt.Sprintf(two, "")))
	f.Add([]byte("<cluster name='a' config_version='1'>\r\n<rm><service name=' a&#10;b'/></rm></cluster>"))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, lenient := range []bool{false, true} {
			c, _, err := Parse("f", b, Options{Lenient: lenient})
			if err != nil {
				continue
			}
			_ = c.Validate()
			_ = c.Notes(Cluster{})
			out := c.Export()
			again, _, err := Parse("f", out, Options{})
			if err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			if string(again.Export()) != string(out) {
				t.Fatalf("%s\n%s", out, again.Export())
			}
		}
	})
}

// In rgmanager's order, the type decides for the direct children of a service, and the file order
// decides elsewhere. The stop order is not always the reverse of the start order.
func TestTheOrderOfResources(t *testing.T) {
	t.Parallel()
	c, _, err := Parse("f", []byte(`<cluster name="a" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes><rm>
<resources><fs name="data" device="/dev/sdb" mountpoint="/srv" fsid="7"/></resources>
<service name="s"><apache name="last"/><script name="sh" file="/x"/><smb name="smb"/><ip address="192.0.2.1"><script name="b" file="/b"/><fs name="a" device="/a" mountpoint="/a"/></ip>
<fs ref="data" __independent_subtree="1"><nfsexport name="e"><nfsclient name="c" target="*"/></nfsexport><fs name="in" device="/i" mountpoint="/i"/></fs><lvm name="vg" vg_name="vg"/></service></rm></cluster>`), Options{})
	if err != nil {
		t.Fatal(err)
	}
	tree := c.Tree(c.RM.Services[0])
	ids := func(rs []*Resource) string {
		var out []string
		for _, r := range rs {
			out = append(out, r.ID())
		}
		return strings.Join(out, " ")
	}
	if got := ids(tree.Starts()); got != "service:s lvm:vg fs:data fs:in nfsexport:e nfsclient:c ip:192.0.2.1 "+
		"script:b fs:a smb:smb script:sh apache:last" {
		t.Errorf("start: %s", got)
	}
	if got := ids(tree.Stops()); got != "apache:last script:sh fs:a script:b ip:192.0.2.1 smb:smb nfsclient:c "+
		"nfsexport:e fs:in fs:data lvm:vg service:s" {
		t.Errorf("stop: %s", got)
	}
	client := tree.Starts()[5]
	if client.Get("path") != "/srv" || client.Get("fsid") != "7" || len(tree.Starts()[2].Policy) != 1 {
		t.Errorf("inherited: %+v", client)
	}
}
