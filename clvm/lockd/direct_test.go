package lockd

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// A volume that clusterd serves holds the same lock that LVM2 takes for an activation. The lock
// survives a restart of the process.
func TestLocksOfServedVolumes(t *testing.T) {
	t.Parallel()
	nodes := dlmtest.New(t, 2)
	lvm2 := connect(t, run(t, nodes, 2))
	lvm2.wants("start_vg vg_name=vg0 vg_lock_args=1.0.0:test opts=wait", done)
	args := "1.0.0:test"
	on := func(node int, owner string) *Direct {
		return &Direct{Machine: locks.Files{Dir: t.TempDir()}, DLM: nodes.Socket(node), Name: "test", Owner: owner,
			Note: "data: clusterd", Shared: func() (map[string]SharedGroup, error) {
				return map[string]SharedGroup{"vg0": {Type: dlmType, Args: args}}, nil
			}}
	}
	take := func(d *Direct) (locks.Lock, error) {
		t.Helper()
		g, err := d.Lock(t.Context(), locks.Resource{Group: "vg0"}, locks.Shared)
		if err != nil {
			return nil, err
		}
		if !d.Cluster() {
			t.Error("the lock of the group does not count on other hosts")
		}
		l, err := d.Lock(t.Context(), locks.Resource{Group: "vg0", Args: args, Volume: "u-1"}, locks.Exclusive)
		if err := g.Unlock(0); err != nil {
			t.Error(err)
		}
		return l, err
	}

	first, err := take(on(1, ServedOwner))
	if err != nil {
		t.Fatal(err)
	}
	lvm2.wants("lock_lv vg_name=vg0 mode=ex opts=persistent lv_uuid=u-1", busy)
	lvm2.wants("rename_vg_before vg_name=vg0", inUse)
	_, err = take(on(2, ServedOwner))
	if !errors.Is(err, locks.ErrHeld) || !strings.Contains(err.Error(), "data: clusterd on n1") {
		t.Errorf("on another node: %v", err)
	}
	if _, err := take(on(1, "")); !errors.Is(err, locks.ErrHeld) {
		t.Errorf("by another process of the node: %v", err)
	}

	// The process exits without unlocking, and the lock manager restarts.
	_ = first
	nodes.Stop(1)
	nodes.Start(1)
	next, err := take(on(1, ServedOwner))
	if err != nil {
		t.Fatalf("the next process: %v", err)
	}
	lvm2.wants("lock_lv vg_name=vg0 mode=ex opts=persistent lv_uuid=u-1", busy)
	if err := next.Unlock(0); err != nil {
		t.Error(err)
	}
	lvm2.wants("lock_lv vg_name=vg0 mode=ex opts=persistent lv_uuid=u-1", done)
	lvm2.wants("busy_vg vg_name=vg0", done)

	args = "1.0.0:other"
	if _, err := take(on(1, "")); !errors.Is(err, ErrForeign) {
		t.Errorf("a group of another cluster: %v", err)
	}
	args = ""
	local, err := on(1, "").Lock(t.Context(), locks.Resource{Group: "vg1"}, locks.Shared)
	if err != nil {
		t.Fatalf("a group of this machine alone: %v", err)
	}
	if err := local.Unlock(0); err != nil {
		t.Error(err)
	}
}
