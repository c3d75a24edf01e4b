package snapshots

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure/erasuretest"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// world has a volume on two nodes with a quota of 1000 bytes, and four snapshots of 100 bytes each.
// The snapshots 2 and 3 belong to a schedule.
type world struct {
	status.View
	v      *storage.Volume
	report *ipc.SnapshotReport // of both nodes
}

func newWorld() *world {
	nodes := []string{"n1", "n2"}
	w := &world{report: &ipc.SnapshotReport{Used: 400}, v: &storage.Volume{Name: "db", State: storage.Ready, SnapshotQuota: 1000,
		Config: replica.Config{UUID: "u", Size: 1 << 20, Primary: "n1", ISR: nodes}}}
	for i, purpose := range []storage.SnapshotPurpose{storage.ForUser, storage.ForSchedule, storage.ForSchedule, storage.ForUser} {
		id := uint64(i + 1)
		w.v.Snapshots = append(w.v.Snapshots, storage.Snapshot{ID: id, Name: "s" + status.SnapshotID(id), Size: 1 << 20,
			State: storage.SnapshotReady, Purpose: purpose, Nodes: nodes})
		w.report.List = append(w.report.List, ipc.SnapshotCopy{ID: id, Used: 100})
	}
	w.use()
	w.Now = time.Unix(1<<30, 0)
	w.Storage = &storage.State{Volumes: map[string]*storage.Volume{"u": w.v}}
	w.Members, w.Leases = &members.State{Members: map[string]*members.Record{}}, map[string]lease.Seen{}
	for _, n := range nodes {
		w.Members.Members[n] = &members.Record{Name: n, Status: members.Member, Roles: members.Roles{Storage: true}}
		w.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{Space: 5000, Clock: w.Now.Unix(),
			Volumes: []ipc.VolumeReport{{UUID: "u", State: "serving", Snapshots: w.report}}}}
	}
	return w
}

// nextEviction returns the command that the quota commits next, or the zero value.
func (w *world) nextEviction() (c storage.SnapshotRemove) {
	if all := erasuretest.Commands(nil, evictions(&w.NodeInput, w.v, w.Storage.Pins())); len(all) > 0 {
		c, _ = all[0].(storage.SnapshotRemove)
	}
	return c
}

func (w *world) use(sizes ...int64) {
	for i, n := range sizes {
		w.report.Used += n - w.report.List[i].Used
		w.report.List[i].Used = n
	}
	w.report.Layout = privateLayout(w.report.List)
}

// privateLayout returns a layout in which no snapshot needs the blocks of another.
func privateLayout(list []ipc.SnapshotCopy) (l snap.Layout) {
	for i, c := range list {
		l.IDs, l.Shares = append(l.IDs, c.ID), append(l.Shares, snap.Share{First: i, Last: i, Bytes: c.Used})
	}
	return l
}

// inherit makes the snapshots from the index first on need the blocks of the snapshot at index i.
func (w *world) inherit(first, i int) { w.report.Layout.Shares[i].First = first }

func newUpkeep(backingUp map[string]bool) *upkeep {
	return &upkeep{backingUp: func() (map[string]bool, error) { return backingUp, nil }}
}

func (w *world) pin(id uint64) {
	w.Storage.Volumes["c"] = &storage.Volume{Name: "clone", Origin: &storage.Origin{Volume: "u", Snapshot: id}}
}

// rolledBack makes the last snapshot the oversized undo snapshot of a finished rollback.
func (w *world) rolledBack(ago time.Duration) {
	w.v.Snapshots[3].Purpose, w.v.Snapshots[3].Created = storage.ForRollback, w.Now.Add(-ago)
	w.use(100, 100, 100, 5000)
}

func TestEviction(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*world)
		want   uint64
	}{
		"oldest automatic first":   {func(*world) {}, 2},
		"exactly at the quota":     {func(w *world) { w.use(250, 250, 250, 250) }, 0},
		"no quota":                 {func(w *world) { w.v.SnapshotQuota = storage.NoSnapshotQuota }, 0},
		"no quota by default":      {func(w *world) { w.v.SnapshotQuota = 0; w.use(1 << 40) }, 0},
		"held":                     {func(w *world) { w.v.Snapshots[1].Held = true }, 3},
		"running export":           {func(w *world) { w.v.Snapshots[1].Purpose = storage.ForCopy }, 3},
		"the oldest would inherit": {func(w *world) { w.use(500, 300, 300, 0); w.inherit(0, 1); w.inherit(0, 2) }, 1},
		"only both free space":     {func(w *world) { w.use(500, 0, 600, 0); w.inherit(1, 2) }, 2},
		"a few blocks":             {func(w *world) { w.use(990, 10, 10, 0) }, 1},
		"a held one would inherit": {func(w *world) { w.v.Snapshots[0].Held = true; w.inherit(0, 1) }, 0},
		"no layout":                {func(w *world) { w.report.Layout = snap.Layout{} }, 0},
		"too large alone":          {func(w *world) { w.use(1001, 0, 0, 0) }, 1},
		"pinned":                   {func(w *world) { w.pin(2) }, 3},
		"only pinned is too much":  {func(w *world) { w.pin(1); w.use(9000, 10) }, 0},
		"still reclaiming":         {func(w *world) { w.report.Reclaiming = true }, 0},
		"report before eviction":   {func(w *world) { w.v.Snapshots[1].State = storage.SnapshotLost }, 0},
		"report before removal":    {func(w *world) { w.v.Snapshots = w.v.Snapshots[1:] }, 0},
		"large undo snapshot":      {func(w *world) { w.rolledBack(time.Hour) }, 0},
		"two undo snapshots": {func(w *world) {
			w.rolledBack(time.Hour)
			w.v.Snapshots[2].Purpose, w.v.Snapshots[2].Created = storage.ForRollback, w.Now
			w.use(100, 100, 5000, 0)
		}, 0},
		"old undo snapshot": {func(w *world) { w.rolledBack(undoGrace) }, 4},
		"rollback":          {func(w *world) { w.v.Rollback = &storage.Rollback{To: 1, Undo: 4} }, 0},
	} {
		w := newWorld()
		w.use(400, 400, 400, 400)
		c.change(w)
		if got := w.nextEviction(); got.ID != c.want {
			t.Errorf("%s: snapshot %d is evicted, want %d", name, got.ID, c.want)
		}
	}
}

func TestBackupSuspendsTheQuota(t *testing.T) {
	w := newWorld()
	w.use(2000)
	for volume, want := range map[string]int{"u": 0, "other": 1} {
		if got := erasuretest.Commands(newUpkeep(map[string]bool{volume: true}).plan(w.SnapshotInput(), 0)); len(got) != want {
			t.Errorf("during a backup of %s: planned %+v", volume, got)
		}
	}
}

func TestUnfinishedSnapshotsExpire(t *testing.T) {
	w, u, now := newWorld(), newUpkeep(nil), env.Boot(time.Hour)
	expect := func(after time.Duration, want ...fsm.Command) {
		t.Helper()
		now = now.Add(after)
		if got := erasuretest.Commands(u.plan(w.SnapshotInput(), now)); !reflect.DeepEqual(got, want) {
			t.Fatalf("planned %+v, want %+v", got, want)
		}
	}
	w.v.Snapshots[3].State = storage.SnapshotCreating
	expect(0)
	expect(creationLimit)
	expect(time.Second, cancellation(w.v, 4))
	w.v.Snapshots[3].State = storage.SnapshotFailed
	expect(time.Second)
	expect(2*failureTime, storage.SnapshotRemove{UUID: "u", ID: 4})
}

func TestUselessSyncSnapshotsBecomeRare(t *testing.T) {
	w, u, taken := newWorld(), newUpkeep(nil), 0
	w.v.Snapshots[3].Nodes = []string{"n1"}
	for now := env.Boot(0); now < env.Boot(time.Hour); now = now.Add(time.Second) {
		taken += len(erasuretest.Commands(u.plan(w.SnapshotInput(), now)))
	}
	if taken < 12 || taken > 20 {
		t.Fatalf("%d sync snapshots in an hour", taken)
	}
}

func TestProblems(t *testing.T) {
	if got := problems(newWorld().View); got != nil {
		t.Fatalf("healthy snapshots have problems: %+v", got)
	}
	onlyOn := func(w *world, node string) { w.v.Snapshots[0].Nodes = []string{node} }
	for i, c := range []struct {
		change   func(*world)
		code     api.ProblemCode
		severity api.Health
	}{
		{func(w *world) { w.use(500) }, api.ProblemSnapshotQuota, api.HealthDegraded},
		{func(w *world) { w.v.Snapshots[0].State = storage.SnapshotLost }, api.ProblemSnapshotLost, api.HealthDegraded},
		{func(w *world) { w.report.List[2].Damaged = true }, api.ProblemSnapshotDamaged, api.HealthDegraded},
		{func(w *world) { onlyOn(w, "n1") }, api.ProblemSnapshotCopiesMissing, api.HealthOK},
		{func(w *world) { onlyOn(w, "n1"); w.report.Copy.Error = "full" }, api.ProblemSnapshotCopiesMissing, api.HealthDegraded},
		{func(w *world) { onlyOn(w, "n3") }, api.ProblemSnapshotCopiesMissing, api.HealthDegraded},
	} {
		w := newWorld()
		c.change(w)
		if got := problems(w.View); len(got) != 1 || got[0].Code != c.code || got[0].Severity != c.severity {
			t.Errorf("case %d: got %+v, want %s (%s)", i, got, c.code, c.severity)
		}
	}
}

func TestStatusOfRollback(t *testing.T) {
	for name, change := range map[string]func(*world){
		"running": func(*world) {},
		"paused":  func(w *world) { w.v.Rollback.Paused = true },
		"failing": func(w *world) { w.report.Rollback.Error = "no space" },
		"lost":    func(w *world) { w.v.Snapshots[0].State = storage.SnapshotLost },
	} {
		w := newWorld()
		w.v.Rollback, w.report.Rollback = &storage.Rollback{To: 1, Undo: 4}, ipc.SnapshotProgress{ID: 1, Done: 3, Size: 9}
		change(w)
		code, state := api.ProblemVolumeRollbackStuck, api.TaskWaiting
		if name == "running" {
			code, state = api.ProblemVolumeRollingBack, api.TaskRunning
		}
		s := status.Of(w.View)
		got := slices.DeleteFunc(s.Problems, func(p api.Problem) bool { return p.Kind != "volume" })
		if len(got) != 1 || got[0].Code != code || s.Volumes[0].Health != api.HealthFaulted {
			t.Errorf("%s: the volume is %s with the problems %+v", name, s.Volumes[0].Health, got)
		}
		if got := tasks(w.View); len(got) != 1 || got[0].State != state || got[0].Done != 3 {
			t.Errorf("%s: tasks %+v", name, got)
		}
	}
}

func TestRollbackObstacles(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*world)
		uses   storage.Uses
		want   []api.Reason
	}{
		"none":         {change: func(w *world) { w.use(9000) }}, // an older snapshot does not count
		"service":      {func(*world) {}, storage.Uses{{Kind: storage.UsedByService}}, []api.Reason{api.ReasonAttached}},
		"host":         {func(*world) {}, storage.Uses{{Kind: storage.UsedByHost}}, []api.Reason{api.ReasonAttached}},
		"space":        {func(w *world) { w.use(0, 3000, 3000) }, nil, []api.Reason{api.ReasonNoSpace, api.ReasonNoSpace}},
		"node is down": {func(w *world) { w.v.Snapshots[1].Nodes = []string{"n3"} }, nil, []api.Reason{api.ReasonNoNodes}},
	} {
		w := newWorld()
		c.change(w)
		var got []api.Reason
		for _, o := range planRollback(&w.NodeInput, api.Principal{}, w.v, w.v.Snapshot(2), users{recorded: c.uses}).Obstacles {
			got = append(got, o.Reason)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: obstacles %v, want %v", name, got, c.want)
		}
	}
}

func TestRemovingAnUndoSnapshotEvictsNoOther(t *testing.T) {
	w := newWorld()
	w.rolledBack(time.Hour)
	if checkRemoval(&w.NodeInput, w.v, &w.v.Snapshots[3]) == nil {
		t.Error("the older snapshots would exceed the quota")
	}
	if err := checkRemoval(&w.NodeInput, w.v, &w.v.Snapshots[0]); err != nil {
		t.Error(err)
	}
	w.v.SnapshotQuota = 6000
	if err := checkRemoval(&w.NodeInput, w.v, &w.v.Snapshots[3]); err != nil {
		t.Error(err)
	}
}

func TestRollbackOfAnIncompleteGroup(t *testing.T) {
	w := newWorld()
	s := &w.v.Snapshots[0]
	s.Group = []string{"u", "log"}
	other := w.v.Clone()
	w.Storage.Volumes["log"] = &other
	obstacles := func() int {
		return len(planRollback(&w.NodeInput, api.Principal{Role: api.RoleAdmin}, w.v, s, users{}).Obstacles)
	}
	before := obstacles()
	other.Snapshots[0].State = storage.SnapshotLost
	if obstacles() != before+1 {
		t.Error("the loss of the other volume's snapshot is no obstacle")
	}
}
