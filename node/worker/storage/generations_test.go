package storage

import (
	"maps"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// TestGenerationsAreBatched checks that buffered data generations of one volume are merged within an
// epoch, but not across epochs.
func TestGenerationsAreBatched(t *testing.T) {
	t.Parallel()
	a := generationBuffer{news: map[string]fsmstorage.CopiesAges{}, kick: make(chan struct{}, 1)}
	first := map[string]uint64{"n1": 5}
	a.take("v", core.Ages{Epoch: 2, Of: first})
	a.take("v", core.Ages{Epoch: 2, Of: map[string]uint64{"n2": 7}})
	a.take("u", core.Ages{Epoch: 1, Of: map[string]uint64{"n1": 1}})
	a.take("u", core.Ages{Epoch: 2, Of: map[string]uint64{"n2": 3}})
	if len(a.kick) != 1 || len(first) != 1 {
		t.Errorf("%d wishes to be sent; what a copy said became %v", len(a.kick), first)
	}
	got := a.next()
	if len(got) != 2 || got[0].UUID != "u" || got[0].Epoch != 2 || !maps.Equal(got[0].Ages, map[string]uint64{"n2": 3}) ||
		got[1].UUID != "v" || !maps.Equal(got[1].Ages, map[string]uint64{"n1": 5, "n2": 7}) {
		t.Errorf("%+v", got)
	}
	if again := a.next(); len(again) > 0 {
		t.Errorf("sent twice: %+v", again)
	}
}
