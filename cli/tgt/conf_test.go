package tgt

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	gopath "path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile/textfiletest"
)

// A disk that another target already uses is detected under any of its names, before anything is
// created.
func TestDiskUnderAnotherName(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	img, link, other := filepath.Join(dir, "disk"), filepath.Join(dir, "by-id"), filepath.Join(dir, "other")
	if err := errors.Join(os.WriteFile(img, nil, 0o600), os.Symlink(img, link), os.WriteFile(other, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	st := api.Status{Node: "n1",
		Volumes: []api.Volume{{Name: "disk", Store: storeurl.ForPath(storeurl.File, img) + "?integrity=off",
			Replicas: []string{"n1"}, LUNs: []string{"iqn.2001-04.x:a/1"}}}}
	a := &admin{session: &session{st: &st}}
	for text, want := range map[string]string{
		"backing-store " + link:                          "is already used by target iqn.2001-04.x:a: set allow-in-use yes",
		"backing-store " + link + "\n\tallow-in-use yes": "",
		"backing-store " + other:                         "",
	} {
		es, _, err := readConf(mem(map[string]string{"/f": "<target iqn.2001-04.x:b>\n\t" + text + "\n</target>\n"}), "/f")
		if err != nil {
			t.Fatal(err)
		}
		c, err := interpretConf(es)
		if err != nil {
			t.Fatal(err)
		}
		if err := a.checkConflicts(c); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
	if v := a.volumeOn(storeurl.ForPath(storeurl.File, link)); v == nil || v.Name != "disk" {
		t.Errorf("the volume of the link is %+v", v)
	}
}

// A disk on this node is not confused with a disk of the same name on the leader.
func TestDiskOfThisHost(t *testing.T) {
	t.Parallel()
	img := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(img, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	store := storeurl.ForPath(storeurl.File, img)
	volumes := []api.Volume{{Name: "theirs", Store: store, Replicas: []string{"n1"}},
		{Name: "ours", Store: store, Replicas: []string{"n2"}}}
	cl := api.Dial(fake(t, map[string]any{api.PathStatus: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		st := api.Status{APIVersion: api.Version, Health: api.HealthOK, Node: "n1", Volumes: volumes}
		if r.Header.Get(api.HeaderForwarded) != "" {
			st.Node = "n2"
		}
		_ = json.NewEncoder(w).Encode(st)
	})}))
	defer cl.Close()
	s := &session{ctx: t.Context(), cl: cl}
	if _, err := s.status(); err != nil {
		t.Fatal(err)
	}
	if v := s.volumeOn(store); v == nil || v.Name != "ours" {
		t.Errorf("%s is %+v", store, v)
	}
}

// mem returns an in-memory filesystem. A directory exists if it contains a file.
func mem(m map[string]string) files {
	stat := func(p string) (fs.FileInfo, error) {
		if _, ok := m[p]; ok {
			return entryInfo{gopath.Base(p), 0o644}, nil
		}
		for f := range m {
			if strings.HasPrefix(f, p+"/") {
				return entryInfo{gopath.Base(p), fs.ModeDir | 0o755}, nil
			}
		}
		return nil, fs.ErrNotExist
	}
	return files{
		stat: stat,
		read: func(p string) ([]byte, error) {
			s, ok := m[p]
			if !ok {
				return nil, fs.ErrNotExist
			}
			return []byte(s), nil
		},
		glob: func(pattern string) ([]string, error) {
			var out []string
			for p := range m {
				if ok, err := gopath.Match(pattern, p); err != nil {
					return nil, err
				} else if ok {
					out = append(out, p)
				}
			}
			return out, nil
		},
	}
}

type entryInfo struct {
	name string
	mode fs.FileMode
}

func (e entryInfo) Name() string       { return e.name }
func (e entryInfo) Size() int64        { return 0 }
func (e entryInfo) Mode() fs.FileMode  { return e.mode }
func (e entryInfo) ModTime() time.Time { return time.Time{} }
func (e entryInfo) IsDir() bool        { return e.mode.IsDir() }
func (e entryInfo) Sys() any           { return nil }

func load(m map[string]string) (*conf, error) {
	es, notes, err := readConf(mem(m), "/etc/tgt/targets.conf")
	if err != nil {
		return nil, err
	}
	c, err := interpretConf(es)
	if c != nil {
		c.notes = append(notes, c.notes...)
		err = errors.Join(append(c.faults, err)...)
	}
	return c, err
}

const everyDirective = `# every directive
default-driver iscsi
include conf.d/*.conf
ignore-errors yes
control-port 3
incomingdiscoveryuser a b
outgoingdiscoveryuser c d
iSNSServerIP 127.0.0.1
iSNSServerPort 3205
iSNSAccessControl Off
iSNS Off
<target iqn.2013-05.com.magedu:tsan.disk1>
	driver iscsi
	backing-store /srv/a.img
	<backing-store "/srv/b c.img">   # with a block
		lun 5
		write-cache off
		scsi_id x
		scsi_sn y
		vendor_id v
		product_id = p
		product_rev r
		sense_format 0
		removable 1
		online 1
		path None
		mode_page 8:0:18:0x10:0:0xff:0xff:0:0:0xff:0xff:0xff:0xff:0x80:0x14:0:0:0:0:0:0
		readonly 1
		lbppbe 0
		la_lba 0
		optimal_xfer_gran 0
		optimal_xfer_len 0
		params thin_provisioning=1
		params removable=1,scsi_sn=x
		allow-in-use yes
		device-type disk
		bs-type rdwr
		bsopts x
		bsoflags direct
		block-size 4096
	</backing-store>
	direct-store /dev/sdb
	incominguser christina 123\#456
	incominguser other secret
	outgoinguser clyde 654321
	initiator-address 172.16.0.0/16
	initiator-address 10.0.0.1
	initiator-name iqn.2000-01.x:a
	controller_tid 7
	allow-in-use yes
	MaxRecvDataSegmentLength 8192
	HeaderDigest CRC32C
	state ready
	FirstBurst\
Length 65536
</target>
`

func TestConf(t *testing.T) {
	t.Parallel()
	c, err := load(map[string]string{"/etc/tgt/targets.conf": everyDirective,
		"/etc/tgt/conf.d/b.conf": "<target iqn.2013-05.x:b>\nbacking-store /b\nreadonly 1\n</target>\n",
		"/etc/tgt/conf.d/a.conf": "<target iqn.2013-05.x:a>\n</target>"})
	if err != nil {
		t.Fatal(err)
	}
	if !c.ignoreErrors || c.controlPort != "3" || fmt.Sprint(c.incoming, *c.outgoing) != "[[a b]] [c d]" || len(c.targets) != 3 {
		t.Fatalf("%+v", c)
	}
	// Targets are sorted by name, as in tgt-admin.
	if c.targets[1].iqn != "iqn.2013-05.x:a" || c.targets[2].luns[0].params[0] != [2]string{"readonly", "1"} {
		t.Fatalf("included: %+v %+v", c.targets[1], c.targets[2].luns[0])
	}
	x := c.targets[0]
	if x.tid != 7 || !x.allowInUse || fmt.Sprint(x.incoming, *x.outgoing, x.addresses,
		x.names) != "[[christina 123#456] [other secret]] [clyde 654321] [172.16.0.0/16 10.0.0.1] [iqn.2000-01.x:a]" {
		t.Fatalf("%+v", x)
	}
	if fmt.Sprint(x.params) != "[[MaxRecvDataSegmentLength 8192] [HeaderDigest CRC32C] [state ready] [FirstBurstLength 65536]]" {
		t.Fatalf("%v", x.params)
	}
	var luns []string
	for _, l := range x.luns {
		luns = append(luns, fmt.Sprintf("%d=%s", l.number, l.path))
	}
	if fmt.Sprint(luns) != "[1=/srv/a.img 5=/srv/b c.img 2=/dev/sdb]" {
		t.Fatalf("%v", luns)
	}
	b := x.luns[1]
	if b.block != "4096" || *b.cache || b.bstype != "rdwr" || b.flags != "direct" || b.device != "disk" || !b.share {
		t.Fatalf("%+v", b)
	}
	var set []string
	for _, kv := range b.params {
		set = append(set, kv[0])
	}
	if fmt.Sprint(set, b.more) != "[removable online mode_page readonly] [removable=1]" {
		t.Fatalf("%v %v", set, b.more)
	}
	// Each ignored directive is reported once, with its line number.
	notes := strings.Join(c.notes, "\n")
	for _, k := range []string{"scsi_id", "scsi_sn", "vendor_id", "product_id", "product_rev", "sense_format", "path",
		"lbppbe", "la_lba",
		"optimal_xfer_gran", "optimal_xfer_len", "thin_provisioning", "bsopts"} {
		if strings.Count(notes, ": "+k+": ") != 1 {
			t.Errorf("%s is told %d times:\n%s", k, strings.Count(notes, ": "+k+": "), notes)
		}
	}
	if len(c.notes) != 13 || !strings.Contains(notes, "/etc/tgt/targets.conf:18: scsi_id: ") {
		t.Errorf("%d notes:\n%s", len(c.notes), notes)
	}
}

// TestConfForms checks that files as people write them are parsed as the original tool parses them.
func TestConfForms(t *testing.T) {
	t.Parallel()
	const a, b = "iqn.2013-05.x:a", "iqn.2013-05.x:b"
	in := func(s string) string { return "<target " + a + ">\n" + s + "\n</target>\n" }
	for _, x := range []struct {
		name, text string
		more       map[string]string
		want       string // targets with their LUNs, and other details under test
		note       string
	}{
		{name: "two blocks are one", text: in("backing-store /a\nincominguser joe 123456789012") +
			in("backing-store /b\nbacking-store /a\nMaxBurstLength 4096"),
			want: a + " 1=/a 2=/b MaxBurstLength=4096 joe"},
		{name: "a comment of C", text: "/* first */ " +
			in("/* two\nbacking-store /x\n lines */ backing-store /a /* behind */\nlun 7 /* b */"), want: a + " 7=/a"},
		{name: "a comment that is not closed", text: in("backing-store /a") + "/* " + in("backing-store /b"),
			want: a + " 1=/a", note: "targets.conf:4: this comment is not closed"},
		{name: "a comment that ends in a backslash", text: in("backing-store /a # C:\\\nlun 3"), want: a + " 3=/a"},
		{name: "signs in comments", text: in(`backing-store /a # it's 5" "wide`), want: a + " 1=/a"},
		{name: "# in a value", text: in("backing-store /a\\#1\nbacking-store \"/b #2\"\nincominguser joe a#b"),
			want: a + " 1=/a#1 2=/b #2 joe"},
		{name: "the other case closes", text: "<target " + a + ">\nbacking-store /a\n</Target>\n", want: a + " 1=/a"},
		{name: "blocks in quotes", text: "<target \"" + a +
			"\" >\n<backing-store \"/a b\">\nlun 4\n</backing-store >\n</target>", want: a + " 4=/a b"},
		{name: "an empty block", text: "<target " + a + ">\n<backing-store /a/>\n</target>\n<target " + b + "/>",
			want: a + " 1=/a, " + b},
		{name: "blocks of one disk",
			text: in("<backing-store /a>\nlun 3\n</backing-store>\n<backing-store /a>\nreadonly 1\n</backing-store>"),
			want: a + " 3=/a ro"},
		{name: "lines go on",
			text: in("backing-store \\\n   /a\nincominguser joe \\\n\t123456789012\nMaxBurst\\\nLength 4096\nlun\\\n  5"), want: a + " 5=/a MaxBurstLength=4096 joe"},
		{name: "the key alone goes on", text: in("backing-store\\\n   /a"), want: a + " 1=/a"},
		{name: "a lun for all", text: in("backing-store /a\nbacking-store /b\nlun 10"), want: a + " 1=/a 2=/b",
			note: "lun: ignored, because the target has 2 backing stores"},
		{name: "ALL as a name", text: in("initiator-name ALL"), want: a, note: `initiator-name: "ALL" is not a wildcard`},
		{name: "a pattern as a name", text: in("initiator-name iqn.*"), want: a, note: `"iqn.*" is not a wildcard`},
		{name: "a lun for one", text: in("backing-store /a\nlun 10"), want: a + " 10=/a"},
		{name: "signs of equality", text: in("backing-store=/a\nlun = 3\nMaxBurstLength\t=\t4096"),
			want: a + " 3=/a MaxBurstLength=4096"},
		{name: "blanks of a web page", text: in("backing-store\u00a0/a\n\u00a0lun\u00a03"), want: a + " 3=/a"},
		{name: "two outgoing users",
			text: in("incominguser in 123456789012\noutgoinguser a 123456789012\noutgoinguser b 123456789012"),
			want: a + " in a", note: "outgoinguser: set more than once"},
		{name: "two secrets", text: in("incominguser joe hunter2\n") + "<target " + b +
			">\nincominguser joe hunter3\n</target>", want: a + " joe, " + b + " joe",
			note: "incominguser joe: using the secret from line 2"},
		{name: "words behind a secret", text: in("incominguser joe hunter2 of joe"), want: a + " joe",
			note: "the text after the secret is ignored"},
		{name: "iSNS", text: "iSNSServerIP 192.0.2.1\niSNS On\n" + in("backing-store /a"), want: a + " 1=/a"},
		{name: "iser", text: "default-driver iser\n" + in("backing-store /a"), want: a + " 1=/a", note: "RDMA is not supported"},
		{name: "nothing behind a global directive", text: "default-driver\nincomingdiscoveryuser\nignore-errors\n" +
			in(""), want: a},
		{name: "sync", text: in("backing-store /a\nbsoflags sync"), want: a + " 1=/a nocache",
			note: "sync is treated as write-cache off"},
		{name: "an optional include", text: "IncludeOptional none.conf\nINCLUDE *.none\ninclude\n" + in(""), want: a,
			note: "include has no file name"},
		{name: "a folder", text: "include conf.d", more: map[string]string{"/etc/tgt/conf.d/z": in("backing-store /b"),
			"/etc/tgt/conf.d/.a": in("backing-store /a")}, want: a + " 1=/a 2=/b"},
		{name: "hidden files and braces", text: "include \"/etc/tgt/conf.d/{b,a}[!x]*.conf\"", want: a + " 1=/a 2=/b",
			more: map[string]string{"/etc/tgt/conf.d/a1.conf": in("backing-store /a"),
				"/etc/tgt/conf.d/b1.conf": in("backing-store /b"), "/etc/tgt/conf.d/ax.conf": "bogus",
				"/etc/tgt/conf.d/.a1.conf": "bogus"}},
		{name: "a hidden file", text: "include conf.d/*",
			more: map[string]string{"/etc/tgt/conf.d/.a.conf.swp": "bogus", "/etc/tgt/conf.d/a": in("")}, want: a},
		{name: "beside the first file", text: "include conf.d/a.conf", want: a + " 1=/a",
			more: map[string]string{"/etc/tgt/conf.d/a.conf": "include b.conf",
				"/etc/tgt/b.conf": in("backing-store /a"), "/etc/tgt/conf.d/b.conf": in("backing-store /b")}},
		{name: "beside the file itself", text: "include conf.d/a.conf", want: a + " 1=/a",
			more: map[string]string{"/etc/tgt/conf.d/a.conf": "include b.conf",
				"/etc/tgt/conf.d/b.conf": in("backing-store /a")}},
		{name: "a file twice", text: "include a.conf\ninclude /etc/tgt/*.conf",
			more: map[string]string{"/etc/tgt/a.conf": in("backing-store /a")}, want: a + " 1=/a",
			note: "targets.conf was already read"},
		{name: "a piece of a target", text: "<target " + a + ">\ninclude a\n</target>",
			more: map[string]string{"/etc/tgt/a": "backing-store /a"}, want: a + " 1=/a"},
	} {
		m := map[string]string{"/etc/tgt/targets.conf": x.text}
		maps.Copy(m, x.more)
		c, err := load(m)
		if err != nil {
			t.Errorf("%s: %v", x.name, err)
			continue
		}
		if got := c.shortly(); got != x.want {
			t.Errorf("%s: %s, want %s", x.name, got, x.want)
		}
		if notes := strings.Join(c.notes, "\n"); x.note == "" && notes != "" || !strings.Contains(notes, x.note) ||
			strings.Contains(notes, "hunter") {
			t.Errorf("%s: the notes are %q, want %q", x.name, notes, x.note)
		}
	}
}

// The iSNS settings are applied in an order that tgtadm accepts.
func TestRegistrationOfTheFile(t *testing.T) {
	t.Parallel()
	c, err := load(map[string]string{"/etc/tgt/targets.conf": "iSNS On\niSNSServerPort 3206\niSNSServerIP " +
		"192.0.2.1\niSNSAccessControl Off\n"})
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(isnsOrder(c.isns)); got != "[[iSNSServerIP 192.0.2.1] [iSNSServerPort 3206] [iSNS On]]" {
		t.Error(got)
	}
}

// shortly summarizes a configuration in one line.
func (c *conf) shortly() string {
	var out []string
	for _, t := range c.targets {
		s := []string{t.iqn}
		for _, l := range t.luns {
			s = append(s, fmt.Sprintf("%d=%s", l.number, l.path))
			if l.settings().ReadOnly {
				s = append(s, "ro")
			}
			if l.settings().NoCache {
				s = append(s, "nocache")
			}
		}
		for _, kv := range t.params {
			s = append(s, kv[0]+"="+kv[1])
		}
		for _, u := range t.incoming {
			s = append(s, u[0])
		}
		if t.outgoing != nil {
			s = append(s, t.outgoing[0])
		}
		out = append(out, strings.Join(s, " "))
	}
	return strings.Join(out, ", ")
}

func TestConfErrors(t *testing.T) {
	t.Parallel()
	in := func(s string) string { return "<target iqn.2013-05.x:a>\n" + s + "\n</target>\n" }
	for text, want := range map[string]string{
		"bogus 1":     `targets.conf:1: unknown directive "bogus"`,
		in("bogus 1"): `targets.conf:2: unknown directive "bogus"`,
		in("<backing-store /a>\nbogus 1\n</backing-store>"): `targets.conf:3: unknown directive "bogus"`,
		in("<bogus x>\n</bogus>"):                           "targets.conf:2: unknown block",
		in("backing-store"):                                 "targets.conf:2: Option backing-store has a missing value!",
		"default-driver iscsi\ndefault-driver x":            "targets.conf:2: Multiple 'default-driver' definitions not allowed!",
		"default-driver fcoe":                               "only iscsi",
		"iSNSAccessControl On\n" +
			in(""): "targets.conf:1: iSNSAccessControl On: iSNS access control is not supported",
		in("vendor-id x"):                                 `targets.conf:2: unknown directive "vendor-id" in target iqn.2013-05.x:a; did you mean vendor_id?`,
		"Target x":                                        "did you mean target?",
		in("MaxBurstLength 4"):                            "targets.conf:2: invalid parameter MaxBurstLength=4: must be between 512 and",
		in("MaxConnections 99999"):                        "targets.conf:2: invalid parameter MaxConnections=99999: must be between 1 and",
		in("initiator-address 10.0.0.0/33"):               "targets.conf:2: initiator address",
		in("initiator-name x" + strings.Repeat("y", 223)): "targets.conf:2: initiator name",
		in("bs-type rbd"):                                 "targets.conf:2: backing store type rbd",
		in("device-type cd"):                              "targets.conf:2: device type cd",
		in("bsoflags fast"):                               "direct or sync",
		in("online 0"):                                    "targets.conf:2: online 0",
		in("readonly perhaps"):                            "targets.conf:2: readonly=perhaps",
		in("mode_page 8:0:1"):                             "targets.conf:2: mode_page",
		in("params element_type=4"):                       "element_type is not a disk parameter",
		in("params x"):                                    "expected NAME=VALUE",
		in("state off"):                                   "offline or ready",
		in("incominguser a b\noutgoinguser a b"):          "account a is both incoming and outgoing",
		in("backing-store /a \\ \nlun 3"):                 "targets.conf:2: the backslash does not continue the line",
		in("vendor_id <<EOF\nx\nEOF"):                     "here-documents (<<) are not supported",
		in("backing-store /a /* the first\n*/"):           "must be closed with */ on the same line",
		in("controller_tid 3") + "<target iqn.2013-05.x:b>\ncontroller_tid 3\n</target>": "have the same controller_tid 3",
		in("incominguser hunter2"):                        "targets.conf:2: incominguser: expected a user name and a secret",
		in("controller_tid 0"):                            "must be a positive number",
		in("allow-in-use maybe"):                          "yes or no",
		in("<backing-store /a>\nlun 0\n</backing-store>"): "1 to 16383",
		in("<backing-store /a>\nlun 3\n</backing-store>\n<backing-store /b>\nlun 3\n</backing-store>"): "LUN 3 is given twice",
		"<target disk1>\n</target>":                 "iqn.YYYY-MM",
		"<target iqn.x:a>":                          "targets.conf:1: <target iqn.x:a> is not closed",
		"</target>":                                 "no block is open",
		"<target iqn.x:a>\n</backing-store>":        "<target> from line 1 is still open",
		"<target iqn.x:a":                           "> is missing",
		"include /none.conf":                        "file not found",
		"<target iqn.backup.sheep:usun>\n</target>": "targets.conf:1: invalid target name \"iqn.backup.sheep:usun\": expected iqn.YYYY-MM",
	} {
		_, err := load(map[string]string{"/etc/tgt/targets.conf": text})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("an error shows a secret: %v", err)
		}
	}
	if _, err := load(map[string]string{"/etc/tgt/targets.conf": "include conf.d/*.conf"}); err != nil {
		t.Errorf("a pattern without files: %v", err)
	}
}

// FuzzTargetsConf checks that the parser fails only with an error that names a line, and that every
// accepted configuration yields a plan.
func FuzzTargetsConf(f *testing.F) {
	f.Add(everyDirective, "<target iqn.2013-05.x:b>\nbacking-store /b\n</target>\n")
	f.Add("include /etc/tgt/x/*.conf\n<target iqn.a:b>\\\n</target>", "include /etc/tgt/targets.conf")
	f.Add("<target iqn.a:b>\n<backing-store \"#\">\nlun 16383\n</backing-store>\n</target>", "\\\n\\")
	f.Fuzz(func(t *testing.T, text, other string) {
		c, err := load(map[string]string{"/etc/tgt/targets.conf": text, "/etc/tgt/x/a.conf": other,
			"/etc/tgt/conf.d/a.conf": other})
		if err != nil {
			if !strings.Contains(err.Error(), ".conf:") {
				t.Fatalf("an error without its line: %v", err)
			}
			return
		}
		p := &plan{}
		for _, x := range c.targets {
			seen := map[int]bool{}
			for _, l := range x.luns {
				if l.number < 1 || seen[l.number] || l.path == "" {
					t.Fatalf("LUN %+v", l)
				}
				seen[l.number] = true
			}
			p.add(x, 1)
		}
		for _, s := range p.steps {
			if s.args == nil {
				continue
			}
			if _, err := parse(s.args); err != nil {
				t.Fatalf("%q is no command line: %v", s.args, err)
			}
		}
	})
}

func TestForms(t *testing.T) {
	t.Parallel()
	textfiletest.Check(t,
		"# disks\n<target iqn.2013-05.x:a>\n\tbacking-store /a\n\tincominguser joe 123456789012\n\tlun 3\n</target>\n",
		"#", "", func(file []byte) (string, error) {
			c, err := load(map[string]string{"/etc/tgt/targets.conf": string(file)})
			if err != nil {
				return "", err
			}
			return c.shortly(), nil
		})
	textfiletest.Check(t,
		"# disks\nTarget iqn.2013-05.x:a\n\tLun 0 Path=/a,Type=fileio\n\tIncomingUser joe 123456789012\n", "#",
		"", func(file []byte) (string, error) {
			c, err := readIET(mem(map[string]string{"/f": string(file)}), "/f")
			if err != nil {
				return "", err
			}
			return c.shortly(), nil
		})
}
