package core

import (
	"errors"
	"math"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A snapshot must have the same contents on every replica. The primary locks the whole volume against
// writes, so all earlier writes are on every in-sync replica. It then sends the cut on the streams
// that also carry the later writes, and each secondary holds those writes until it has cut too.
// Writes therefore wait for no round trip, and reads wait only for held writes that they overlap.

// FormatWithSnapshots is the first cluster format with the kind Snap and the flag Repair.
const FormatWithSnapshots = 3

// Repair is the flag for a Write or Unmap that replaces damage, which snapshots must not preserve.
// Its value equals block.Repair.
const Repair uint8 = 1 << 2

// Cut is the result of an Op of kind Snap.
type Cut struct {
	// Nodes lists the replicas that have cut the snapshot at the right point. Any other replica must
	// discard it.
	Nodes []string
	// Size is the size of the volume at that point.
	Size int64
}

// ErrSnapAbandoned is the result of an Op of kind Snap that AbandonSnap has ended.
var ErrSnapAbandoned = errors.New("the writes in progress did not complete in time")

// lockForSnap queues t for a lock that excludes all writes.
func (m *Member) lockForSnap(t *task) {
	t.off, t.end = 0, math.MaxInt64
	if mutation.Off(mutation.SnapshotIsOrdered) {
		t.end = 0
	}
	m.lock(t)
}

// startSnap starts an Op of kind Snap. Its offset is the ID of the snapshot.
func (m *Member) startSnap(t *task) {
	if m.term.snap != nil {
		m.answer(t, errors.New("another snapshot is being taken"))
		return
	}
	id := t.off
	m.term.snap, t.run = t, func(m *Member, t *task) { m.cutOnAll(t, id) }
	m.lockForSnap(t)
}

// AbandonSnap fails the Op of kind Snap if it is still waiting for earlier writes, so that the
// writes behind it continue.
func (m *Member) AbandonSnap() {
	if m.term == nil || m.term.snap == nil || m.term.snap.locked {
		return
	}
	t := m.term.snap
	m.term.snap, t.canceled = nil, true
	m.unlock(t)
	m.answer(t, ErrSnapAbandoned)
	m.runPending()
}

// cutOnAll cuts a snapshot on every in-sync replica. A replica that fails to cut stays in sync.
func (m *Member) cutOnAll(t *task, id int64) {
	t.locked, t.cut = true, &Cut{Size: m.record.Size}
	left := 1
	done := func(node string, ok bool) {
		if ok {
			t.cut.Nodes = append(t.cut.Nodes, node)
		}
		if left--; left == 0 && !t.canceled {
			m.confirmSnap(t)
		}
	}
	for _, p := range m.peers {
		// A replica that is being resynced gets every write, but its older data is incomplete.
		if p.mode == inSync || p.mode >= following && mutation.Off(mutation.SnapshotOnlyInSync) {
			left++
			m.sendRequest(p, Message{Type: MsgAsk, Kind: Snap, Off: id}, func(a *Message) {
				done(p.node, a != nil && a.Err == "")
			})
		}
	}
	m.runAction(Action{Kind: Snap, Off: id}, func(r Result) {
		if !t.canceled {
			m.unlock(t)
			done(m.opts.Node, r.Err == nil)
		}
	})
}

// confirmSnap completes the Op like a flush. That shows that no newer primary had acknowledged
// writes before the cut.
func (m *Member) confirmSnap(t *task) {
	m.term.snap = nil
	slices.Sort(t.cut.Nodes)
	m.flush(t)
}

// handleSnap cuts a snapshot on a secondary, after the earlier writes and before the later ones.
func (m *Member) handleSnap(id int64, tell func(Result)) {
	t := m.newTask()
	t.run = func(m *Member, t *task) {
		m.runAction(Action{Kind: Snap, Off: id}, func(r Result) {
			if !t.canceled {
				m.unlock(t)
				tell(r)
			}
		})
	}
	m.lockForSnap(t)
}

// discardSnapshots is called when the local data turns out to be unknown. Snapshots read their
// unchanged blocks from that data, so they are unknown too.
func (m *Member) discardSnapshots() {
	if m.opts.Snapshots && !mutation.Off(mutation.SnapshotNeedsOwnData) {
		m.runAction(Action{Kind: DiscardSnaps}, nil)
	}
}

// repairFlag returns the flag for a write that replaces damage with the data of an in-sync replica.
// Until the primary serves, and after a refused write, that data may include a write that the local
// replica has never applied. Snapshots must not show such a write.
func (m *Member) repairFlag(t *task) uint8 {
	if m.format < FormatWithSnapshots || m.term == nil || m.term.phase < serving || t.unequal ||
		mutation.Off(mutation.SnapshotSkipsDamage) {
		return 0
	}
	return Repair
}
