package snapshots

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// reportOn gives a node its own report, with the sizes of the first snapshots.
func (w *world) reportOn(node string, sizes ...int64) {
	r := &ipc.SnapshotReport{}
	for i, n := range sizes {
		r.Used, r.List = r.Used+n, append(r.List, ipc.SnapshotCopy{ID: uint64(i + 1), Used: n})
	}
	r.Layout = privateLayout(r.List)
	w.Leases[node].Volumes[0].Snapshots = r
}

// The resync of n2 has put the blocks of the rollback into snapshot 3, which was its newest.
func TestEvictionAfterAReplicaMissedARollback(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*world)
		want   uint64
	}{
		"before it copies the undo snapshot": {func(*world) {}, 0},
		"after it has copied it":             {func(w *world) { w.reportOn("n2", 100, 100, 5100, 5000) }, 0},
		"the other replica has no report":    {func(w *world) { w.reportOn("n2", 100, 100, 5100, 5000); w.reportOn("n1") }, 0},
		"both exceed the quota":              {func(w *world) { w.reportOn("n2", 400, 400, 5400, 5000); w.use(400, 400, 400) }, 2},
		"after a week":                       {func(w *world) { w.rolledBack(undoGrace); w.use(0, 0, 0, 0) }, 0},
		"one clock is a week ahead": {func(w *world) {
			w.reportOn("n2", 100, 100, 100, 5000)
			w.Now = w.Now.Add(undoGrace)
			l := w.Leases["n1"]
			l.Clock = w.Now.Unix()
			w.Leases["n1"] = l
		}, 0},
	} {
		w := newWorld()
		w.rolledBack(time.Hour)
		w.reportOn("n2", 100, 100, 5100)
		c.change(w)
		if got := w.nextEviction(); got.ID != c.want {
			t.Errorf("%s: snapshot %d is evicted, want %d", name, got.ID, c.want)
		}
	}
}

func TestRemovingAnUndoSnapshotOfUnknownSize(t *testing.T) {
	w := newWorld()
	w.rolledBack(time.Hour)
	clear(w.Leases)
	if checkRemoval(&w.NodeInput, w.v, &w.v.Snapshots[3]) == nil {
		t.Error("the older snapshots would be evicted when the nodes return")
	}
	w.v.SnapshotQuota = api.NoSnapshotQuota
	if err := checkRemoval(&w.NodeInput, w.v, &w.v.Snapshots[3]); err != nil {
		t.Error(err)
	}
}

// Status advises removing the record of a lost snapshot, and schedules remove it too.
func TestRollbackWarnsOfARemovedPartOfItsGroup(t *testing.T) {
	w := newWorld()
	s := &w.v.Snapshots[0]
	s.Group = []string{"u", "log"}
	other := w.v.Clone()
	other.Name, w.Storage.Volumes["log"] = "log", &other
	for _, want := range []bool{false, true} {
		got := planRollback(&w.NodeInput, api.Principal{Role: api.RoleAdmin}, w.v, s, users{}).Warnings
		if slices.ContainsFunc(got, func(x string) bool { return strings.Contains(x, "log no longer has") }) != want {
			t.Errorf("removed: %v, warnings: %q", want, got)
		}
		other.Snapshots = other.Snapshots[1:]
	}
}
