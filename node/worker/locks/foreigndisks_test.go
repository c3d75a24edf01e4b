package locks

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// told is a fake cluster that records which disks this node reports.
type told struct {
	heard []string
	err   error
}

func (c *told) Request(_ context.Context, kind string, body any) (ipc.Reply, error) {
	if q := body.(ipc.LockspaceRequest); q.Initiators == nil { // initiators_test.go tests the other reports
		c.heard = append(c.heard, strings.Join(append([]string{kind, q.Why}, q.LUNs...), " "))
	}
	return ipc.Reply{}, c.err
}

// newForeignDisks returns a foreignDisks for a machine without iSCSI sessions.
func newForeignDisks(t *testing.T, w *worker, c *told) *foreignDisks {
	t.Helper()
	return &foreignDisks{w: w, srv: c, names: &initiators{w: w, srv: c, root: t.TempDir()}}
}

// Each LUN, and the use of other disks, is reported once per incarnation of the node. Further locks
// cause no requests.
func TestForeignDisksAreReportedOnce(t *testing.T) {
	t.Parallel()
	w := newWorker(env.NewManual(0), func() {})
	c := &told{}
	b := newForeignDisks(t, w, c)
	lun := func(naa ...string) machine.Disks { return machine.Disks{LUNs: naa} }
	other := machine.Disks{LUNs: []string{"a"}, Others: true}

	if b.reported(0, machine.Disks{}) {
		t.Error("a node that is no member may write")
	}
	w.OnState(ipc.State{Incarnation: 1})
	c.err = errors.New("there is no quorum")
	if err := b.report(t.Context(), "vg0", other); !errors.Is(err, c.err) || b.reported(1, other) {
		t.Errorf("nobody has heard: %v", err)
	}
	c.heard, c.err = nil, nil

	for _, x := range []struct {
		life uint64
		on   machine.Disks
		want string
	}{
		{1, lun("a"), "vg0 a"}, {1, lun("a"), ""}, {1, lun("a", "b"), "vg0 a b"}, {1, lun("b"), ""},
		{1, other, "vg0"}, {1, other, ""}, {1, lun("c"), ""},
		{2, lun("a"), "vg0 a"}, {2, other, "vg0"}, {2, lun("d"), ""},
	} {
		w.OnState(ipc.State{Incarnation: x.life})
		c.heard = nil
		if err := b.report(t.Context(), "vg0", x.on); err != nil {
			t.Error(err)
		}
		want := x.want
		if want != "" {
			want = ipc.LocksBeyond + " " + want
		}
		if got := strings.Join(c.heard, ", "); got != want {
			t.Errorf("in life %d, of %+v: the cluster hears %q, want %q", x.life, x.on, got, want)
		}
	}
}

// A lockspace of lvmlockd is reported as a volume group.
func TestGroupsOfLvmlockd(t *testing.T) {
	t.Parallel()
	w := newWorker(env.NewManual(0), func() {})
	c := &told{}
	b := newForeignDisks(t, w, c)
	w.OnState(ipc.State{Incarnation: 1})
	for _, space := range []string{"lvm_global", "lvm_no-such-group", "no-such-filesystem"} {
		if err := b.reportLockspace(t.Context(), space); err != nil {
			t.Errorf("%s: %v", space, err)
		}
	}
	if strings.Join(c.heard, ", ") != ipc.LocksBeyond+" volume group no-such-group" {
		t.Errorf("the cluster has received %q", c.heard)
	}
}

// Clustered md and ocfs2 also write to disks, so the node must not count as fenced merely because
// no target serves it.
func TestArraysAndOCFS2(t *testing.T) {
	t.Parallel()
	for _, space := range []string{"5f0c2f0a-6c3e-4b5e-9f55-0a4f5f5c2b11", "5F0C2F0A6C3E4B5E9F550A4F5F5C2B11"} {
		w := newWorker(env.NewManual(0), func() {})
		w.OnState(ipc.State{Incarnation: 1})
		b := newForeignDisks(t, w, &told{})
		if err := b.reportLockspace(t.Context(), space); err != nil || !b.reported(1, machine.Disks{Others: true}) {
			t.Errorf("the cluster has not heard of the disks of %s: %v", space, err)
		}
	}
}
