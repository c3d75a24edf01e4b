package storage

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// The work on snapshots waits for disks and for other nodes, so none of it runs in the worker's loop.
// Each replica that has snapshots gets a snapshotKeeper with its own goroutine.

// snapshotInterval is how often the free space is checked and the used space is reported.
const snapshotInterval = time.Second

// snapshotState is the worker's state for snapshots.
type snapshotState struct {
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
func (s *snapshotState) init(dir string) (err error) {
	s.keepers, s.copying = map[string]*snapshotKeeper{}, make(chan struct{}, maxSnapshotCopies)
	s.net.incoming = peernet.NewHandoff()
	s.space, err = newSnapshotSpace(dir)
	return err
}

// wake makes the keeper of a volume check it, if there is one.
func (s *snapshotState) wake(uuid string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if k := s.keepers[uuid]; k != nil {
		k.wake()
	}
}

// pinsIn returns the pins of a state, which are computed once for all volumes.
func (s *snapshotState) pinsIn(want *desired) fsmstorage.Pins {
	pins, _ := s.versionedPins(want)
	return pins
}

// versionedPins is like pinsIn, and also returns a number that is the same only for equal pins.
func (s *snapshotState) versionedPins(want *desired) (fsmstorage.Pins, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pinsOf != want {
		pins := want.storage.Pins()
		if !maps.Equal(pins, s.pins) {
			s.pinsVersion++
		}
		s.pins, s.pinsOf = pins, want
	}
	return s.pins, s.pinsVersion
}

// tick makes every keeper check whether its inputs have changed without a notification. One timer for all of
// them wakes the process only once.
func (s *snapshotState) tick() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.keepers {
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
func (w *worker) stateOf(uuid string) volumeState {
	w.reps.mu.Lock()
	defer w.reps.mu.Unlock()
	s := volumeState{want: w.reps.want, local: w.reps.list[uuid], changed: w.reps.advanced}
	if s.want != nil {
		s.rec = s.want.storage.Volumes[uuid]
	}
	return s
}

// awaitRecord returns the state of a volume once its record satisfies ok, or after a short time. A
// request from another process can be ahead of this worker's state.
func (w *worker) awaitRecord(uuid string, ok func(*fsmstorage.Volume) bool) volumeState {
	for timeout := time.After(3 * time.Second); ; {
		s := w.stateOf(uuid)
		if s.rec != nil && ok(s.rec) {
			return s
		}
		select {
		case <-s.changed:
		case <-timeout:
			return w.stateOf(uuid)
		case <-w.stopping:
			return s
		}
	}
}

// superviseSnapshots starts the keepers, and wakes those whose records have changed.
func (w *worker) superviseSnapshots(ctx context.Context) {
	w.wg.Go(func() { w.serveSnapshots(ctx) })
	w.wg.Go(func() {
		for w.clock.Sleep(ctx, snapshotInterval) == nil {
			w.snapshots.space.Measure(ctx)
		}
	})
	w.wg.Go(func() {
		for w.clock.Sleep(ctx, snapshotInterval) == nil {
			w.snapshots.tick()
		}
	})
	for ctx.Err() == nil {
		began := w.clock.Now()
		w.reps.mu.Lock()
		want, changed, list := w.reps.want, w.reps.advanced, maps.Clone(w.reps.list)
		w.reps.mu.Unlock()
		for id, m := range list {
			if rec := want.storage.Volumes[id]; rec != nil && hasSnapshotWork(rec, m) {
				w.ensureKeeper(ctx, m, rec)
			}
		}
		env.Throttle(ctx, w.clock, began)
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

func (w *worker) ensureKeeper(ctx context.Context, m *localReplica, rec *fsmstorage.Volume) {
	s := &w.snapshots
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.keepers[m.uuid]
	if k == nil {
		k = &snapshotKeeper{w: w, m: m, kick: make(chan struct{}, 1), tick: make(chan struct{}, 1)}
		s.keepers[m.uuid] = k
		w.wg.Go(func() {
			k.run(ctx)
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.keepers, m.uuid)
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
