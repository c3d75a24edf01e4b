package filesystems

import (
	"testing"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
)

func TestHostsUnmountBeforeTheLastReplicaStops(t *testing.T) {
	s := newScene(t)
	s.v.Config.ISR = []string{"n3"}
	s.mountBoth()
	awaited := func(want int) {
		t.Helper()
		if got := pausesInProgress(records{"shared": s.r}, s.cluster); len(got) != want {
			t.Errorf("n3 waits for %v, want %d hosts", got, want)
		}
	}
	s.stopping.Nodes = map[string]stopping.Phase{"n2": stopping.Begun, "n3": stopping.Ready}
	s.expect(stepPause, "", "") // systemd unmounts the filesystem of n2
	awaited(2)
	s.report("n1", hostReport{DeviceSize: 100, Pausing: true})
	s.report("n2", hostReport{DeviceSize: 100, Mounted: true, PauseFailed: true})
	awaited(1)
	s.report("n1", hostReport{})
	awaited(0)
	s.expect("", "", "")

	s.stopping = stopping.State{}
	s.expect(stepMount, "", "")
	paused := map[uuid.UUID]claim{s.r.ID: {Volume: "shared", Paused: true}}
	if next := nextStep(s.r.ID, s.r, s.cluster, "n2", s.reports["n2"][s.r.ID], paused); next.Kind != stepMount {
		t.Errorf("a host that could not unmount runs the step %q, which does not start its stopped units", next.Kind)
	}
}

func TestALogicalVolumeStaysPausedWithoutItsMounts(t *testing.T) {
	s := newLogicalScene(t)
	s.v.Identity.NAA, s.v.Config.ISR = "60", []string{"n3"}
	s.storage.Volumes["v"] = s.v
	s.r.noteDisks([]lockspace.Claim{{Table: s.r.Format.Table, Disk: lockspace.Disk{WWIDs: []string{"naa.60"}}}})
	s.r.noteDisks(nil)
	s.stopping.Nodes = map[string]stopping.Phase{"n3": stopping.Ready}
	if loss := s.loss(s.r); !loss.Stop {
		t.Errorf("got %+v", loss)
	}
}
