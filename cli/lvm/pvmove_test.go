package lvm

import (
	"bytes"
	"strings"
	"testing"
)

// between does something once, when pvmove reports its first step: nothing of the group is locked then.
type between struct{ do func() }

func (b *between) Write(p []byte) (int, error) {
	if do := b.do; do != nil && bytes.Contains(p, []byte("Moved")) {
		b.do = nil
		do()
	}
	return len(p), nil
}

// pieces make a group in which pvmove has three steps to do: of the volumes a, b, and a again.
func pieces(how string) []string {
	return []string{"vgcreate " + how + " -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 2 -n a vg0 DIR/disk0",
		"lvcreate -l 2 -n b vg0 DIR/disk0", "lvextend -l +2 vg0/a DIR/disk0"}
}

func (b *bench) uuid(volume string) string {
	return strings.TrimSpace(b.must("lvs --noheadings -o lv_uuid vg0/" + volume))
}

// A move takes hours, and lvm2 activates volumes meanwhile. Their devices would go on at the old place.
func TestPVMoveLeavesWhatBecomesActive(t *testing.T) {
	t.Parallel()
	for volume, left := range map[string]string{"a": "2", "b": "4"} {
		b := newBench(t, 2)
		b.must(pieces("")...)
		id, active := strings.ReplaceAll(b.uuid(volume), "-", ""), ""
		var errs bytes.Buffer
		a := &App{Out: &between{func() { active = id }}, Err: &errs, Env: alone(b.dir, b.files),
			look: func() (map[string]string, bool) { return map[string]string{active: "dm-0"}, true }}
		code := a.Run(t.Context(), "pvmove", b.files[:1])
		got := strings.TrimSpace(b.must("pvs --noheadings -o pv_pe_alloc_count DIR/disk0"))
		if code != exitFailed || !strings.Contains(errs.String(), "vg0/"+volume+" is active") || got != left {
			t.Errorf("%s is active: exit %d, and %s extents have stayed: %s", volume, code, got, &errs)
		}
	}
}
