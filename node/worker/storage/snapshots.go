package storage

import (
	"context"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// The work on snapshots waits for disks and for other nodes, so none of it runs in the worker's loop.
// Each replica that has snapshots gets a snapshotKeeper with its own goroutine.

// snapshotInterval is how often the free space is checked and the used space is reported.
const snapshotInterval = time.Second

// snapshotDeps is what the snapshots need from the worker.
type snapshotDeps struct {
	*process
	reps    *replicas
	gate    *NodeGate
	network *multihome.Network
	budget  *budget.Budget
	// addLocalRoutes adds the routes of other subjects to the socket for the control process.
	addLocalRoutes func(context.Context, *http.ServeMux)
}

// snapshotService takes, copies, scrubs and serves the snapshots of the local replicas. It also writes the data of
// imports and restores, which arrives on the same connections.
type snapshotService struct {
	snapshotDeps

	space *snap.Space
	net   snapshotNet
	// copying limits the number of snapshots that this node copies from others at the same time.
	copying chan struct{}
	// loading is the number of bytes that loads are writing now.
	loading atomic.Int64

	mu      sync.Mutex
	keepers map[string]*snapshotKeeper // by volume
	pins    fsmstorage.Pins
	pinsOf  *desired // the state from which pins was computed
	// pinsVersion increases whenever pins changes.
	pinsVersion uint64
}

// init prepares s for the volume directory dir.
func (ss *snapshotService) init(dir string) (err error) {
	ss.keepers, ss.copying = map[string]*snapshotKeeper{}, make(chan struct{}, maxSnapshotCopies)
	ss.net.incoming = peernet.NewHandoff()
	ss.space, err = newSnapshotSpace(dir)
	return err
}

// wakeKeeper makes the keeper of a volume check it, if there is one.
func (ss *snapshotService) wakeKeeper(uuid string) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if k := ss.keepers[uuid]; k != nil {
		k.wake()
	}
}

// pinsIn returns the pins of a state, which are computed once for all volumes.
func (ss *snapshotService) pinsIn(want *desired) fsmstorage.Pins {
	pins, _ := ss.versionedPins(want)
	return pins
}

// versionedPins is like pinsIn, and also returns a number that is the same only for equal pins.
func (ss *snapshotService) versionedPins(want *desired) (fsmstorage.Pins, uint64) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.pinsOf != want {
		pins := want.storage.Pins()
		if !maps.Equal(pins, ss.pins) {
			ss.pinsVersion++
		}
		ss.pins, ss.pinsOf = pins, want
	}
	return ss.pins, ss.pinsVersion
}

// tick makes every keeper check whether its inputs have changed without a notification. One timer for all of
// them wakes the process only once.
func (ss *snapshotService) tick() {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for _, k := range ss.keepers {
		select {
		case k.tick <- struct{}{}:
		default:
		}
	}
}

// volumeState is what the worker currently knows about a volume.
type volumeState struct {
	want    *desired           // nil before the first state
	rec     *fsmstorage.Volume // nil if the volume does not exist
	local   *localReplica      // nil if no replica is open
	changed <-chan struct{}    // closed when there is a newer state
}

// stateOf returns the state of a volume. Any goroutine may call it.
func (rs *replicas) stateOf(uuid string) volumeState {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	s := volumeState{want: rs.want, local: rs.list[uuid], changed: rs.advanced}
	if s.want != nil {
		s.rec = s.want.storage.Volumes[uuid]
	}
	return s
}

// awaitRecord returns the state of a volume once its record satisfies ok, or after a short time. A
// request from another process can be ahead of this worker's state.
func (ss *snapshotService) awaitRecord(uuid string, ok func(*fsmstorage.Volume) bool) volumeState {
	for timeout := time.After(3 * time.Second); ; {
		s := ss.reps.stateOf(uuid)
		if s.rec != nil && ok(s.rec) {
			return s
		}
		select {
		case <-s.changed:
		case <-timeout:
			return ss.reps.stateOf(uuid)
		case <-ss.stopping:
			return s
		}
	}
}

// superviseSnapshots starts the keepers, and wakes those whose records have changed.
func (ss *snapshotService) superviseSnapshots(ctx context.Context) {
	ss.wg.Go(func() { ss.serveSnapshots(ctx) })
	ss.wg.Go(func() {
		for ss.clock.Sleep(ctx, snapshotInterval) == nil {
			ss.space.Measure(ctx)
		}
	})
	ss.wg.Go(func() {
		for ss.clock.Sleep(ctx, snapshotInterval) == nil {
			ss.tick()
		}
	})
	for ctx.Err() == nil {
		began := ss.clock.Now()
		ss.reps.mu.Lock()
		want, changed, list := ss.reps.want, ss.reps.advanced, maps.Clone(ss.reps.list)
		ss.reps.mu.Unlock()
		for id, m := range list {
			if rec := want.storage.Volumes[id]; rec != nil && hasSnapshotWork(rec, m) {
				ss.ensureKeeper(ctx, m, rec)
			}
		}
		env.Throttle(ctx, ss.clock, began)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(snapshotInterval):
		}
	}
}

func hasSnapshotWork(rec *fsmstorage.Volume, m *localReplica) bool {
	return len(rec.Snapshots) > 0 || m.snapshots != nil && !m.snapshots.Empty()
}

func (ss *snapshotService) ensureKeeper(ctx context.Context, m *localReplica, rec *fsmstorage.Volume) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	k := ss.keepers[m.uuid]
	if k == nil {
		k = &snapshotKeeper{service: ss, m: m, kick: make(chan struct{}, 1), tick: make(chan struct{}, 1)}
		ss.keepers[m.uuid] = k
		ss.wg.Go(func() {
			k.run(ctx)
			ss.mu.Lock()
			defer ss.mu.Unlock()
			delete(ss.keepers, m.uuid)
		})
	}
	if k.wokenFor != rec {
		k.wokenFor = rec
		k.wake()
	}
}

// snapshotRanks returns the order in which a full disk evicts the snapshots of a volume.
func snapshotRanks(rec *fsmstorage.Volume, pins fsmstorage.Pins) map[uint64]snap.Rank {
	ranks := make(map[uint64]snap.Rank, len(rec.Snapshots))
	for i := range rec.Snapshots {
		switch s := &rec.Snapshots[i]; {
		case s.Protected():
			ranks[s.ID] = snap.Held
		case pins.Essential(rec, s.ID):
			ranks[s.ID] = snap.Pinned
		case pins.Has(rec, s.ID):
			ranks[s.ID] = snap.Valuable // the volume's writes matter more than a read-only view
		case rec.Rollback != nil && rec.Rollback.Undo == s.ID:
			ranks[s.ID] = snap.Valuable // it has the only copy of the newest data
		case s.Purpose.Automatic() || s.Removed:
			ranks[s.ID] = snap.Expendable
		case rec.Owner != "":
			ranks[s.ID] = snap.Valuable // a tenant cannot see that the disk is filling up
		}
	}
	return ranks
}

// evictFirst lowers the ranks of a tenant that exceeds its allowance below those of all other snapshots
// (SAFETY §9.27). It keeps their order, and the rank of the undo snapshot of an unfinished rollback.
func evictFirst(rec *fsmstorage.Volume, ranks map[uint64]snap.Rank) {
	for i := range rec.Snapshots {
		if id := rec.Snapshots[i].ID; ranks[id] < snap.Pinned && (rec.Rollback == nil || rec.Rollback.Undo != id) {
			ranks[id] -= snap.Pinned - snap.Expendable
		}
	}
}

// setWritePriority makes sure that only the writes of hosts evict snapshots (SAFETY §9.20). No host's
// write depends on a replica that is out of sync. The layer may be nil.
func setWritePriority(layer *snap.Device, node string, rec *fsmstorage.Volume) {
	switch {
	case layer == nil:
	case rec.Loading != nil || !rec.Config.InSync(node):
		layer.SetPriority(snap.Background)
	case rec.Rollback != nil:
		layer.SetPriority(snap.Sparing) // hosts wait for it, so it may use the margin
	default:
		layer.SetPriority(snap.Evicting)
	}
}
