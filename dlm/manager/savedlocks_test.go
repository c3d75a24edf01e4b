package manager

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// An evicted node loses its persistent locks, even if a client triggers a save just as the node
// learns of its readmission. Other nodes may hold those locks, so the next process must not restore
// them.
func TestEvictedNodeDiscardsSavedLocks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := New(Options{Node: "n1", ID: 1, Incarnation: 1, Dir: dir})
	defer m.Close()
	s, err := m.open("jobs", 0)
	if err != nil {
		t.Fatal(err)
	}
	c := &claim{key: key{0, 1}, resource: "lv", owner: "clusterd", held: core.EX, wants: core.None}
	if err := s.call(func() { s.owned[owned{"lv", "clusterd"}] = c }); err != nil {
		t.Fatal(err)
	}

	s.turning.Lock()
	s.do(func() {
		if err := s.save(c); err != nil {
			t.Error(err)
		}
	})
	go func() {
		for m.incarnation.Load() != 2 {
			_ = env.Real{}.Sleep(m.ctx, 1)
		}
		s.turning.Unlock()
	}()
	m.follow.detectDeparted(&control.View{Node: "n1", Incarnation: 2})

	next := New(Options{Node: "n1", ID: 1, Incarnation: 2, Dir: dir})
	defer next.Close()
	if s, err = next.open("jobs", 0); err != nil {
		t.Fatal(err)
	}
	if n := s.look().locks; n != 0 {
		t.Errorf("the next process has %d locks of before the eviction", n)
	}
}
