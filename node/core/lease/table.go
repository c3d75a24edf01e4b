package lease

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Table is the leader's record of the members' renewals. It wraps the pure detect.Table with a
// lock.
type Table struct {
	clock env.Clock
	cfg   detect.Config
	mu    sync.Mutex
	t     *detect.Table
	last  map[string]Renewal
	// reports indexes the volume reports in last, by node.
	reports map[string]*reports
	since   env.Boot            // when this node became the leader
	hints   map[string]bool     // nodes suspected for a reason other than a missing renewal
	probers map[string][]string // maps each suspect to the nodes that should probe it
	// stays records when a node whose control process was stopping last requested a lease or a
	// lease extension.
	stays map[string]env.Boot
	// arrivedAt records when the newest renewal of each node incarnation arrived, whether or not it
	// was granted.
	arrivedAt   map[NodeIncarnation]env.Boot
	lostMembers []detect.Lost // result of the last CheckLeases
	// evicting holds the members whose eviction is being committed.
	evicting map[NodeIncarnation]bool
	// resigned records when a voter gave up its vote because it was stopping.
	resigned map[string]env.Boot
}

// NodeIncarnation identifies an admitted incarnation of a node. Renewals from the next boot of the
// same machine do not count for it.
type NodeIncarnation struct {
	Node        string
	Incarnation uint64
	BootID      string
}

func incarnationOf(m detect.Member) NodeIncarnation {
	return NodeIncarnation{m.Node, m.Incarnation, m.BootID}
}

// NewTable returns the table of a node that is not yet the leader.
func NewTable(cfg detect.Config, clock env.Clock) *Table {
	return &Table{clock: clock, cfg: cfg, t: detect.New(cfg), last: map[string]Renewal{}, reports: map[string]*reports{},
		hints: map[string]bool{}, stays: map[string]env.Boot{}, arrivedAt: map[NodeIncarnation]env.Boot{},
		evicting: map[NodeIncarnation]bool{}, resigned: map[string]env.Boot{}}
}

// RecordRenewal records a renewal that the leader of term is about to grant. It returns the node's previous
// replica reports. If ok is false, the renewal must not be granted.
func (t *Table) RecordRenewal(r Renewal, term uint64, voters []string) (before []ipc.VolumeReport, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.clock.Now()
	if t.evicting[NodeIncarnation{r.Node, r.Incarnation, r.BootID}] {
		return nil, false
	}
	if l := t.last[r.Node]; r.Sent != 0 && r.Sent < l.Sent && l.Incarnation == r.Incarnation && l.BootID == r.BootID {
		return nil, false // a newer renewal has already arrived on another stream
	}
	t.t.Heard(r.Node, r.Incarnation, now)
	if r.Term == term && r.Free > 0 {
		t.t.Free(r.Node, now.Add(-r.Free), voters)
	}
	delete(t.hints, r.Node)
	if r.Stay {
		t.stays[r.Node] = now
	}
	return t.store(r), true
}

// RecordReport records a report between two renewals, and returns the node's previous replica reports. It does
// not extend the lease. If ok is false, the report was ignored, because it is outdated or because this leader has
// granted no lease to that incarnation of the node.
func (t *Table) RecordReport(r Renewal) (before []ipc.VolumeReport, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l, known := t.last[r.Node]
	if !known || l.Incarnation != r.Incarnation || l.BootID != r.BootID || r.Sent < l.Sent ||
		t.evicting[NodeIncarnation{r.Node, r.Incarnation, r.BootID}] {
		return nil, false
	}
	r.Seq, r.Format = l.Seq, l.Format // AwaitSessions and ForgetFormat wait for renewals
	return t.store(r), true
}

// store makes r the latest report of its node, and returns the previous replica reports. The caller holds the lock.
func (t *Table) store(r Renewal) (before []ipc.VolumeReport) {
	before = t.last[r.Node].Volumes
	if !ipc.Same(before, r.Volumes) || t.reports[r.Node] == nil {
		t.reports[r.Node] = &reports{}
	}
	t.last[r.Node] = r
	return before
}

// Stay records that a node is about to get extended leases.
func (t *Table) Stay(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stays[node] = t.clock.Now()
}

// Lead starts a period of leadership and discards the outdated reports.
func (t *Table) Lead() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = t.clock.Now()
	t.t.Lead(t.since)
	t.probers, t.lostMembers = nil, nil
	clear(t.last)
	clear(t.reports)
	clear(t.hints)
	clear(t.stays)
	clear(t.arrivedAt)
	clear(t.evicting)
}

// RecordArrival records a renewal that is waiting for this node to verify its leadership.
func (t *Table) RecordArrival(r Renewal) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.arrivedAt[NodeIncarnation{r.Node, r.Incarnation, r.BootID}] = t.clock.Now()
}

// Hint marks a node as suspect. A hint never causes an eviction. It makes the other nodes probe the
// suspect immediately, instead of when half of its lease has elapsed.
func (t *Table) Hint(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.hints[node] = true
}

// Suspect reports whether a node was a suspect at the last call of CheckLeases.
func (t *Table) Suspect(node string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.probers[node]
	return ok
}

// SuspectsToProbe returns the suspects that node should probe.
func (t *Table) SuspectsToProbe(node string) (out []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s, who := range t.probers {
		if slices.Contains(who, node) {
			out = append(out, s)
		}
	}
	return out
}

// ProbeResults returns the latest results of probing node, keyed by the reporting node.
func (t *Table) ProbeResults(node string) map[string]detect.Reach {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]detect.Reach{}
	for n, r := range t.last {
		if f, ok := r.Found[node]; ok && n != node {
			out[n] = f
		}
	}
	return out
}

// TimeAsLeader returns how long this node has been the leader.
func (t *Table) TimeAsLeader() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.clock.Now().Sub(t.since)
}

// Tick records that the leader is running, and returns how late the call is if the leader stalled.
func (t *Table) Tick() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.t.Tick(t.clock.Now())
}

// CheckLeases checks the members' leases. It determines which members are lost and which members the
// others should probe.
func (t *Table) CheckLeases(leader string, ms []detect.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lostMembers = t.lost(leader, ms)
}

// Lost returns the members that were lost at the last call of CheckLeases.
func (t *Table) Lost() []detect.Lost {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.lostMembers)
}

// BeginEviction starts the eviction of a lost member, which is granted no lease from then on. It
// returns false if the member has renewed in the meantime, or if the leader cannot know whether it
// has.
func (t *Table) BeginEviction(m detect.Member) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.clock.Now()
	if t.t.Stalled(now) || t.t.Left(m, now) > 0 || t.renewalArrived(m, now, t.cfg.TTL) {
		return false
	}
	t.evicting[incarnationOf(m)] = true
	return true
}

// EndEviction reverses BeginEviction. Call it once the eviction is committed or can no longer be
// committed.
func (t *Table) EndEviction(m detect.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.evicting, incarnationOf(m))
}

// Evicted discards the reports of an evicted node incarnation. The node may have stopped since it
// sent them, although its lease has not expired yet.
func (t *Table) Evicted(m detect.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.last[m.Node]; r.Incarnation == m.Incarnation && r.BootID == m.BootID {
		delete(t.last, m.Node)
		delete(t.reports, m.Node)
	}
}

// lost implements CheckLeases. The caller holds the lock.
func (t *Table) lost(leader string, ms []detect.Member) []detect.Lost {
	now := t.clock.Now()
	if t.t.Stalled(now) {
		return nil
	}
	maps.DeleteFunc(t.arrivedAt, func(_ NodeIncarnation, at env.Boot) bool { return now.Sub(at) >= t.cfg.TTL })
	var suspects []string
	for _, m := range ms {
		if t.hints[m.Node] || t.t.Left(m, now) < t.cfg.TTL/2 && !t.renewalArrived(m, now, t.cfg.TTL/2) {
			suspects = append(suspects, m.Node)
		}
	}
	t.probers = make(map[string][]string, len(suspects))
	for _, s := range suspects {
		t.probers[s] = detect.Witnesses(s, leader, ms, suspects)
	}
	return slices.DeleteFunc(t.t.Lost(ms, now), func(l detect.Lost) bool { return t.renewalArrived(l.Member, now, t.cfg.TTL) })
}

// renewalArrived reports whether a renewal from m arrived within the last d. If so, the member is
// not silent; the leader is slow to verify its leadership. Only the admitted incarnation counts,
// because a node that was reset also sends renewals, which are denied. The caller holds the lock.
func (t *Table) renewalArrived(m detect.Member, now env.Boot, d time.Duration) bool {
	at, ok := t.arrivedAt[incarnationOf(m)]
	return ok && now.Sub(at) < d
}

// LeaderIsolated wraps detect.Deaf. A node whose renewals arrive but are denied because another
// boot was admitted does not count as silent. After a reboot of the whole cluster, that applies to
// every node. Leases expire one after the other, so a node whose lease is about to expire counts too.
func (t *Table) LeaderIsolated(leader string, lost []detect.Lost, voters []string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.clock.Now()
	arrived := func(node string, within time.Duration) bool {
		for life, at := range t.arrivedAt {
			if life.Node == node && now.Sub(at) < within {
				return true
			}
		}
		return false
	}
	silent := slices.DeleteFunc(slices.Clone(lost), func(l detect.Lost) bool { return arrived(l.Node, t.cfg.TTL) })
	if len(silent) == 0 {
		return false
	}
	for suspect := range t.probers {
		if suspect != leader && !arrived(suspect, t.cfg.TTL/2) {
			silent = append(silent, detect.Lost{Member: detect.Member{Node: suspect}})
		}
	}
	return detect.Deaf(silent, voters)
}

// Left returns the remaining time of a member's lease, and whether the member has renewed at all.
func (t *Table) Left(m detect.Member) (time.Duration, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.t.Left(m, t.clock.Now()), t.t.Renewed(m)
}

// Overdue returns the keys in things that have been pending for longer than limit. Time during
// which the leader was stalled does not count. Keys that are not in things are forgotten.
func (t *Table) Overdue(things []string, limit time.Duration) (out []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.clock.Now()
	if t.t.Stalled(now) {
		return nil
	}
	for k, d := range t.t.Waited(things, now) {
		if d > limit {
			out = append(out, k)
		}
	}
	return out
}

// Resign records that a voter gave up its vote because it is about to stop.
func (t *Table) Resign(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.resigned[node] = t.clock.Now()
}

// MayVote returns the time from which a node's lease counts toward making it a voter.
func (t *Table) MayVote(node string) env.Boot {
	t.mu.Lock()
	defer t.mu.Unlock()
	at, ok := t.resigned[node]
	if !ok {
		return 0
	}
	return at.Add(t.cfg.TTL)
}

// Arbiter returns the version of the arbiter setting that a member has on disk. There is no report
// of an evicted member, or of one that has not renewed its lease at this leader yet.
func (t *Table) Arbiter(node string) (version uint64, reported bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, reported := t.last[node]
	return r.Arbiter, reported
}

// Applied returns the FSM index that a member last reported, and whether the member is renewing its
// lease.
func (t *Table) Applied(m detect.Member) (uint64, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, ok := t.last[m.Node]
	return r.Applied, ok && t.t.Renewed(m) && t.t.Left(m, t.clock.Now()) > 0
}

// Seen is the leader's view of a member's lease.
type Seen struct {
	Renewal               // the latest renewal
	Left    time.Duration // remaining time of the lease
	Renewed bool          // has renewed with this leader at least once
	Suspect bool          // renewals are missing, or its stream broke
	Words   string        // what other nodes found when they probed the suspect

	reports *reports // index of Volumes by UUID
}

// reports maps volume UUIDs to positions in Renewal.Volumes. The map is built on first use.
type reports struct {
	once sync.Once
	at   map[string]int
}

// Report returns the node's latest report on its replica of a volume, or nil if there is none.
func (s Seen) Report(id string) *ipc.VolumeReport {
	i := -1
	if s.reports == nil {
		i = slices.IndexFunc(s.Volumes, func(r ipc.VolumeReport) bool { return r.UUID == id })
	} else if at, ok := s.reports.find(s.Volumes)[id]; ok {
		i = at
	}
	if i < 0 {
		return nil
	}
	return &s.Volumes[i]
}

func (x *reports) find(vols []ipc.VolumeReport) map[string]int {
	x.once.Do(func() {
		x.at = make(map[string]int, len(vols))
		for i, r := range vols {
			x.at[r.UUID] = i
		}
	})
	return x.at
}

// Leases returns the latest renewal of each node. The renewals are shared, so the caller must not
// modify them. Left is positive for a node that has renewed within the lease period. A caller that
// needs Left and Renewed for a specific member incarnation must fill them in itself.
func (t *Table) Leases() map[string]Seen {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]Seen{}
	now := t.clock.Now()
	for n, r := range t.last {
		out[n] = Seen{Renewal: r, Left: t.t.Left(detect.Member{Node: n, Incarnation: r.Incarnation}, now),
			Renewed: true, reports: t.reports[n]}
	}
	return out
}

// Restarted reports whether m has been renewing normally for so long that no extended lease from
// any leader can still be valid.
func (t *Table) Restarted(m detect.Member) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.clock.Now()
	return t.t.Renewed(m) && t.t.Left(m, now) > 0 && now.Sub(max(t.since, t.stays[m.Node])) > t.cfg.Patience(m)
}

// Format returns the cluster format that a member reports it supports, or 0 if it has not reported
// yet.
func (t *Table) Format(r *members.Record) uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.last[r.Name]; ok && r.Active() && last.Incarnation == r.Incarnation {
		return last.Format
	}
	return 0
}

// ForgetFormat makes Format return 0 until the node's next renewal is granted.
func (t *Table) ForgetFormat(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.last[node]; ok {
		last.Format = 0
		t.last[node] = last
	}
}

// Key returns the ID of the certificate key that a member reports, or "" if it has not reported
// yet.
func (t *Table) Key(r *members.Record) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.last[r.Name]; ok && r.Active() && last.Incarnation == r.Incarnation {
		return last.Keys.Own
	}
	return ""
}

// Addresses returns the addresses that the members reported in their granted renewals, by node
// incarnation.
func (t *Table) Addresses() map[NodeIncarnation]members.Addresses {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[NodeIncarnation]members.Addresses{}
	for n, r := range t.last {
		if r.Addresses.Raft != "" {
			out[NodeIncarnation{n, r.Incarnation, r.BootID}] = r.Addresses
		}
	}
	return out
}

// Ended wraps detect.Table.Gone.
func (t *Table) Ended(m detect.Member, spoke env.Boot) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.t.Gone(m, spoke, t.clock.Now())
}
