package filesystems

import (
	"testing"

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
