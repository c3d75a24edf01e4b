package core

import (
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A disk can be rolled back to an older state by a VM snapshot, a backup, or a stale mirror leg.
// The writes that the replica received since then, while it was in sync, are in no dirty map. To
// detect this, each replica has a data generation, called its age, which the other replicas
// remember.
//
// The age increases durably with every extent that enters the replica's activity log. Acks carry
// the sender's age, and every message that advances the commit passes on the ages of the other
// replicas. A replica that knows that a write is committed therefore also knows an age that each
// replica had reached by then. It persists the known ages before it discards any record of what
// another replica may be missing: an activity log extent, a dirty map, or bits of a dirty map.
//
// If a replica returns with the remembered age or a higher one, its activity log contains every
// extent in which it lost a write and which the others no longer track. Those extents are compared,
// as after any restart. A lower age indicates a rollback. Such a replica is treated as empty until
// it has been compared in full, and then takes an age higher than any before.
//
// A rolled-back replica may start while no other replica is up. The primary therefore also stores
// the age of every in-sync replica in the volume record. It does so immediately when a replica
// joins the in-sync set or is written to after a pause, and otherwise periodically. For this
// purpose, the age of a replica that receives writes increases even when its activity log gains no
// extent. An age is durable before it is reported, so after a crash the replica's age is at least
// the one in the record.

// ages holds the data generations that a replica knows. A peer that reports 0 does not track its
// age.
type ages struct {
	own        uint64            // durable age of this replica
	next       uint64            // last age submitted in a Persist
	floor      uint64            // the next age must be higher than this
	inSync     bool              // this replica is in the in-sync set
	rolledBack bool              // this replica was rolled back
	known      map[string]uint64 // ages of the other replicas
	rev        uint64            // incremented whenever own or known changes
	durableRev uint64            // rev that survives a power loss once the pending Persists complete
	checkedAt  env.Boot          // when save last checked

	inRecord    map[string]uint64   // ages stored in the volume record
	publishedAt map[string]env.Boot // time of the last request to update the record, by replica
	raisedAt    env.Boot            // when this replica's age was last increased
	touches     uint64              // activity.touches at that time

	cached                 []Range // ages to send to peers, cached for rev cachedRev and epoch cachedEpoch
	cachedRev, cachedEpoch uint64
}

// firstAge is the age of a replica that has never received a write.
const firstAge = 1

// reasonRolledBack is the reason shown to operators for a rolled-back replica.
const reasonRolledBack = "the replica's disk was rolled back to an older state"

// baseAge returns a lower bound for the age of a replica that joined the in-sync set in the given
// epoch. Any earlier replica on the same node has a lower age, even if no peer remembers it.
func baseAge(epoch uint64) uint64 { return epoch << 32 }

// joinEpoch returns the epoch in which a replica of this age joined the in-sync set.
func joinEpoch(age uint64) uint64 { return age >> 32 }

func (a *ages) init(d Durable, node string) {
	a.inSync = d.Config.InSync(node)
	a.own = max(d.Age, firstAge)
	a.next, a.rev = a.own, 1
	a.publishedAt = map[string]env.Boot{}
	a.known = maps.Clone(d.Ages)
	if a.known == nil {
		a.known = map[string]uint64{}
	}
}

// Unproven returns an age that no replica from an earlier epoch can have reached. Storing it in the
// volume record makes all replicas wait, which is needed when they must not count as in sync until
// their metadata has been compared.
func Unproven(epoch uint64) uint64 { return baseAge(epoch) }

// IsUnproven reports whether age was returned by Unproven. The age of a real replica is always
// above the base age of its epoch.
func IsUnproven(age uint64) bool { return age != 0 && age == baseAge(joinEpoch(age)) }

// Ages holds the data generations of the in-sync replicas, as reported by their own processes.
type Ages struct {
	Epoch uint64 // epoch of the record that lists them as in sync
	Of    map[string]uint64
}

// recordPeerAge records the age of another replica.
func (m *Member) recordPeerAge(node string, age uint64) {
	if a := &m.ages; age > a.known[node] {
		a.known[node] = age
		a.rev++
	}
}

// addAges adds the required ages to a metadata update: this replica's next age, unless it is blank,
// and the ages of the other replicas if they have changed. It returns the completion callback to
// use in place of then.
func (m *Member) addAges(p *Persist, then func(Result)) func(Result) {
	a := &m.ages
	if p.Config != nil {
		all := p.Config.Members()
		in := p.Config.InSync(m.opts.Node)
		if in && !a.inSync {
			a.floor = max(a.floor, baseAge(p.Config.Epoch))
		}
		if o := p.Config.Other(m.opts.Node); o != nil && o.State == NewCopy && !mutation.Off(mutation.ReplicaWholeFirst) {
			a.floor = max(a.floor, baseAge(o.Since)) // a peer may remember this node's previous replica
		}
		a.inSync = in
		maps.DeleteFunc(a.known, func(node string, _ uint64) bool { return !slices.Contains(all, node) })
	}
	if a.durableRev != a.rev {
		p.Ages = maps.Clone(a.known)
		if p.Sync = p.Sync || len(p.Clear) > 0; p.Sync {
			a.durableRev = a.rev
		}
	}
	if m.health.blank || len(p.Add) == 0 && a.floor < a.next {
		return then
	}
	a.next = max(a.next, a.floor) + 1
	p.Age, p.Sync = a.next, true
	a.raisedAt, a.touches = m.now, m.writes.log.touches
	return func(r Result) {
		if r.Err == nil {
			a.own = max(a.own, p.Age)
			a.rev++
		}
		if then != nil {
			then(r)
		}
	}
}

// persistAges persists the ages of the other replicas if no other metadata update has done so
// recently. If all replicas stop now and one returns rolled back, another replica must be able to
// detect it.
func (m *Member) persistAges() {
	const lull = time.Second
	if a := &m.ages; m.now.Sub(a.checkedAt) >= lull {
		a.checkedAt = m.now
		if a.durableRev != a.rev && m.installedConfig.UUID != "" {
			m.persist(&Persist{Sync: true}, nil)
		}
	}
}

// increaseAge increases the age of a valid replica that receives writes only to extents that are
// already in its activity log.
func (m *Member) increaseAge() {
	a := &m.ages
	if !a.inSync || m.health.blank || m.writes.log.touches == a.touches ||
		a.raisedAt != 0 && m.now.Sub(a.raisedAt) < m.opts.AgeEvery {
		return
	}
	a.floor = max(a.floor, a.next)
	m.persist(&Persist{}, nil)
}

// publishAges requests that the ages of the in-sync replicas be stored in the volume record.
func (m *Member) publishAges() {
	a := &m.ages
	if m.term == nil || m.term.phase != serving || len(m.record.Members()) == 1 {
		return
	}

	// The record drops the age of a replica that leaves the set, so report it as soon as it
	// returns.
	maps.DeleteFunc(a.publishedAt, func(node string, _ env.Boot) bool { return !m.record.InSync(node) })
	news := Ages{m.record.Epoch, map[string]uint64{}}
	for _, n := range m.record.ISR {
		age, pause := a.own, m.opts.AgeEvery
		if n != m.opts.Node {
			age = m.peer(n).age
		}
		if joinEpoch(age) > joinEpoch(a.inRecord[n]) {
			pause = min(pause, time.Second) // it has just joined the set
		}
		if at := a.publishedAt[n]; age > max(a.inRecord[n], firstAge) && (at == 0 || m.now.Sub(at) >= pause) {
			a.publishedAt[n], news.Of[n] = m.now, age
		}
	}
	if len(news.Of) > 0 {
		m.ready().Ages = &news
	}
}

// Recall supplies the ages stored in the volume record. They must come from the same cluster state
// as the last Configure, or a newer one. Call it between Configure and Attest, so that a replica
// never requests promotion before it knows whether its disk was rolled back.
func (m *Member) Recall(ages map[string]uint64, now env.Boot) {
	m.advanceClock(now)
	if mutation.Off(mutation.ReplicaRecordsAges) {
		ages = nil
	}
	m.ages.inRecord = ages
	for n, age := range ages {
		switch {
		case n != m.opts.Node:
			m.recordPeerAge(n, age)
		case age > m.ages.next && m.record.InSync(n):
			m.markRolledBack(age)
			if m.term != nil {
				m.endTerm()
			}
		}
	}
	m.needControl = true
	m.runPending()
}

// Last returns the final metadata update to apply on a clean shutdown, after all others. The runner
// must first let the Actions in the backing store complete, flush the store, and report a failure
// of that flush with Unflushed.
func (m *Member) Last() *Persist {
	p := &Persist{Age: m.ages.own, Ages: maps.Clone(m.ages.known), Sync: true}
	// A clean shutdown does not bring back the writes that were lost before it (SAFETY §1.43), and
	// failFlush may have run too late to persist its update.
	if m.health.flushErr != nil || m.health.suspect && !mutation.Off(mutation.ReplicaStaysSuspect) {
		p.Boot = bootFlushFailed
	}
	m.dropAtShutdown(p)
	return p
}

// changedAges returns the ages if they have changed since they were last sent to p, and otherwise
// nil.
func (m *Member) changedAges(p *peer) []Range {
	a := &m.ages
	if p.agesRev == a.rev {
		return nil
	}
	p.agesRev = a.rev
	if a.cachedRev != a.rev || a.cachedEpoch != m.record.Epoch {
		a.cachedRev, a.cachedEpoch, a.cached = a.rev, m.record.Epoch, nil
		for _, n := range m.record.Members() {
			age := a.known[n]
			if n == m.opts.Node {
				age = a.own
			}
			a.cached = append(a.cached, Range{Len: int64(age)})
		}
	}
	return a.cached
}

// receiveAges records the ages sent by the primary of c. They may reveal that this replica was
// rolled back.
func (m *Member) receiveAges(c *Config, told []Range) {
	if len(told) == 0 {
		return
	}
	for i, n := range c.Members() {
		switch {
		case i >= len(told):
		case n != m.opts.Node:
			m.recordPeerAge(n, uint64(told[i].Len))
		case uint64(told[i].Len) > m.ages.next && !mutation.Off(mutation.ReplicaAges):
			m.markRolledBack(uint64(told[i].Len))
		}
	}
}

// markRolledBack records that this replica was rolled back after it had reached the age from.
func (m *Member) markRolledBack(from uint64) {
	if !m.health.blank && !IsUnproven(from) { // a restore of the cluster state does not change the data
		m.discardSnapshots()
	}
	m.ages.rolledBack = !m.health.blank || m.ages.rolledBack
	m.health.blank, m.ages.floor = true, max(m.ages.floor, from)
}

// acceptForcedPromotion marks this replica as valid if an operator has force-promoted it,
// regardless of its age and its metadata. The new lineage of a forced quorum does not select a
// replica.
func (m *Member) acceptForcedPromotion(old *Config) {
	if m.health.blank && old.UUID != "" && m.record.Lineage != old.Lineage && m.record.Primary == m.opts.Node &&
		!m.record.RolledBack() {
		m.health.blank, m.ages.rolledBack = false, false
		m.persist(&Persist{Boot: m.opts.Boot, Sync: true}, nil)
	}
}

// isRolledBack reports whether the age reported by p shows that its replica was rolled back.
func (m *Member) isRolledBack(p *peer, age uint64) bool {
	return age < m.ages.known[p.node] && !mutation.Off(mutation.ReplicaAges)
}

// checkReturningAge checks the age of a returning replica. A rolled-back replica is treated as
// blank.
func (m *Member) checkReturningAge(p *peer, msg *Message) {
	p.rolledBack = m.isRolledBack(p, msg.Seq) && (msg.Flags&flagBlank == 0 || msg.Seq > firstAge)
	if p.rolledBack {
		msg.Flags |= flagBlank
	}
	p.ageless = msg.Seq == 0
	m.recordPeerAge(p.node, msg.Seq)
}

// dropUntrackedAge is called when p is in sync after a resync. If p does not track its age, the age
// remembered for it is no longer meaningful and is discarded.
func (m *Member) dropUntrackedAge(p *peer) {
	if p.ageless && m.ages.known[p.node] != 0 {
		delete(m.ages.known, p.node)
		m.ages.rev++
	}
}

// detectOwnRollback checks the ages that the peers remember for this replica. If another in-sync
// replica knows a higher age, this replica must not serve. If no such replica is left, the older
// state is the only data available, and the peer is marked entirely dirty.
func (m *Member) detectOwnRollback() {
	for _, p := range m.peers {
		knows := uint64(p.status.Len)
		if !p.hasStatus || knows <= m.ages.next || m.health.blank || mutation.Off(mutation.ReplicaAges) {
			continue
		}
		switch {
		case m.record.InSync(p.node) && m.record.InSync(m.opts.Node):
			m.markRolledBack(knows)
			if m.term != nil {
				m.endTerm()
			}
		case m.term != nil && m.term.phase == serving && m.resync.dirtyMaps[p.node] != nil:
			all := []Range{{0, m.record.Size}}
			m.resync.dirtyMaps[p.node].markAll(all)
			m.ages.floor = max(m.ages.floor, knows)
			m.persist(&Persist{Mark: []Mark{{Peer: p.node, Since: m.resync.dirtyMaps[p.node].since, Ranges: all}},
				Sync: true}, nil)
		}
	}
}
