package storage

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// The holder of an address is derived from the records alone, so every node computes the same
// result.
func TestWhoTakesAnAddress(t *testing.T) {
	want := &desired{}
	want.members.Members = map[string]*members.Record{}
	for i, n := range []string{"n1", "n2", "n3", "w"} {
		want.members.Members[n] = &members.Record{Name: n, Index: i + 1, Status: members.Member,
			Roles: members.Roles{Storage: n != "w"}}
	}
	vol := func(id, primary string) {
		want.storage.Volumes[id] = &fsmstorage.Volume{State: fsmstorage.Ready, Config: replica.Config{UUID: id, Primary: primary}}
		want.storage.Targets["t"].LUNs[len(want.storage.Targets["t"].LUNs)] = &fsmstorage.LUN{Volume: id}
	}
	want.storage.Volumes = map[string]*fsmstorage.Volume{}
	want.storage.Targets = map[string]*fsmstorage.Target{"t": {LUNs: map[int]*fsmstorage.LUN{}}}
	check := func(what, has, resets string) {
		t.Helper()
		if got := holder(want, exportedVolumes(want), "n2"); got != has {
			t.Errorf("%s: %q has n2's address, want %q", what, got, has)
		}
		if got := nextActiveNode(want, want.members.Members["n2"]); got != resets {
			t.Errorf("%s: %q resets in the name of n2, want %q", what, got, resets)
		}
	}
	check("no volumes", "n2", "n2")
	vol("a", "n3")
	check("served elsewhere", "n3", "n2")
	vol("b", "n1")
	vol("c", "n1")
	check("most are served at n1", "n1", "n2")
	want.members.Members["n2"].Status = members.Evicted
	check("its node is out", "n1", "n3")
	want.members.Members["n3"].Status = members.Fenced
	check("two are out", "n1", "n1")
	want.members.Members["n1"].Status = members.Evicted
	check("nobody is left", "", "")
}

// An address that moves too often is held back, longer each time.
func TestMovesAreDamped(t *testing.T) {
	var moves []env.Boot
	now := env.Boot(time.Hour)
	for i, want := range []time.Duration{0, 0, 0, 10 * time.Second, 20 * time.Second, 40 * time.Second} {
		if got := takeoverDelay(moves, now); got != want {
			t.Errorf("after %d moves: %v, want %v", i, got, want)
		}
		now = now.Add(takeoverDelay(moves, now))
		moves = append(moves, now)
	}
	if got := takeoverDelay(moves, now.Add(movesCount+time.Second)); got != 0 {
		t.Errorf("long ago: %v", got)
	}
}
