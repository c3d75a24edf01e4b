package config

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile/textfiletest"
)

func TestPrintedDefaultReadsBack(t *testing.T) {
	var b bytes.Buffer
	want := Default()
	if err := Print(&b, want); err != nil {
		t.Fatal(err)
	}
	want.Name = "n1"
	got, err := Parse("x", append([]byte(nil), bytes.Replace(b.Bytes(), []byte(`name = ""`), []byte(`name = "n1"`), 1)...))
	if err != nil {
		t.Fatalf("%v\n%s", err, b.String())
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Fatal(d)
	}
	for _, k := range knownKeys() {
		if !strings.Contains(b.String(), k[strings.LastIndex(k, ".")+1:]) {
			t.Errorf("key %s is not printed", k)
		}
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	for _, c := range []struct{ name, in, want string }{
		{"unknown key", "name = \"n1\"\n\n[listen]\nrapt = \"x\"\n", "f:4: listen.rapt: unknown key; did you mean listen.raft?"},
		{"wrong table", "name = \"n1\"\napi = \"x\"\n", "f:2: api: unknown key; did you mean listen.api?"},
		{"syntax", "name = \"n1\"\nprofile = \n", "f:2: profile"},
		{"type", "name = 3\n", "f:1: name"},
		{"value", "name = \"n1\"\nprofile = \"slow\"\n",
			"f:2: profile: invalid value \"slow\": must be one of fast, normal, wan"},
		{"duration", "name = \"n1\"\n[lease]\nttl = \"2 sec\"\n", "f:3: lease.ttl"},
		{"renew too slow", "name = \"n1\"\n[lease]\nrenew = \"1s\"\n",
			"f:3: lease.renew: invalid value 1s: must be between 20ms and a quarter"},
		{"witness", "name = \"n1\"\n[roles]\nwitness = true\n", "f:3: roles.witness"},
		{"port", "name = \"n1\"\n[listen]\napi = \":0\"\n", "f:3: listen.api"},
		{"web port", "name = \"n1\"\n[listen]\nweb = \"7426\"\n", "f:3: listen.web"},
		{"web port in use", "name = \"n1\"\n[listen]\nweb = \":7420\"\n", "f:3: listen.web"},
		{"web port of a portal", "name = \"n1\"\n[listen]\nweb = \":3260\"\n", "f:3: listen.web"},
		{"web port with an address", "name = \"n1\"\n[listen]\nweb = \"192.0.2.1:7424\"\n", "f:3: listen.web"},
		{"web idle", "name = \"n1\"\n[web]\nidle = \"13h\"\n", "f:3: web.idle"},
		{"web session", "name = \"n1\"\n[web]\nsession = \"0s\"\n", "f:3: web.session"},
		{"web user", "name = \"n1\"\n[web]\nuser = \"root\"\n", "f:3: web.user"},
		{"name", "name = \"n 1\"\n", "f:1: name: invalid name \"n 1\""},
		{"relative", "name = \"n1\"\ndata_dir = \"x\"\n", "f:2: data_dir"},
		{"watchdog under the lease", "name = \"n1\"\n[watchdog]\ndevice = \"/dev/watchdog\"\ntimeout = \"2s\"\n",
			"f:4: watchdog.timeout: invalid value 2s: must be whole seconds and longer than the node lease (2s)"},
		{"half seconds", "name = \"n1\"\n[watchdog]\ndevice = \"/dev/watchdog\"\ntimeout = \"2500ms\"\n",
			"f:4: watchdog.timeout"},
		{"sbd without a watchdog", "name = \"n1\"\n[sbd]\ndevices = [\"/a\"]\n",
			"f:3: sbd.devices: SBD requires watchdog.device"},
		{"four sbd devices", "name = \"n1\"\n[sbd]\ndevices = [\"/a\", \"/b\", \"/c\", \"/d\"]\n",
			"f:3: sbd.devices: too many devices: 4"},
		{"one sbd device twice", "name = \"n1\"\n[sbd]\ndevices = [\"/a\", \"/a\"]\n",
			"f:3: sbd.devices: device \"/a\" is empty or listed twice"},
		{"heuristic", "name = \"n1\"\n[qdisk]\ndevice = \"/a\"\n[[qdisk.heuristic]]\nscore = 1\n",
			"f:4: qdisk.heuristic: heuristic 1 has no program"},
		{"score", "name = \"n1\"\n[qdisk]\ndevice = \"/a\"\nmin_score = 2\n[[qdisk.heuristic]]\nprogram = \"true\"\n",
			"f:4: qdisk.min_score: invalid value 2: must be between 0 and the total score of all heuristics (1)"},
		{"unknown key of a heuristic",
			"name = \"n1\"\n[qdisk]\ndevice = \"/a\"\n[[qdisk.heuristic]]\nprogram = \"true\"\nsore = 1\n",
			"f:6: qdisk.heuristic.sore: unknown key"},
		{"activity log", "name = \"n1\"\n[storage]\nactivity_log_gib = 4\n",
			"f:3: storage.activity_log_gib: invalid value 4: must be between 16 and 16384, or 0 for the default"},
		{"warning level", "name = \"n1\"\n[storage]\nwarn_percent = 100\n",
			"f:3: storage.warn_percent: invalid value 100: must be between 1 and 99, or 0 to disable the warning"},
		{"deleted volumes", "name = \"n1\"\n[storage]\nkeep_deleted = \"-1s\"\n",
			"f:3: storage.keep_deleted: invalid value -1s: must be between 0s and 8784h (one year)"},
		{"hold-out", "name = \"n1\"\n[fence]\nhold_out = \"11m\"\n",
			"f:3: fence.hold_out: invalid value 11m0s: must be between 0s and 10m"},
		{"advertise with a port", "name = \"n1\"\n[listen]\nadvertise = \"192.0.2.1:7420\"\n",
			"f:3: listen.advertise: \"192.0.2.1:7420\": must be an address without a port"},
		{"advertise", "name = \"n1\"\n[listen]\nadvertise = \"host 1\"\n", "f:3: listen.advertise"},
		{"two initiator names", "name = \"n1\"\n[iscsi]\ninitiator_name = \"iqn.2026-01.x:a,iqn.2026-01.x:b\"\n",
			"a single name"},
		{"initiator name", "name = \"n1\"\n[iscsi]\ninitiator_name = \"iqn.2026-01.x:a b\"\n", "f:3: iscsi.initiator_name"},
		{"same port", "name = \"n1\"\n[listen]\napi = \":1\"\nraft = \":1\"\n",
			"f:4: listen.raft: address \":1\" is already used by listen.api"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := Parse("f", []byte(c.in))
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Fatalf("got %v\nwant %s", err, c.want)
			}
		})
	}
}

func TestPastedValues(t *testing.T) {
	const iqn = "iqn.1993-08.org.debian:01:abc"
	for _, c := range []struct{ advertise, initiator, wantAdvertise string }{
		{"192.0.2.1 ", iqn, "192.0.2.1"},
		{"[2001:db8::1]", "InitiatorName=" + iqn, "2001:db8::1"},
		{"n1.example", " InitiatorName = " + iqn + " ", "n1.example"},
	} {
		got, err := Parse("f", fmt.Appendf(nil, "name = \"n1\"\n[listen]\nadvertise = %q\n[iscsi]\ninitiator_name = %q\n",
			c.advertise, c.initiator))
		if err != nil || got.Listen.Advertise != c.wantAdvertise || got.ISCSI.InitiatorName != iqn {
			t.Errorf("%q, %q: read as %q, %q: %v", c.advertise, c.initiator, got.Listen.Advertise, got.ISCSI.InitiatorName, err)
		}
	}
}

func TestAllErrorsAreReportedAtOnce(t *testing.T) {
	_, err := Parse("f", []byte("name = \"n1\"\nprofile = \"x\"\nbogus = 1\n[log]\nlevel = \"loud\"\n"))
	for _, want := range []string{"f:2: profile", "f:3: bogus", "f:5: log.level"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v lacks %q", err, want)
		}
	}
}

func TestTimesOfProfiles(t *testing.T) {
	for p, want := range map[string]Times{
		"fast": {TTL: time.Second, Renew: 100 * time.Millisecond, TOrphan: 10 * time.Second, Heartbeat: 350 * time.Millisecond},
		"normal": {TTL: 2 * time.Second, Renew: 200 * time.Millisecond, TOrphan: 10 * time.Second,
			Heartbeat: 500 * time.Millisecond},
		"wan": {TTL: 10 * time.Second, Renew: time.Second, TOrphan: 10 * time.Second, Heartbeat: 2 * time.Second},
	} {
		c := Default()
		c.Profile = p
		if d := cmp.Diff(want, c.Times()); d != "" {
			t.Errorf("%s: %s", p, d)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("name = \"n1\"\n[listen]\napi = \":1\"\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Parse("f", b)
		if err == nil && c.Validate() != nil {
			t.Fatalf("accepted but not valid: %v", c.Validate())
		}
	})
}

func TestForms(t *testing.T) {
	t.Parallel()
	const sample = "# node one\nname = \"n1\"\ndata_dir = \"/var/lib/x\"\n\n[listen]\napi = \"192.0.2.1:7420\"\n"
	textfiletest.Check(t, sample, "#", "", func(file []byte) (Config, error) { return Parse("f", file) })
	if _, err := Parse("f", []byte(strings.Replace(sample, `"n1"`, "“n1”", 1))); err == nil ||
		!strings.Contains(err.Error(), "f:2: ") || !strings.Contains(err.Error(), "typographic quotation mark") {
		t.Error(err)
	}
}

func TestAdvertiseAlt(t *testing.T) {
	for alt, want := range map[string]string{"10.0.2.1": "", "[fd00::1]": "", "n1-b": "", "10.0.1.1": "must differ",
		"0.0.0.0": "second network", "10.0.2.1:7421": "without a port"} {
		_, err := Parse("f", []byte("name = 'n1'\n[listen]\nadvertise = '10.0.1.1'\nadvertise_alt = '"+alt+"'\n"))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", alt, err)
		}
	}
}
