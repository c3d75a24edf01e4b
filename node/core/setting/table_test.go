package setting

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

type row struct {
	Lists map[string][]*int `json:"lists"`
}

func rowOf(n int) row { return row{map[string][]*int{"a": {&n}}} }

func TestTable(t *testing.T) {
	h, table := newLeader(t), Table[row]{Prefix: "test.row."}
	for _, neighbor := range []string{"test.row", "test.rows"} {
		localnodetest.Must(t, h.Raft, settings.Set{Key: neighbor, Value: "{"})
	}
	for i := range 3 {
		if _, err := table.Update(t.Context(), h, fmt.Sprint(i), func(r *row) error { *r = rowOf(i); return nil }); err != nil {
			t.Fatal(err)
		}
	}
	all, err := table.All(h)
	if err != nil {
		t.Fatal(err)
	}
	*all["2"].Lists["a"][0] = 7 // must not reach the cache
	for range 2 {
		if err := table.Delete(t.Context(), h, "1"); err != nil {
			t.Fatal(err)
		}
	}
	if all, err = table.All(h); err != nil || !reflect.DeepEqual(all, map[string]row{"0": rowOf(0), "2": rowOf(2)}) {
		t.Errorf("the table is %v (%v)", all, err)
	}
	if _, found, err := table.Get(h, "1"); found || err != nil {
		t.Errorf("Get of a deleted item: %t, %v", found, err)
	}
	if r, found, err := table.Get(h, "2"); !found || err != nil || !reflect.DeepEqual(r, rowOf(2)) {
		t.Errorf("Get returned %v, %t, %v", r, found, err)
	}
}

func TestCacheDecodesOnlyChangedItems(t *testing.T) {
	h := newLeader(t)
	var cache Cache[int]
	read := func() (items []Item[int]) {
		var err error
		h.Cluster().Read(func(v machines.View) { items, err = cache.Items(v, "test.") })
		if err != nil {
			t.Fatal(err)
		}
		return items
	}
	localnodetest.Must(t, h.Raft, settings.Set{Key: "test.a", Value: "1"})
	localnodetest.Must(t, h.Raft, settings.Set{Key: "test.b", Value: "2"})
	before := read()
	localnodetest.Must(t, h.Raft, settings.Set{Key: "test.a", Value: "3", Version: before[0].Stored.Version})
	if after := read(); *after[0].Value != 3 || after[1].Value != before[1].Value {
		t.Errorf("the items changed from %v to %v", before, after)
	}
}

func TestBatchIsAtomic(t *testing.T) {
	h, table := localnodetest.Lead(t, t.TempDir(), env.Real{}), Table[int]{Prefix: "test."}
	localnodetest.PopulateIn(t, h.Raft, clusterformat.KeyedRecords)
	localnodetest.Must(t, h.Raft, settings.Set{Key: "test.a", Value: "1"})
	batch := settings.Batch{Changes: []settings.Set{{Key: "test.b", Value: "2"}, {Key: "test.a"}}}
	if _, err := h.Apply(t.Context(), batch); !IsConflict(err) {
		t.Errorf("a batch with a wrong version returned %v", err)
	}
	h.Cluster().Read(func(v machines.View) {
		stored, _ := v.Settings.Get("test.a")
		batch.Changes[1].Version = stored.Version
	})
	localnodetest.Must(t, h.Raft, batch) // fails if the first attempt has created test.b
	if all, err := table.All(h); err != nil || !reflect.DeepEqual(all, map[string]int{"b": 2}) {
		t.Errorf("the table is %v (%v)", all, err)
	}
}
