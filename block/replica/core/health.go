package core

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Every in-sync replica may be impaired, because its node lost power or its disk is failing. As
// long as one replica may be healthy, the others wait for it. Once all of them have reported an
// impairment, the best one serves, so that two simultaneous faults need no operator.

// healthState lists the impairments of the local replica.
type healthState struct {
	// failure is the reason why the backing store or the metadata failed, or "". Unless the failure
	// is temporary, only a new process recovers from it.
	failure string
	// temporary is set if the backing store is only full or slow. The failure is then cleared once
	// the other replicas have continued without this one, or have had time to do so.
	temporary bool
	// failedAt is when failure was set.
	failedAt env.Boot
	// flushErr is the error of a failed flush. Data may be lost even if later flushes succeed.
	flushErr error
	// logErr is the error of a failed write to the activity log. No more extents can be added.
	logErr error
	// blank is set if the replica is unexpectedly empty, or was rolled back.
	blank bool
	// suspect is set if the replica may have lost acknowledged writes; see State.
	suspect bool
	// announced holds the status flags that were last sent to the peers.
	announced uint8
}

// condition ranks the condition of a replica. Lower is better.
type condition uint8

const (
	healthy              condition = iota // healthy, or only temporarily impaired
	failing                               // the store returns errors, but has every acknowledged write
	lostWrites                            // lost power or failed a flush, so unflushed writes may be missing
	lostWritesAndFailing                  // both lostWrites and failing
	empty                                 // contents unknown
)

// conditionOf returns the rank for the status flags that a replica reports.
func conditionOf(flags uint8) condition {
	switch {
	case flags&flagBlank != 0:
		return empty
	case flags&flagSuspect != 0 && flags&flagBroken != 0:
		return lostWritesAndFailing
	case flags&flagSuspect != 0:
		return lostWrites
	case flags&flagBroken != 0:
		return failing
	}
	return healthy
}

// statusFlags returns the status flags that describe the impairments of this replica. A store that
// is only full or slow is not flagged, because it recovers soon.
func (m *Member) statusFlags() uint8 {
	var f uint8
	if m.health.suspect || m.health.flushErr != nil {
		f |= flagSuspect
	}
	if m.health.blank {
		f |= flagBlank
	}
	if m.health.failure != "" && (!m.health.temporary || m.health.flushErr != nil) {
		f |= flagBroken
	}
	return f
}

// sendStatus sends this replica's status to a peer.
func (m *Member) sendStatus(p *peer) {
	m.send(p, Message{Type: MsgStatus, Epoch: m.installedConfig.Epoch, LSN: m.writes.commit, Lineage: m.lineage,
		Flags: m.statusFlags(),
		Seq:   m.ages.own, Len: int64(m.ages.known[p.node])})
}

// announceStatus sends the status to all peers when its flags have changed, because they may be
// waiting for this replica, or it for them. They respond with their current status.
func (m *Member) announceStatus() {
	f := m.statusFlags()
	if f == m.health.announced {
		return
	}
	m.health.announced = f
	for _, p := range m.peers {
		if p.up {
			p.statusCurrent = false
			m.sendStatus(p)
		}
	}
}

// isLastResort reports whether the primary must continue regardless of errors from its store,
// because no other replica is in sync or none has turned out to be better.
func (m *Member) isLastResort() bool {
	return m.isOnlyInSync() || m.term.failingAtStart &&
		!slices.ContainsFunc(m.peers, func(p *peer) bool { return p.mode == inSync })
}

// isBestImpaired reports whether this replica should serve although it is impaired, because no
// other in-sync replica is better.
func (m *Member) isBestImpaired() bool {
	mine := conditionOf(m.statusFlags())
	if mine == healthy || mine == empty || mine != lostWrites && mutation.Off(mutation.ReplicaGoesOn) {
		return false
	}
	return !slices.ContainsFunc(m.record.ISR, m.hasPriority)
}

// hasPriority reports whether the in-sync replica on node has or may have priority over this one. A
// replica whose current status is unknown has priority. Among replicas that lost power, the one
// with the highest commit has the most unflushed data (SAFETY §1.20).
func (m *Member) hasPriority(node string) bool {
	if node == m.opts.Node {
		return false
	}
	p := m.peer(node)
	if !p.hasStatus || !p.statusCurrent {
		return true
	}
	mine, its := conditionOf(m.statusFlags()), conditionOf(p.status.Flags)
	switch {
	case its == empty && p.status.Seq != 0 && m.isRolledBack(p, p.status.Seq):
		// A rolled-back replica reports itself blank after it has received this replica's status
		// (see detectOwnRollback). The age alone proves nothing, because the age of a healthy
		// replica may also have increased since its status.
		return false
	case its == empty && mine != failing:
		return true // it may have lost only its metadata
	case its != mine:
		return its < mine
	case mine != lostWrites:
		return m.opts.Node > node
	}
	at, of := LSN{m.installedConfig.Epoch, 0}, LSN{p.status.Epoch, 0}
	c := at.Compare(of)
	if c == 0 {
		c = m.writes.commit.Compare(p.status.LSN)
	}
	return c < 0 || c == 0 && m.opts.Node > node
}

// waitingForSuffix returns a message suffix that names the replicas for which this impaired replica
// waits.
func (m *Member) waitingForSuffix() string {
	if !m.record.InSync(m.opts.Node) {
		return ""
	}
	var out []string
	for _, n := range m.record.ISR {
		if m.hasPriority(n) {
			out = append(out, n)
		}
	}
	if len(out) == 0 {
		return ""
	}
	return "; waiting for " + strings.Join(out, " and ")
}
