package storage

import (
	"context"
	"errors"
	"fmt"
	"sync"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// cutPath is the route of a cutRequest between storage workers.
const cutPath = "/cut"

// cutStep is a step of taking a snapshot.
type cutStep string

const (
	stepPrepare cutStep = "prepare" // each in-sync replica creates the files
	stepHold    cutStep = "hold"    // the primary holds writes, for at most replica.MaxHold
	stepCut     cutStep = "cut"     // the primary lets writes continue, and lists the replicas that have cut
	stepCommit  cutStep = "commit"  // each of those makes the snapshot durable
)

// cutRequest requests one step for one volume.
type cutRequest struct {
	Step   cutStep `json:"step"`
	Volume string  `json:"volume"`
	ID     uint64  `json:"id"`
	// Attempt distinguishes the attempts to take one snapshot, which cut at different points.
	Attempt string `json:"attempt"`
	Size    int64  `json:"size,omitempty"` // for stepCommit
}

// cutState is the part that a replica has in taking a snapshot.
type cutState struct {
	mu       sync.Mutex // held during a step
	prepared string     // the attempt that has prepared the pending snapshot
	hold     *heldCut   // the latest hold
}

// heldCut is a call of replica.Volume.Snapshot that waits for stepCut.
type heldCut struct {
	attempt string
	release func(abort error)
	done    chan struct{} // closed when result and err are set
	result  fsmstorage.SnapshotCut
	err     error
}

var errOtherAttempt = errors.New("another attempt to take the snapshot has started")

// handleCutRequest runs a step on the local replica.
func (ss *snapshotService) handleCutRequest(ctx context.Context, q cutRequest) (none fsmstorage.SnapshotCut, err error) {
	s := ss.awaitRecord(q.Volume, func(v *fsmstorage.Volume) bool { return v.LastSnapshot >= q.ID })
	switch {
	case s.rec == nil || s.local == nil:
		return none, errors.New("the replica is not open")
	case s.local.snapshots == nil:
		return none, errors.New("a read-only backing store has no snapshots")
	case s.rec.CreatingSnapshot() == nil || s.rec.CreatingSnapshot().ID != q.ID:
		return none, errors.New("the snapshot is no longer requested")
	}
	c := &s.local.cut
	c.mu.Lock()
	defer c.mu.Unlock()
	switch q.Step {
	case stepPrepare:
		return none, s.local.prepareSnapshot(q)
	case stepHold:
		return none, ss.holdWrites(ctx, s, q)
	case stepCut:
		if c.hold == nil || c.hold.attempt != q.Attempt {
			return none, errOtherAttempt
		}
		return c.hold.finish(ctx, nil)
	case stepCommit:
		if c.prepared != q.Attempt {
			return none, errOtherAttempt
		}
		return none, s.local.commitSnapshot(ctx, *s.rec.CreatingSnapshot(), q.Size)
	}
	return none, fmt.Errorf("unknown step %q", q.Step)
}

func (m *localReplica) prepareSnapshot(q cutRequest) error {
	m.cut.prepared = ""
	if m.cut.hold != nil {
		m.cut.hold.release(errOtherAttempt)
	}
	err := m.snapshots.Prepare(q.ID)
	if err == nil {
		m.cut.prepared = q.Attempt
	}
	return err
}

// commitSnapshot makes a snapshot that was cut durable. It also gives it a provisional label, because
// the snapshot is acknowledged before the keeper writes the final one.
func (m *localReplica) commitSnapshot(ctx context.Context, creating fsmstorage.Snapshot, size int64) error {
	if err := m.snapshots.Commit(ctx, creating.ID, size); err != nil {
		return err
	}
	creating.Size = size
	return m.snapshots.SetLabel(creating.ID, snapshotLabel(creating))
}

// holdWrites returns when no write to the volume is in flight.
func (ss *snapshotService) holdWrites(ctx context.Context, s volumeState, q cutRequest) error {
	m := s.local
	if r := s.rec.Rollback; r != nil { // the undo snapshot must have the last write of every host
		if _, err := ss.openWithheld(ctx, m, r.Undo); err != nil {
			return err
		}
	}
	if m.cut.hold != nil {
		_, _ = m.cut.hold.finish(ctx, errOtherAttempt) // its result belongs to that attempt
	}
	held, released := make(chan struct{}), make(chan error, 1)
	var once sync.Once
	h := &heldCut{attempt: q.Attempt, done: make(chan struct{}), release: func(abort error) {
		once.Do(func() { released <- abort })
	}}
	m.cut.hold = h
	ss.wg.Go(func() {
		defer close(h.done)
		cut, hold, err := m.rep.Snapshot(context.WithoutCancel(ctx), q.ID, func(limit context.Context) error {
			close(held)
			select {
			case abort := <-released:
				return abort
			case <-limit.Done():
				return context.Cause(limit)
			}
		})
		h.result, h.err = fsmstorage.SnapshotCut{Nodes: cut.Nodes, Size: cut.Size, Hold: hold}, err
	})
	select {
	case <-held:
		return nil
	case <-h.done:
		return h.err
	}
}

// finish ends the hold and returns its result. The snapshot is not cut if abort is set.
func (h *heldCut) finish(ctx context.Context, abort error) (fsmstorage.SnapshotCut, error) {
	h.release(abort)
	select {
	case <-h.done:
		return h.result, h.err
	case <-ctx.Done():
		return fsmstorage.SnapshotCut{}, ctx.Err()
	}
}
