package filesystems

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestAMountThatAPromotionHasDetachedIsReported(t *testing.T) {
	s := newScene(t)
	s.mountBoth()
	s.v.Forced, s.v.Disk.Hosts = &storage.Forced{Epoch: 2}, nil
	s.report("n1", hostReport{DeviceSize: 100, Mounted: true}) // it was reset, and has attached the disk again
	p := problemsOf(records{"shared": s.r}, s.cluster)
	if len(p) != 1 || p[0].What != "filesystem shared is not mounted on n2" || p[0].Cause != whyDetached {
		t.Errorf("got %+v, want one problem for the detached mount on n2", p)
	}
}

func TestABlockedFilesystemHasAReason(t *testing.T) {
	s := newScene(t)
	s.mountBoth()
	s.v.Config.ISR = []string{"n3"}
	expect := func(why string, waits ...string) {
		t.Helper()
		x := withBlockage(s.r.describe("shared", s.cluster),
			[]api.Filesystem{{Table: "demo:other", Waits: []string{"n1 to stop"}}, {Table: s.r.Format.Table, Waits: waits}})
		if x.State != api.FilesystemReady || x.Why != why {
			t.Errorf("got %s with the reason %q, want ready with %q", x.State, x.Why, why)
		}
	}
	expect("")
	expect("I/O is waiting for fencing of n2", "fencing of n2")
	s.v.Config.MinInSync = 2
	expect("I/O is waiting for an in-sync replica of volume shared")
	s.v.Config.MinInSync, s.members.Members["n3"].Status = 0, members.Fenced
	expect("I/O is waiting for an in-sync replica of volume shared")
}
