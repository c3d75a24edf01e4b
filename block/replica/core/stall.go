package core

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// This file decides when a replica's disk counts as stalled. The age of an operation proves nothing
// by itself, because a healthy hard disk needs seconds for a deep queue. A replica is stalled if it
// completes nothing, if one operation takes far longer than its others, or if it is so much slower than
// the other replicas that its queue would outlast the hosts' timeouts. All limits grow with the
// latency of the other replicas, because removing one of several equally slow disks gains nothing.

// Stalled is the prefix of State.Why for a replica whose backing store hangs. Status reports match
// it, and older releases send the same text, so it must not change.
const Stalled = "its store has not answered"

const (
	// hungFactor is the multiple of a replica's mean latency that one operation may take in addition to
	// the timeout.
	hungFactor = 8
	// maxSharedStall limits for how long an incomplete operation of one replica excuses another replica.
	// Two hung operations would otherwise excuse each other indefinitely.
	maxSharedStall = 10 * time.Second
	// maxOwnQueue limits the time that a disk may add to its timeouts if it is much slower than the others.
	// Hosts abort a command after 30 seconds.
	maxOwnQueue = 10 * time.Second
	// hardDiskService is the longest time per operation that is normal for a hard disk.
	hardDiskService = 25 * time.Millisecond
)

// progress summarizes the operations that a replica has completed, including their time in queues.
type progress struct {
	last   env.Boot      // last is the time of the latest completion
	mean   time.Duration // mean is the moving average of the latency
	peak   time.Duration // peak is the highest recent latency, as of peakAt
	peakAt env.Boot
	// service is the moving average of the time per operation, which leaves out the time in queues.
	service time.Duration
}

// complete records the completion of an operation that was submitted at began.
func (g *progress) complete(began, now env.Boot) {
	previous := g.last
	g.last = now
	if began > now {
		return // a background operation with extra time; see job.at
	}
	took := now.Sub(began)
	g.mean += (took - g.mean) / 8
	g.service += (now.Sub(max(began, previous)) - g.service) / 32
	if took >= g.recent(now) {
		g.peak, g.peakAt = took, now
	}
}

// recent returns the peak latency, reduced by a quarter of its age.
func (g *progress) recent(now env.Boot) time.Duration {
	return max(0, g.peak-max(0, now.Sub(g.peakAt))/4)
}

// latency returns how slow a replica is now, given the start of its oldest incomplete operation.
func (g *progress) latency(oldest, now env.Boot) time.Duration {
	return max(g.recent(now), min(now.Sub(min(oldest, now)), maxSharedStall))
}

// overdue reports whether an operation that was submitted at began has exceeded limit (SAFETY §1.57
// and §1.58). slow is the result of slowService for the replica.
func (g *progress) overdue(began, now env.Boot, limit, slow time.Duration) bool {
	switch age := now.Sub(min(began, now)); {
	case age <= limit:
		return false
	case now.Sub(g.last) > limit, mutation.Off(mutation.ReplicaTimesProgress):
		return true
	case age > limit+maxOwnQueue && g.service > max(slow, hardDiskService):
		return !mutation.Off(mutation.ReplicaEndsHungWrite)
	default:
		return age > limit+hungFactor*g.mean && !mutation.Off(mutation.ReplicaEndsHungWrite)
	}
}

// allowance returns the time that is added to the timeouts of the replica except, which is nil for the
// local one. It is twice the latency of the fastest other in-sync replica, or of the reads on the
// replica's own disk.
func (m *Member) allowance(except *peer) time.Duration {
	fastest, found := time.Duration(0), except != nil
	if found {
		fastest = m.actions.progress.latency(m.oldestAction(), m.now)
	}
	for _, p := range m.peers {
		if p == except || p.mode != inSync {
			continue
		}
		if d := p.progress.latency(min(m.oldestWrite(p), m.oldestRequest(p)), m.now); !found || d < fastest {
			fastest, found = d, true
		}
	}
	if mutation.Off(mutation.ReplicaTimesProgress) {
		return 0
	}
	return max(2*fastest, min(2*m.readLoad(except).Latency, maxOwnQueue))
}

// slowService returns the time per operation above which the replica except, which is nil for the local
// one, is much slower than each of the other in-sync replicas.
func (m *Member) slowService(except *peer) time.Duration {
	var slowest time.Duration
	if except != nil {
		slowest = m.actions.progress.service
	}
	for _, p := range m.peers {
		if p != except && p.mode == inSync {
			slowest = max(slowest, p.progress.service)
		}
	}
	return slowFactor * slowest
}

// oldestAction returns when the oldest Action in progress began, or never.
func (m *Member) oldestAction() env.Boot {
	oldest := never
	for i := range m.actions.jobs {
		if j := &m.actions.jobs[i]; j.used {
			oldest = min(oldest, j.at)
		}
	}
	return oldest
}

// oldestWrite returns when the oldest write without a response from p was sent, or never.
func (m *Member) oldestWrite(p *peer) env.Boot {
	plain, predicted := m.oldestWrites(p)
	return min(plain, predicted)
}

// oldestWrites is like oldestWrite, but gives a write that includes the host's next flush separately,
// because it has the timeout of a flush.
func (m *Member) oldestWrites(p *peer) (plain, predicted env.Boot) {
	predicted = never
	for _, t := range m.term.window[m.term.head:] {
		switch {
		case t.sent&^(t.acks|t.refusedBy)&p.bit == 0:
		case t.predicted:
			predicted = min(predicted, t.at)
		default:
			return t.at, predicted
		}
	}
	return never, predicted
}

// oldestRequest returns when the oldest request without a response from p was sent, or never.
func (m *Member) oldestRequest(p *peer) env.Boot {
	for _, q := range m.term.requests {
		if q.p == p {
			return q.at
		}
	}
	return never
}

// watchPeer drops p if it does not respond or its disk is stalled.
func (m *Member) watchPeer(p *peer) {
	if p.mode == away {
		return
	}
	g, extra, slow := &p.progress, m.allowance(p), m.slowService(p)
	if p.mode == installing || p.mode == following && m.now >= p.resync.pacedUntil {
		// Hosts do not wait for this replica, so only the age of its writes limits its backlog.
		g = &progress{}
	}
	write, predicted := m.oldestWrites(p)
	why := ""
	switch {
	case p.mode == installing && g.overdue(p.since, m.now, m.opts.Timeout+extra, slow):
		why = "the replica did not accept the new epoch in time"
	case p.mode >= following && m.now.Sub(max(p.since, env.Boot(p.granted))) > m.silenceLimit(p.ttl):
		why = "the replica is not responding"
	case g.overdue(write, m.now, m.opts.Timeout+extra, slow):
		why = "the replica did not acknowledge a write in time, so its disk may be slow or hung"
	case g.overdue(min(m.oldestRequest(p), predicted), m.now, m.opts.FlushTimeout+extra, slow):
		why = "the replica did not respond to a request in time, so its disk may be slow or hung"
	default:
		return
	}
	m.dropPeer(p, why, time.Second)
}

// watchStore gives the volume up to another replica when the local store or the metadata file
// hangs. A dead disk reports an error only after minutes, if ever, and all I/O would wait until
// then. The hung I/O must complete before this replica promises another epoch (SAFETY §1.9). The
// check also applies during promotion, as soon as other replicas follow this one and wait for it.
func (m *Member) watchStore() {
	if m.term == nil || m.term.phase < connecting || m.health.failure != "" {
		return
	}
	others := false
	for _, p := range m.peers {
		others = others || p.mode == inSync
	}
	if others && m.actions.progress.overdue(m.oldestAction(), m.now, m.opts.FlushTimeout+m.allowance(nil), m.slowService(nil)) {
		m.failTemporarily(fmt.Sprintf("%s for %v", Stalled, m.opts.FlushTimeout))
	}
}

// hasLateAction reports whether an Action has been in progress for longer than a flush may take.
func (m *Member) hasLateAction() bool {
	return m.oldestAction() < m.now.Add(-m.opts.FlushTimeout)
}
