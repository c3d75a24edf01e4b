package lvm

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// between runs a function once, when pvmove reports its first step. The group is not locked at that
// point.
type between struct{ do func() }

func (b *between) Write(p []byte) (int, error) {
	if do := b.do; do != nil && bytes.Contains(p, []byte("Moved")) {
		b.do = nil
		do()
	}
	return len(p), nil
}

// pieces returns the commands that create a group in which pvmove needs three steps: for volume a,
// volume b, and volume a again.
func pieces(how string) []string {
	return []string{"vgcreate " + how + " -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 2 -n a vg0 DIR/disk0",
		"lvcreate -l 2 -n b vg0 DIR/disk0", "lvextend -l +2 vg0/a DIR/disk0"}
}

func (b *bench) uuid(volume string) string {
	return strings.TrimSpace(b.must("lvs --noheadings -o lv_uuid vg0/" + volume))
}

// A move can take hours, and lvm2 may activate a volume in the meantime. Its device would keep
// using the old extents.
func TestPVMoveSkipsNewlyActiveVolume(t *testing.T) {
	t.Parallel()
	for volume, left := range map[string]string{"a": "2", "b": "4"} {
		b := newBench(t, 2)
		b.must(pieces("")...)
		id, active := strings.ReplaceAll(strings.TrimSpace(b.must("vgs --noheadings -o uuid"))+b.uuid(volume), "-", ""), ""
		var errs bytes.Buffer
		a := &App{Out: &between{func() { active = id }}, Err: &errs, Env: alone(b.dir, b.files),
			queryMapper: func() (map[string]string, bool) { return map[string]string{active: "dm-0"}, true }}
		code := a.Run(t.Context(), "pvmove", b.files[:1])
		got := strings.TrimSpace(b.must("pvs --noheadings -o pv_pe_alloc_count DIR/disk0"))
		if code != exitFailed || !strings.Contains(errs.String(), "vg0/"+volume+" is active") || got != left {
			t.Errorf("%s is active: exit %d, and %s extents have stayed: %s", volume, code, got, &errs)
		}
	}
}

// A host is evicted between two steps and then rejoins as a clean member. Another host may hold its
// volume locks by then.
func TestPVMoveLosesItsLock(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	b, locks := newBench(t, 2), dlmtest.New(t, 2)
	run := filepath.Dir(locks.Socket(1)) // short enough for sockets
	defer (&member{t: t}).serveLocks(locks, 1, filepath.Join(run, lockd.OwnSocket))()
	env := map[string]string{"LVM_SYSTEM_DIR": b.dir, groups.EnvDevices: strings.Join(b.files, ","),
		"LVM_LVMLOCKD_SOCKET": filepath.Join(run, "none"), "BLOCKHOUSE_SOCKET": filepath.Join(run, "clusterd.sock")}
	var errs bytes.Buffer
	out := &between{}
	a := &App{Out: out, Err: &errs, Env: func(k string) string { return env[k] }}
	for _, line := range pieces("--shared") {
		if w := strings.Fields(strings.ReplaceAll(line, "DIR", b.dir)); a.Run(t.Context(), w[0], w[1:]) != exitOK {
			t.Fatalf("%s: %s", line, &errs)
		}
	}
	k, err := dlm.Open(t.Context(), locks.Socket(2))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	other, err := k.Space(t.Context(), lockd.Space("vg0"))
	if err != nil {
		t.Fatal(err)
	}

	id := b.uuid("a")
	out.do = func() {
		locks.Kill(1)
		if _, err := other.Lock(t.Context(), id, dlm.EX, dlm.Note("a: lvchange")); err != nil {
			t.Error(err)
		}
		locks.Heal(1)
		locks.Start(1)
	}
	code := a.Run(t.Context(), "pvmove", b.files[:1])
	got := strings.TrimSpace(b.must("pvs --noheadings -o pv_pe_alloc_count DIR/disk0"))
	if code != exitFailed || !strings.Contains(errs.String(), "a: lvchange") || got != "2" {
		t.Errorf("another host has the volume: exit %d, and %s extents have stayed: %s", code, got, &errs)
	}
}
