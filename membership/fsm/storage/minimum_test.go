package storage

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func setMinimum(n int) VolumeSet {
	return VolumeSet{UUID: volID, Names: []string{"MinInSync"}, Settings: Settings{MinInSync: n}}
}

func TestMinInSync(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	refused := func(what string, c fsm.Command) {
		t.Helper()
		if err := l.do(c); !errors.Is(err, fsm.ErrRefused) {
			t.Errorf("%s: %v", what, err)
		}
	}
	refused("a minimum that stops writes", setMinimum(3))
	l.must(setMinimum(2))
	l.must(setMinimum(2))
	if c := l.vol().Config; c.MinInSync != 2 || c.Epoch != 6 {
		t.Errorf("got %+v", c)
	}

	next := l.vol().Config.Clone()
	next.Epoch, next.MinInSync = 7, 0
	refused("a replica removes the minimum", VolumeCAS{Request: "a", Epoch: 6, Config: next})
	refused("the removal of a needed replica", ReplicaRemove{Request: "b", UUID: volID, Node: "n2"})
	l.must(ReplicaRemove{Request: "c", UUID: volID, Node: "n3"})
	refused("more than the volume has", setMinimum(3))

	l.must(setMinimum(1))
	l.must(ReplicaRemove{Request: "d", UUID: volID, Node: "n2"})
	if c := l.vol().Config; c.MinInSync != 0 {
		t.Errorf("got %+v", c)
	}
	for _, n := range []int{-1, 4} {
		if l.do(setMinimum(n)) == nil {
			t.Errorf("a minimum of %d is accepted", n)
		}
	}
}
