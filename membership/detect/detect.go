// Package detect determines which node leases have expired, from the leader's point of view. The
// package is pure: it takes the time as an argument and returns decisions as values. Only an
// expired lease marks a node as lost. Gossip, a closed connection or a dead disk are hints that may
// trigger a probe, but never an eviction.
package detect

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Config holds the timing parameters of a profile.
type Config struct {
	TTL time.Duration // duration of a node lease
	// Margin is the time to wait in addition to TTL before a node is declared lost. The node's
	// clock may run slower than the leader's (by 5%, SAFETY §2.4), and its last request was sent
	// before the leader received it.
	Margin time.Duration
	// MaxDrift is how late the leader's own loop may be before the leader counts as stalled. After
	// a stall, every member has at least Quiet to renew. This grace period is given only once per
	// silence, so a leader that stalls repeatedly still detects dead nodes.
	MaxDrift time.Duration
	Quiet    time.Duration
	Tick     time.Duration // how often Tick is called
	// Settle is the minimum time that members have to find a new leader and renew with it, even if
	// the old leader's leases expire sooner. The time is halved once all members but one have
	// renewed, because that shows that the leader is reachable.
	Settle time.Duration
}

// Default returns a Config that is derived from the lease duration.
func Default(ttl time.Duration) Config {
	return Config{TTL: ttl, Margin: ttl/20 + 100*time.Millisecond, MaxDrift: 250 * time.Millisecond,
		Quiet: 2 * time.Second, Tick: 50 * time.Millisecond, Settle: ttl / 2}
}

// Member is a node that must hold a lease.
type Member struct {
	Node        string
	Incarnation uint64
	BootID      string
	// Lease is the maximum duration of the member's leases if that exceeds Config.TTL. It is set
	// while the member's control process is being replaced.
	Lease time.Duration
}

// Patience returns how long m must be silent before its lease has certainly expired.
func (c *Config) Patience(m Member) time.Duration {
	if mutation.Off(mutation.LeaseHasMargin) {
		return max(c.TTL, m.Lease)
	}
	if m.Lease <= c.TTL {
		return c.TTL + c.Margin
	}
	return m.Lease + m.Lease/20 + c.Margin
}

// Lost is a member whose lease has expired.
type Lost struct {
	Member
	For    time.Duration // time since the last renewal, or since this leader's election
	Reason string
}

// Table is the leader's record of renewals. It is meaningful only while its owner leads. Lead
// resets it.
type Table struct {
	cfg   Config
	lead  env.Boot // when this node became the leader
	since seen     // latest time at which another leader may have granted a lease
	tick  env.Boot // last Tick
	found env.Boot // when all members have had time to find this leader
	heard map[string]seen
	// first records when this leader first saw each incarnation as a member, because a node that
	// was just admitted has had no time to renew. It is nil until the first call of Lost.
	first map[string]seen
	// free records when each voter last followed an older leader.
	free map[string]env.Boot
	// waits records since when the leader has been waiting for other actions of members (see
	// Waited).
	waits map[string]seen
}

// seen records a sign of life and measures the silence after it.
type seen struct {
	inc uint64
	at  env.Boot
	// silent is the start of the silence. It is moved forward to exclude the time during which the
	// leader was stalled.
	silent  env.Boot
	excused bool // the leader has stalled during this silence
}

func seenAt(inc uint64, at env.Boot) seen { return seen{inc: inc, at: at, silent: at} }

// stall excludes a stall of the leader from the silence. The first stall may have hidden a sign of
// life, so it restarts the silence. Later stalls only subtract their duration.
func (s seen) stall(now env.Boot, late time.Duration) seen {
	if s.excused {
		s.silent = s.silent.Add(late)
	} else {
		s.silent, s.excused = now, true
	}
	return s
}

// New returns an empty table.
func New(cfg Config) *Table {
	return &Table{cfg: cfg, heard: map[string]seen{}, free: map[string]env.Boot{}, waits: map[string]seen{}}
}

// Lead starts a period of leadership at now. The previous leader may have granted leases until now,
// so no lease counts as expired before now + TTL, unless Free shows that the previous leader
// stopped earlier. Leases that this node has granted are kept, because a leader already responds to
// renewals between its election and this call.
func (t *Table) Lead(now env.Boot) {
	t.lead, t.since, t.tick, t.found = now, seenAt(0, now), now, now.Add(t.cfg.Settle)
	if mutation.Off(mutation.LeaderWaitsForOldLeases) {
		t.since, t.found = seenAt(0, now.Add(-t.cfg.TTL-t.cfg.Margin)), now
	}
	t.first = nil
	clear(t.free)
	clear(t.waits)
}

// Free records that a voter in this leader's term last followed an older leader at or before the
// given time (raftlog.Node.Contact). A leader grants a lease only if a majority has acknowledged it
// after the request was sent. Every majority shares a voter with the majority that has reported
// here. So every lease that another leader granted was requested before the latest of these times.
func (t *Table) Free(voter string, at env.Boot, voters []string) {
	t.free[voter] = at
	var all []env.Boot
	for _, v := range voters {
		if f, ok := t.free[v]; ok {
			all = append(all, f)
		}
	}
	need := len(voters)/2 + 1
	if t.since.excused || len(all) < need {
		return // a stall of this leader has moved since, or too few voters have reported
	}
	slices.Sort(all)
	t.since = seenAt(0, min(t.since.at, all[need-1]))
}

// Tick detects stalls of the leader. It returns how late the call is if that exceeds MaxDrift, and
// 0 otherwise. After a stall, renewals may still be unread in the leader's sockets, so the silence
// is not attributed to the members.
func (t *Table) Tick(now env.Boot) (late time.Duration) {
	late = now.Sub(t.tick) - t.cfg.Tick
	stalled := t.Stalled(now)
	t.tick = now
	if !stalled {
		return 0
	}

	t.since = t.since.stall(now, late)
	for _, all := range []map[string]seen{t.heard, t.first, t.waits} {
		for k, s := range all {
			all[k] = s.stall(now, late)
		}
	}
	return late
}

// Stalled reports whether the next Tick is overdue. If so, the leader itself may be the cause of
// any silence, and no conclusion may be drawn before that Tick.
func (t *Table) Stalled(now env.Boot) bool {
	return now.Sub(t.tick)-t.cfg.Tick > t.cfg.MaxDrift && !mutation.Off(mutation.LeaderDoubtsItself)
}

// Heard records a renewal that was granted.
func (t *Table) Heard(node string, incarnation uint64, now env.Boot) {
	t.heard[node] = seenAt(incarnation, now)
}

// Waited returns how long the leader has been waiting for each key in things, excluding its own
// stalls. Keys that are not in things are forgotten.
func (t *Table) Waited(things []string, now env.Boot) map[string]time.Duration {
	out := make(map[string]time.Duration, len(things))
	for _, k := range things {
		s, ok := t.waits[k]
		if !ok {
			s = seenAt(0, now)
			t.waits[k] = s
		}
		out[k] = now.Sub(s.silent)
	}
	maps.DeleteFunc(t.waits, func(k string, _ seen) bool { _, ok := out[k]; return !ok })
	return out
}

// last returns the latest point at which m may have renewed its lease.
func (t *Table) last(m Member) seen {
	last := t.since
	for _, all := range []map[string]seen{t.first, t.heard} {
		if s, ok := all[m.Node]; ok && s.inc == m.Incarnation && s.silent >= last.silent {
			last = s
		}
	}
	return last
}

// Left returns the remaining time of m's lease. A negative result is the time since it expired.
func (t *Table) Left(m Member, now env.Boot) time.Duration {
	return t.last(m).silent.Add(t.cfg.TTL).Sub(now)
}

// Renewed reports whether m has renewed with this node since it became the leader, or shortly
// before.
func (t *Table) Renewed(m Member) bool {
	s, ok := t.heard[m.Node]
	return ok && s.inc == m.Incarnation && s.at.Add(t.cfg.TTL) > t.lead
}

// Lost returns the members whose lease has expired, sorted by name.
func (t *Table) Lost(members []Member, now env.Boot) []Lost {
	fresh := now
	if t.first == nil {
		t.first = map[string]seen{}
		if now < t.lead.Add(t.cfg.Settle) {
			fresh = 0 // they were already members before this leader's election
		}
	}
	for _, m := range members {
		if s, ok := t.first[m.Node]; (!ok || s.inc != m.Incarnation) && !mutation.Off(mutation.LeaderWaitsForOldLeases) {
			t.first[m.Node] = seenAt(m.Incarnation, fresh)
		}
	}
	var out []Lost
	here := 0
	for _, m := range members {
		if s := t.heard[m.Node]; s.inc == m.Incarnation && s.at >= t.lead {
			here++
		}
		last := t.last(m)
		silent := now.Sub(last.silent)
		if silent < t.cfg.Patience(m) || last.excused && silent < t.cfg.Quiet {
			continue
		}
		why := "no lease renewal for " + silent.Round(time.Millisecond).String()
		if !t.Renewed(m) {
			why = "no lease renewal for " + silent.Round(time.Millisecond).String() +
				" since the node was admitted or the current leader was elected"
		}
		out = append(out, Lost{m, silent, why})
	}
	// A renewal from at least one other node shows that this leader is reachable.
	if now < t.found && (now < t.found.Add(-t.cfg.Settle/2) || here < max(2, len(members)-1)) {
		return nil
	}
	slices.SortFunc(out, func(a, b Lost) int { return strings.Compare(a.Node, b.Node) })
	return out
}
