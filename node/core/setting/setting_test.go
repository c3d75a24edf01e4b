package setting

import (
	"errors"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

var counter = Key[int]{Name: "test.counter"}

func increment(n *int) error { *n++; return nil }

func newLeader(t *testing.T) *localnodetest.Host {
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft)
	return h
}

func appliedIndex(h *localnodetest.Host) (index uint64) {
	h.Cluster().Read(func(v machines.View) { index = v.Index })
	return index
}

func TestConcurrentUpdatesAreAllApplied(t *testing.T) {
	h := newLeader(t)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if _, err := counter.Update(t.Context(), h, increment); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if n, err := counter.Get(h); n != 8 || err != nil {
		t.Errorf("the counter is %d (%v), want 8", n, err)
	}
}

func TestUpdateCommitsOnlyChanges(t *testing.T) {
	h := newLeader(t)
	before, refused := appliedIndex(h), errors.New("refused")
	if _, err := counter.Update(t.Context(), h, func(*int) error { return nil }); err != nil {
		t.Error(err)
	}
	if _, err := counter.Update(t.Context(), h, func(n *int) error { *n++; return refused }); !errors.Is(err, refused) {
		t.Errorf("Update returned %v, want the error of the change", err)
	}
	if after := appliedIndex(h); after != before {
		t.Errorf("the Raft index went from %d to %d", before, after)
	}
}

func TestMalformedValueIsNeitherUsedNorOverwritten(t *testing.T) {
	h := newLeader(t)
	localnodetest.Must(t, h.Raft, settings.Set{Key: counter.Name, Value: "{"})
	if _, err := counter.Get(h); err == nil {
		t.Error("Get accepted a malformed value")
	}
	if _, err := counter.Update(t.Context(), h, increment); err == nil {
		t.Error("Update overwrote a malformed value")
	}
}
