package volumes

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// at returns the time s seconds after boot.
func at(s int) env.Boot { return env.Boot(0).Add(time.Duration(s) * time.Second) }

// A volume whose disks are lost briefly does not move. A volume that fails on every node moves at
// increasing intervals.
func TestWhenVolumesMove(t *testing.T) {
	t.Parallel()
	x := moveSchedule{after: 6 * time.Second, pause: 15 * time.Second}
	var moves []int
	for s := range 200 {
		if x.due("v", at(s), s != 3) {
			moves = append(moves, s)
			x.moved("v", at(s), nil)
		}
	}
	want := []int{10, 25, 55, 115}
	if len(moves) != len(want) {
		t.Fatalf("moved at %v, want %v", moves, want)
	}
	for i := range want {
		if moves[i] != want[i] {
			t.Errorf("moved at %v, want %v", moves, want)
		}
	}

	// If the volume is healthy when the pause ends, its history is reset.
	x.due("v", at(236), false)
	if x.due("v", at(237), true) || !x.due("v", at(243), true) {
		t.Errorf("a new loss is no old one: %+v", x.byVolume["v"])
	}
}

// If no node can take the volume over, the move is retried soon, and the failure is logged only
// once.
func TestFailedMoveIsRetriedAndLoggedOnce(t *testing.T) {
	t.Parallel()
	var x moveSchedule
	told := 0
	for s := range 30 {
		if x.due("v", at(s), true) && x.moved("v", at(s), errors.New("no")) {
			told++
		}
	}
	if told != 1 || x.due("v", at(29), true) || !x.due("v", at(30), true) {
		t.Errorf("told %d times, then %+v", told, x.byVolume["v"])
	}
	if x.moved("v", at(30), nil); !x.due("v", at(30), true) {
		t.Error("whose next node dies at once, it waits")
	}
}

// A handover is requested only from a healthy node that reports lost disks, and only once.
func TestLostDisks(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name   string
		change func(*storage.Volume, *lease.Seen)
		lost   bool
	}{
		{"lost", func(*storage.Volume, *lease.Seen) {}, true},
		{"it fails for another reason", func(_ *storage.Volume, s *lease.Seen) { s.Volumes[0].Lost = false }, false},
		{"the node is silent", func(_ *storage.Volume, s *lease.Seen) { s.Left = 0 }, false},
		{"the node has said nothing yet", func(_ *storage.Volume, s *lease.Seen) { s.Volumes = nil }, false},
		{"it is being moved", func(v *storage.Volume, _ *lease.Seen) { v.Config.Preferred = "n2" }, false},
		{"it is being removed", func(v *storage.Volume, _ *lease.Seen) { v.State = storage.Removing }, false},
	} {
		v := storage.Volume{Name: "db", State: storage.Ready, LV: "lv-1"}
		v.Config.UUID, v.Config.Primary = "u", "n1"
		seen := lease.Seen{Left: time.Second, Renewal: lease.Renewal{
			Volumes: []ipc.VolumeReport{{UUID: "u", State: "failed", Lost: true}}}}
		tc.change(&v, &seen)
		if got := lostDisks(machines.View{}, map[string]lease.Seen{"n1": seen}, &v); got != tc.lost {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}
