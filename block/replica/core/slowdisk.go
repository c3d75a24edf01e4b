package core

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// This file finds a disk that works, but is much slower than those of the other replicas. All
// in-sync replicas perform the same writes and flushes, and report how long their backing stores took
// for them, so the network plays no part in the comparison. The primary removes a slow secondary from
// the in-sync set if two others remain. That replica keeps receiving writes and flushes, for which no
// host waits, and rejoins when they are fast again. A slow primary only reports itself, because the
// leader knows to which node the hosts can follow.

// FormatWithLatencies is the first cluster format in which replicas report the latency of their disks,
// and agree on the duration of a lease.
const FormatWithLatencies = 4

const (
	// diskRound is the time over which latencies are averaged for one comparison.
	diskRound = 2 * time.Second
	// A disk is slow in a round if it needs at least slowFloor, and slowFactor times as long as the others.
	slowFloor  = 100 * time.Millisecond
	slowFactor = 5
	// slowRounds is the number of slow rounds after which a disk is reported.
	slowRounds = 5
	// A slow disk has recovered after fastRounds consecutive fast rounds. The number doubles, up to
	// maxRelapses times, whenever the disk is slow again within relapseTime.
	fastRounds  = 3
	maxRelapses = 5
	relapseTime = 10 * time.Minute
	// forgetAfter is how long a result lasts without any operation of its kind.
	forgetAfter = 30 * time.Second
)

// SlowDisk describes a replica whose disk is much slower than those of the other replicas.
type SlowDisk struct {
	Node string `json:"node"`
	// Flushes is set if the latencies are those of flushes and of writes with FUA. Otherwise they are those of writes.
	Flushes bool          `json:"flushes,omitempty"`
	Latency time.Duration `json:"latency"` // mean on this disk when it was found to be slow
	Others  time.Duration `json:"others"`  // mean on the other disks at that time
}

// timedKinds lists the operations that are compared, each on its own.
var timedKinds = [...]Kind{Write, Flush}

// diskComparison is the state of the comparison that does not belong to a peer.
type diskComparison struct {
	own       diskRecord
	reading   time.Duration // reading is the total latency of the local reads in this round
	nextRound env.Boot
	sampledAt [len(timedKinds)]env.Boot // sampledAt is when the primary last completed each kind
}

// diskRecord holds the measurements of one replica's disk.
type diskRecord struct {
	kinds       [len(timedKinds)]latencyRecord
	relapses    int
	recoveredAt env.Boot
	load        ReadLoad
}

// latencyRecord holds the measurements of one kind of operation on one disk.
type latencyRecord struct {
	total       time.Duration // total is the sum of the latencies in this round
	count, long int           // long counts the operations that took at least slowFloor
	mean        time.Duration // mean is that of the last round with operations, or 0
	strikes     int           // strikes rises with slow rounds and falls with the others
	fast        int           // fast counts the consecutive fast rounds
	verdict     SlowDisk      // verdict has a Latency while the disk counts as slow
}

// record adds one operation. A latency of 0 is unknown.
func (d *diskRecord) record(kind Kind, flags uint8, took time.Duration) {
	if isDurable(kind, flags) {
		kind = Flush // it may have replaced a flush, and takes as long
	}
	i := slices.Index(timedKinds[:], kind)
	if i < 0 || took <= 0 {
		return
	}
	r := &d.kinds[i]
	r.total, r.count = r.total+took, r.count+1
	if took >= slowFloor {
		r.long++
	}
}

// slow returns the verdict on a slow disk, without the node's name.
func (d *diskRecord) slow() (SlowDisk, bool) {
	for i := range d.kinds {
		if v := d.kinds[i].verdict; v.Latency > 0 {
			return v, true
		}
	}
	return SlowDisk{}, false
}

func (d *diskRecord) isSlow() bool {
	_, slow := d.slow()
	return slow
}

// judge ends a round for the kind with index i. others is the latency of the other disks, and reading
// the total latency of this disk's reads.
func (d *diskRecord) judge(i int, others, reading time.Duration, now env.Boot) {
	r := &d.kinds[i]
	// Hosts wait for all replicas, so their whole queue builds up on the disk that is slightly slower than
	// the rest. The comparison therefore uses the time for one operation, without the queue.
	service := time.Duration(float64(r.mean) / max(1, inFlight(d.kinds[0].total+d.kinds[1].total+reading)))
	// The disks have different reads, so those that are ahead of a write do not count against a disk, unless
	// each operation takes longer than on a hard disk.
	mean := r.mean
	if service <= hardDiskService {
		mean = time.Duration(float64(mean) / (1 + inFlight(reading)))
	}
	// A single long pause, as on an overloaded machine, raises the mean but not the share of long operations.
	if mean >= slowFloor && service >= slowFactor*others && 4*r.long >= r.count {
		r.strikes, r.fast = min(r.strikes+1, slowRounds), 0
		if r.strikes < slowRounds || r.verdict.Latency > 0 {
			return
		}
		if d.recoveredAt == 0 || now.Sub(d.recoveredAt) > relapseTime {
			d.relapses = 0
		} else if !d.isSlow() {
			d.relapses = min(d.relapses+1, maxRelapses)
		}
		r.verdict = SlowDisk{Flushes: timedKinds[i] == Flush, Latency: r.mean, Others: others}
		return
	}
	r.strikes = max(0, r.strikes-2)
	r.fast++
	if 2*mean >= slowFloor && 2*service >= slowFactor*others {
		r.fast = 0 // a disk near the limit keeps its verdict
	}
	if r.verdict.Latency > 0 && r.fast >= fastRounds<<d.relapses {
		r.verdict, d.recoveredAt = SlowDisk{}, now
	}
}

// inFlight returns the average number of concurrent operations in a round, given their total latency.
func inFlight(total time.Duration) float64 { return float64(total) / float64(diskRound) }

// reportedLatency returns the value with which an ack or a response to a flush reports r.Took.
func (m *Member) reportedLatency(r Result) int64 {
	if m.format < FormatWithLatencies {
		return 0
	}
	return int64(max(0, r.Took))
}

// recordOwnLatency records an Action that the primary's backing store has completed.
func (m *Member) recordOwnLatency(j *job, r *Result) {
	switch {
	case m.term == nil || r.Err != nil:
	case j.kind == Read || j.kind == Sum:
		m.disks.reading += r.Took
	case j.t != nil: // not a flush for the activity log, which only this replica performs now
		m.disks.own.record(j.kind, j.t.flags, r.Took)
	}
}

// compareDisks ends a round if one is due.
func (m *Member) compareDisks() {
	c := &m.disks
	if m.now < c.nextRound {
		return
	}
	c.nextRound = m.now.Add(diskRound)
	all := []*diskRecord{&c.own}
	for _, p := range m.peers {
		all = append(all, &p.disk)
	}
	for i := range timedKinds {
		if c.own.kinds[i].count > 0 {
			c.sampledAt[i] = m.now
		}
		for _, d := range all {
			if r := &d.kinds[i]; r.count > 0 {
				r.mean = r.total / time.Duration(r.count)
			}
		}
		if m.term != nil && m.term.phase == serving {
			m.judgeDisks(i)
		}
	}
	c.reading = 0
	for _, d := range all {
		for i := range d.kinds {
			r := &d.kinds[i]
			r.total, r.count, r.long = 0, 0, 0
			if m.now.Sub(c.sampledAt[i]) > forgetAfter {
				if r.verdict.Latency > 0 {
					d.recoveredAt = m.now
				}
				*r = latencyRecord{}
			}
		}
	}
}

// judgeDisks compares the disks that have completed operations of the kind with index i in this round.
func (m *Member) judgeDisks(i int) {
	own := &m.disks.own
	if others := m.referenceLatency(own, i); own.kinds[i].count > 0 && others > 0 {
		own.judge(i, others, max(m.disks.reading, m.readLoad(nil).perRound()), m.now)
	}
	for _, p := range m.peers {
		// A resync is also a load that the other disks do not have.
		sameLoad := p.mode == inSync || p.mode == following && p.resync.done()
		if others := m.referenceLatency(&p.disk, i); sameLoad && p.disk.kinds[i].count > 0 && others > 0 {
			p.disk.judge(i, others, m.readLoad(p).perRound(), m.now)
		}
	}
}

// referenceLatency returns the latency that two in-sync disks other than d achieve, or that of the only
// such disk. A single fast disk therefore does not make two others slow. It returns 0 if the latency is
// unknown.
func (m *Member) referenceLatency(d *diskRecord, i int) time.Duration {
	var means []time.Duration
	if d != &m.disks.own {
		means = append(means, m.disks.own.kinds[i].mean)
	}
	for _, p := range m.peers {
		if p.mode == inSync && d != &p.disk {
			means = append(means, p.disk.kinds[i].mean)
		}
	}
	if slices.Sort(means); len(means) == 0 || means[0] == 0 {
		return 0
	}
	return means[min(1, len(means)-1)]
}

// isDispensable reports whether the disk of p is slow, and enough other replicas are in sync to
// continue without it (SAFETY §1.59).
func (m *Member) isDispensable(p *peer) bool {
	return p.disk.isSlow() && m.hasEnoughWithout(p)
}

// hasEnoughWithout reports whether two replicas other than p, and the volume's minimum, are in sync.
func (m *Member) hasEnoughWithout(p *peer) bool {
	others := 1
	for _, o := range m.peers {
		if o != p && o.mode == inSync {
			others++
		}
	}
	return others >= max(2, m.record.MinInSync) || mutation.Off(mutation.ReplicaKeepsTwo)
}

// proposeWithoutSlow requests the removal of one slow replica, and reports whether it did. The
// replica keeps its stream until the change is committed, so no write waits for the Raft log.
func (m *Member) proposeWithoutSlow() bool {
	for _, p := range m.peers {
		if p.mode == inSync && m.isDispensable(p) {
			m.requestCAS(m.record.without(p.node), false)
			return true
		}
	}
	return false
}

// staysOut reports whether p must not join the in-sync set yet (SAFETY §1.60).
func (m *Member) staysOut(p *peer) bool {
	return m.isDispensable(p) && !mutation.Off(mutation.ReplicaProvesSpeed)
}

// mirrorFlush sends a host's flush to the slow replicas outside the in-sync set, only to time it.
func (m *Member) mirrorFlush() {
	for _, p := range m.peers {
		if p.mode != following || !p.disk.isSlow() || p.resync.flushing {
			continue
		}
		s := p.resync
		s.flushing = true
		m.sendRequest(p, Message{Type: MsgAsk, Kind: Flush}, func(*Message) { s.flushing = false })
	}
}

// slowDisks returns State.SlowDisks.
func (m *Member) slowDisks(members []string) (out []SlowDisk) {
	for _, n := range members {
		d := &m.disks.own
		if n != m.opts.Node {
			d = &m.peer(n).disk
		}
		if v, slow := d.slow(); slow {
			v.Node = n
			out = append(out, v)
		}
	}
	return out
}
