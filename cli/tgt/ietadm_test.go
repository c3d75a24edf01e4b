package tgt

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const ietd = `# an ietd.conf of old
IncomingUser joe secret
Target iqn.2001-04.com.example:storage.disk2
	IncomingUser jim other
	OutgoingUser jack secret-out
	Lun 0 Path=/dev/sdc,Type=fileio
	Lun 3 Path=/srv/b.img,Type=blockio,IOMode=ro
	Alias Test
	HeaderDigest None
	MaxBurstLength 262144
	QueuedCommands 32
	Wthreads 8
`

func TestReadIET(t *testing.T) {
	t.Parallel()
	read := func(text string) (*conf, error) { return readIET(mem(map[string]string{"/f": text}), "/f") }
	c, err := read(ietd)
	if err != nil {
		t.Fatal(err)
	}
	x := c.targets[0]
	if fmt.Sprint(c.incoming, x.incoming, *x.outgoing,
		x.params) != "[[joe secret]] [[jim other]] [jack secret-out] [[HeaderDigest None] [MaxBurstLength 262144] [MaxQueueCmd 32]]" {
		t.Fatalf("%v %+v", c.incoming, x)
	}
	if len(x.luns) != 2 || x.luns[0].number != 0 || x.luns[0].path != "/dev/sdc" || x.luns[1].number != 3 ||
		fmt.Sprint(x.luns[1].params) != "[[readonly 1]]" {
		t.Fatalf("%+v %+v", x.luns[0], x.luns[1])
	}
	const a = "Target iqn.2001-04.x:a\n"
	for text, want := range map[string]string{
		"Bogus 1":               `/f:1: unknown directive "Bogus"`,
		a + "MaxBurst-Length 1": `/f:2: unknown directive "MaxBurst-Length"; did you mean MaxBurstLength?`,
		"MaxBurstLength 1":      "must come after a Target line", "Target disk": "iqn.YYYY-MM",
		a + a: "/f:2: target iqn.2001-04.x:a is defined twice", "Lun 0 Path=/a": "after a Target line",
		a + "Lun 0": "after a Target line", a + "Lun 0 Type=fileio": "Path=FILE is missing",
		a + "Lun 0 Path=/a,Type=tape": "fileio or blockio", a + "Lun 0 Path=/a,IOMode=fast": "ro, wt or wb", a +
			"Lun 0 Path=/a,BlockSize=1024": "512 or 4096", a + "Lun 0 Path=/a,x=1": "/f:2: Lun 0: unknown LUN parameter",
		a + "Lun 0 Path=/a\nLun 0 Path=/b": "given twice", a + "Lun 99999 Path=/a": "0 to 16383",
		"IncomingUser hunter2": "a user name and a secret", a + "InitialR2T maybe": "/f:2: invalid parameter InitialR2T=maybe",
		a + "NOPInterval soon": "a number of seconds", "Target": "missing value",
		"iSNSServer 192.0.2.1\niSNSAccessControl Yes\n" +
			a: "/f:2: iSNSAccessControl Yes: iSNS access control is not supported",
	} {
		if _, err := read(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}

	// Files as people write them must be parsed as ietd parses them.
	for _, c := range []struct{ text, want, note string }{
		{a + "\tLun 0 Path=/dev/sdc,Type=fileio,ScsiId=xyz,ScsiSN=xyz\t# the first\n\tMaxConnections\t\t1\t\t# of a " +
			"session\n\t\t\t\t# only one\nInitialR2T Yes # Wait",
			"0=/dev/sdc MaxConnections=1 InitialR2T=Yes", "ScsiId: ignored, because a LUN takes its SCSI identity"},
		{a + "Lun 0 \\\n  Path=/my disk, \\\n  Type=blockio", "0=/my disk", ""},
		{a + "Lun 1 Sectors=10000,Type=nullio\nLun 2 Path=/a,IOMode=wt", "2=/a nocache",
			"Lun 1, Type=nullio: a nullio LUN discards all writes"},
		{a + "OutgoingUser\nIncomingUser\nAlias\nMaxBurstLength # later", "", "OutgoingUser: ignored, because it has no value"},
		{a + "IncomingUser joe #secret # of joe\nOutgoingUser x hunter2\nOutgoingUser y hunter2", "joe y",
			"OutgoingUser: set more than once; using the last value"},
		{a + "MaxSessions 0", "", ""},
		{a + "MaxSessions 1", "", "session limits are not supported"},
		{a + "MaxBurstLength 4\nMaxOutstandingR2T 0x10\nheaderdigest crc32c,none",
			"MaxBurstLength=512 MaxOutstandingR2T=16 HeaderDigest=CRC32C,None", "4 is out of range; using 512"},
		{a + "MaxBurstLength 4096\nMaxBurstLength 8192", "MaxBurstLength=8192", ""},
		{a + "NOPInterval 30\nNOPTimeout 30", "nop_interval=30 nop_count=2", ""},
		{a + "NOPTimeout 0\nNOPInterval 30", "nop_interval=30 nop_count=2", ""},
		{a + "NOPInterval 30\nNOPTimeout 15", "nop_interval=30 nop_count=2", ""},
		{a + "NOPInterval 5\nNOPTimeout 60", "nop_interval=5 nop_count=13", ""},
		{a + "NOPInterval 0\nNOPTimeout 30", "nop_interval=0", ""},
		{"iSNSServer 192.0.2.1\niSNSAccessControl No\n" + a, "", "iSNSServer: ignored; initiators discover the targets"},
	} {
		got, err := read(c.text)
		if err != nil {
			t.Errorf("%q: %v", c.text, err)
			continue
		}
		if s := got.shortly(); s != strings.TrimSpace("iqn.2001-04.x:a "+c.want) {
			t.Errorf("%q: %s, want %s", c.text, s, c.want)
		}
		notes := strings.Join(got.notes, "\n")
		if c.note == "" && notes != "" || !strings.Contains(notes, c.note) || strings.Contains(notes, "hunter") ||
			strings.Contains(notes, "secret #") {
			t.Errorf("%q: the notes are %q, want %q", c.text, notes, c.note)
		}
	}
}

// ietd keeps its access rules in separate files. The import must not admit an initiator that ietd
// denied.
func TestIETAccess(t *testing.T) {
	t.Parallel()
	const a, everybody = "iqn.2001-04.x:a", "-I ALL"
	for _, x := range []struct{ allow, deny, portals, rules, note string }{
		{"", "", "", everybody, ""},
		{"# by default\n\nALL ALL", "", "ALL ALL", everybody, ""},
		{a + " 192.168.0.0/16, [3ffe:505:2:1::]/64,[3ffe::2]\nALL ALL", "", "",
			"-I 192.168.0.0/16 -I [3ffe:505:2:1::]/64 -I [3ffe::2]", ""},
		{"iqn.2001-04.x:b ALL\n" + a + ` iqn\.1998-01\.com\.vmware:esx1`, "", "", "-Q iqn.1998-01.com.vmware:esx1", ""},
		{a + ` 192.168.22.3, .*:mscs1-[1-4]\.example\.com`, "", "", "-I 192.168.22.3",
			`/initiators.allow:1: .*:mscs1-[1-4]\.example\.com is ignored`},
		{a + " 192.168.22.3, iqn.1998-01.com.vmware:esx1", "", "", "-I 192.168.22.3",
			"iqn.1998-01.com.vmware:esx1 may not log in to " + a},
		{a + " 192.168.22.3/24\nALL ALL", "", "", "",
			"no initiator may log in to " + a + " until you run `clusteradm acl add " + a + " INITIATOR`"},
		{"iqn.2001-04.x:b ALL", "", "", "", "no initiator may log in"},
		{"# nobody", "", "", "", "no initiator may log in"},
		{a + " 192.168.22.3", "# nobody is denied", "", everybody, ""},
		{a + " 192.168.22.3", "ALL ALL", "", "-I 192.168.22.3", ""},
		{"", "ALL ALL", "", "", "no initiator may log in"},
		{"ALL ALL", a + " 192.168.22.3", "", "", "/initiators.deny:1: deny rules are not supported"},
		{"", "", a + " 192.168.22.3", everybody,
			"/targets.allow:1: portal restrictions are not supported: " + a + " is served at every address"},
	} {
		files := map[string]string{"/f": "Target " + a + "\nAlias my disk # of old\n"}
		for name, text := range map[string]string{"/initiators.allow": x.allow, "/initiators.deny": x.deny,
			"/targets.allow": x.portals} {
			if text != "" {
				files[name] = text + "\n"
			}
		}
		c, err := readIET(mem(files), "/f")
		if err == nil {
			err = c.importAccessRules(mem(files), "/")
		}
		if err != nil {
			t.Errorf("%+v: %v", x, err)
			continue
		}
		p := &plan{}
		p.add(c.targets[0], 1)
		var rules []string
		for _, s := range p.steps {
			if slices.Contains(s.args, "bind") {
				rules = append(rules, s.args[len(s.args)-2:]...)
			}
		}
		notes := strings.Join(c.notes, "\n")
		if got := strings.Join(rules, " "); got != x.rules || (notes == "") != (x.note == "") ||
			!strings.Contains(notes, x.note) {
			t.Errorf("%+v: %s, %s", x, got, notes)
		}
		if p.steps[1].alias != "my disk" {
			t.Errorf("the alias is %q", p.steps[1].alias)
		}
		for i := 1; i < len(rules); i += 2 {
			if _, err := addressRule(rules[i]); rules[i-1] == "-I" && err != nil {
				t.Error(err)
			}
		}
	}
}

func TestIetadmCommandLine(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--op bogus": `unknown operation "bogus"`, "--bogus": "unrecognized option '--bogus'",
		"x": "unexpected argument 'x'", "--op new --tid=x": "-t argument value 'x' invalid",
		"--op new --tid=1": "failed to send request", "--import /nonexistent.conf": "file /nonexistent.conf not found",
	} {
		var out, errs bytes.Buffer
		if code := Ietadm(t.Context(), strings.Fields(args), IO{Out: &out, Err: &errs,
			Socket: filepath.Join(t.TempDir(), "none")}); code == 0 || !strings.Contains(errs.String(), want) {
			t.Errorf("%q: exit %d, %q", args, code, errs.String())
		}
	}
}

func FuzzIETConf(f *testing.F) {
	f.Add(ietd)
	f.Fuzz(func(t *testing.T, text string) {
		c, err := readIET(mem(map[string]string{"/f": text}), "/f")
		if err != nil {
			if !strings.HasPrefix(err.Error(), "/f:") {
				t.Fatalf("an error without its line: %v", err)
			}
			return
		}
		p := &plan{}
		for _, x := range c.targets {
			p.add(x, 1)
		}
		for _, s := range p.steps {
			if s.args != nil {
				if _, err := parse(s.args); err != nil {
					t.Fatalf("%q is no command line: %v", s.args, err)
				}
			}
		}
	})
}
