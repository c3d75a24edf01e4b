package verbs

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestReplicaChanges checks the exact requests that the verbs for replicated volumes send.
func TestReplicaChanges(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		args, line string
		body       map[string]any
	}{
		{"volume handover v2", "POST /v1/volumes/v2/handover", map[string]any{}},
		{"volume handover v2 --to n3 --stay", "POST /v1/volumes/v2/handover", map[string]any{"to": "n3", "stay": true}},
		{"volume verify v2 --rate 50M", "POST /v1/volumes/v2/verify", map[string]any{"rate": 50.0 * (1 << 20)}},
		{"volume verify v2 --from n3", "POST /v1/volumes/v2/verify", map[string]any{"rate": 0.0, "from": "n3"}},
		{"volume verify v2 --stop", "POST /v1/volumes/v2/verify", map[string]any{"rate": 0.0, "stop": true}},
		{"volume resize v2", "POST /v1/volumes/v2/resize", map[string]any{"size": 0.0}},
		{"volume limit v2 --iops 500 --rate 8M --burst 2s", "POST /v1/volumes/v2/limit",
			map[string]any{"iops": 500.0, "bytes": 8.0 * (1 << 20), "burst_ns": 2e9}},
		{"volume cache v2 --mode Write-Through", "POST /v1/volumes/v2/cache", map[string]any{"write_through": true}},
		{"volume min-in-sync v2 --replicas 2", "POST /v1/volumes/v2/min-in-sync", map[string]any{"replicas": 2.0}},
		{"volume limit v2 --none", "POST /v1/volumes/v2/limit", map[string]any{}},
		{"volume resize v2 --size 2T", "POST /v1/volumes/v2/resize", map[string]any{"size": 2.0 * (1 << 40)}},
		{"volume replica add v2", "POST /v1/volumes/v2/replicas", map[string]any{}},
		{"volume replica add v2 n4", "POST /v1/volumes/v2/replicas", map[string]any{"node": "n4"}},
		{"volume replica replace v2 n3", "POST /v1/volumes/v2/replicas", map[string]any{"replaces": "n3"}},
		{"volume replica replace v2 n3 n4", "POST /v1/volumes/v2/replicas", map[string]any{"replaces": "n3", "node": "n4"}},
		{"volume replica remove v2 n3 --yes", "DELETE /v1/volumes/v2/replicas/n3", map[string]any{}},
	} {
		f := newFake(t, sample())
		got := f.run(t, "", strings.Fields(c.args)...)
		reqs := f.requests()
		if got.code != 0 || len(reqs) != 1 || reqs[0].Line != c.line {
			t.Errorf("%s: %+v asked %+v, want %s", c.args, got, reqs, c.line)
			continue
		}
		if diff := cmp.Diff(c.body, reqs[0].Body); diff != "" {
			t.Errorf("%s: body (-want +got):\n%s", c.args, diff)
		}
		if js := f.run(t, "", append(strings.Fields(c.args), "-o", "json")...); js.code != 0 || js.err != "" ||
			!json.Valid([]byte(js.out)) {
			t.Errorf("%s -o json: %+v", c.args, js)
		}
	}
}

// TestForcePromote checks that only the volume's name confirms a forced promotion, and that there
// is no prompt without a terminal.
func TestForcePromote(t *testing.T) {
	t.Parallel()
	f := newFake(t, sample())
	forced := func() (n int) {
		for _, r := range f.requests() {
			if strings.HasPrefix(r.Line, "POST") {
				n++
			}
		}
		return n
	}
	for args, want := range map[string]int{
		"volume force-promote v2":                        2,
		"volume force-promote v2 --node n2":              9,
		"volume force-promote v2 --node n2 --yes":        9,
		"volume force-promote v2 --node n2 --confirm n2": 9,
	} {
		if got := f.run(t, "v2\n", strings.Fields(args)...); got.code != want || forced() != 0 {
			t.Errorf("%s: %+v", args, got)
		}
	}
	if got := f.run(t, "", "volume", "force-promote", "v2", "--node", "n2", "--give-up",
		"n1,n3"); !strings.Contains(got.err, "--node n2 --confirm v2 --give-up n1,n3\n") {
		t.Errorf("the command to repeat lacks what was given up: %+v", got)
	}
	code, seen := f.onTerminal(t, nil, "yes\n", "volume", "force-promote", "v2", "--node", "n2")
	if code != 1 || forced() != 0 || !strings.Contains(seen, "will be lost permanently") || !strings.Contains(seen, "3 GiB") {
		t.Errorf("a word that is not its name: exit %d, %q", code, seen)
	}
	if code, seen := f.onTerminal(t, nil, "v2\n", "volume", "force-promote", "v2", "--node", "n2"); code != 0 || forced() != 1 {
		t.Errorf("exit %d, %q", code, seen)
	}
	if got := f.run(t, "", "volume", "force-promote", "v2", "--node", "n2", "--confirm", "v2", "--reason",
		"fire"); got.code != 0 || forced() != 2 {
		t.Errorf("%+v", got)
	}
	if got := f.run(t, "", "volume", "force-promote", "v2", "--node", "n2", "--confirm", "v2", "--reason", "fire",
		"--give-up", "n1,n3"); got.code != 0 {
		t.Errorf("%+v", got)
	}
	reqs := f.requests()
	b := reqs[len(reqs)-1].Body
	if b["give_up"] != "n1,n3" || b["node"] != "n2" || b["confirm"] != "v2" || b["reason"] != "fire" ||
		b["epoch"] != 7.0 || b["operator"] == "" {
		t.Errorf("sent %v", b)
	}
}

// TestVoteWarning checks that a replicated volume that would not survive the loss of a node is
// created with a warning.
func TestVoteWarning(t *testing.T) {
	t.Parallel()
	v := sampleReplicated
	v.Warning = "2 copies do not survive the loss of a node yet"
	l := sampleLUN
	l.Warning = v.Warning
	f := newFake(t, map[string]any{"POST /v1/volumes": v, "POST /v1/luns": l})
	for _, args := range []string{"volume create v2 --size 1T --replicas 2",
		"lun create v2 --target x --size 1T --replicas 2"} {
		got := f.run(t, "", strings.Fields(args)...)
		if got.code != 0 || got.err != "warning: "+v.Warning+"\n" {
			t.Errorf("%s: %+v", args, got)
		}
		var doc struct{ Warning string }
		if js := f.run(t, "", append(strings.Fields(args), "-o", "json")...); json.Unmarshal([]byte(js.out),
			&doc) != nil || js.err != "" || doc.Warning != v.Warning {
			t.Errorf("%s -o json: %+v", args, js)
		}
	}
}

// TestForgottenUnit checks that "--size 10" does not create a volume of ten bytes. Byte counts that
// a script computes are accepted unchanged.
func TestForgottenUnit(t *testing.T) {
	for n, ok := range map[int64]bool{10: false, 160: false, 1000: false, 512: true, 4096: true, 1000000: true,
		1<<20 + 1: true} {
		err := needsUnit("volume create", n)
		if (err == nil) != ok || !ok && !strings.Contains(err.Error(), "add a unit") {
			t.Errorf("%d: %v", n, err)
		}
	}
}
