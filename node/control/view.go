package control

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// status returns the document that /v1/status serves.
func (m *member) status(ctx context.Context) api.Status { return m.acks.Status(ctx) }

// fullStatus returns the status without regard to acknowledgments. Safety checks must use it.
func (m *member) fullStatus(ctx context.Context) api.Status {
	var more []func(status.View) []api.Problem
	for _, p := range m.features.all {
		if p.Problems != nil {
			more = append(more, p.Problems)
		}
	}
	s := status.Of(m.view(ctx), more...)
	s.OldWorkers = m.workers.Old()
	if s.UUID == "" { // a node that starts without quorum cannot apply its Raft log yet
		id := m.identity()
		s.Cluster, s.UUID = id.Cluster, id.UUID
	}
	return s
}

// view collects the cluster view from which status is computed. The view is marked stale unless
// this node is the leader and can verify that now.
func (m *member) view(ctx context.Context) status.View {
	p := status.View{Node: m.identity().Node, Version: version.String(), Profile: m.d.cfg.Profile, Stale: true}
	if _, us := m.leaderPeer(); us && !m.isSuspended() { // a sole voter remains leader after a split-brain stop
		vctx, cancel := context.WithTimeout(ctx, m.d.cfg.Times().TTL)
		p.Stale = m.raft.VerifyLeader(vctx) != nil
		cancel()
	}
	p.Findings, p.Unreached = append(m.diagnosis.Current(), m.partitions.PeerFindings()...), m.netChecks.Unreached()
	_, p.Resets = m.selfFence.State()
	p.Admission, p.Tried = m.joins.Status(), addrbook.DescribeAttempts(m.addresses.Peers())
	p.Keys = status.Keys{Own: m.keys.Report(), Stranger: m.keys.UntrustedPeer()}
	p.Keys.Change, _ = m.keys.Change()
	if begins, now := m.keys.NotBefore(), m.d.clock.Wall(); now.Before(begins) {
		p.Keys.Early, p.Keys.Clock = begins, now
	}
	st := m.raft.Stats()
	cfg := m.raft.Configuration()
	if o := m.d.standing.Get().Other; o != nil {
		own, _ := m.partitions.OwnLog()
		h := own.Partition(p.Node, m.d.clock.Wall())
		x := voters.SplitBrainProblem(o, &h)
		p.Apart = &x
	}
	p.Life, p.Wanted, p.Arbiter = m.mux.Life(), m.votes.Wanted(), m.votes.Status(!p.Stale)
	p.Raft = status.Raft{Leader: st.Leader, Voters: cfg.Voters(), Term: st.Term, Commit: st.Commit}
	for _, s := range cfg.Servers {
		if !s.Voter {
			p.Raft.NonVoters = append(p.Raft.NonVoters, s.ID)
		}
	}
	if !p.Stale {
		p.FenceWhy = m.leader.FenceWaits()
		p.Leases, p.Hangs = m.table.Leases(), m.leader.StuckTasks()
		p.Restored, p.CutOff = m.recovery.Verdicts(), m.leader.CutOffHosts()
		p.Now = m.d.clock.Wall()
		p.Ills, p.Stopping = m.leader.NodeHealth(), m.leader.Stopping()
		if patience := 2 * m.d.cfg.Times().TTL; m.table.TimeAsLeader() > patience {
			p.Hears = m.raft.Hears(patience)
		}
	} else {
		p.Raft.Leader = ""
		if st.Commit == 0 && st.Snapshot > 0 && st.Last > st.Snapshot {
			p.Raft.Unapplied = st.Last - st.Snapshot
		}
		p.Race = m.partitions.TiebreakStatus()
	}
	readState(&p, m.cluster)
	if !p.Stale {
		m.cluster.Read(func(v machines.View) { p.FencesPrograms = status.FencesPrograms(v) })
		p.Disks = map[string]*api.QuorumDisk{}
		for _, r := range p.Members.List() {
			l := p.Leases[r.Name]
			dm := localnode.MemberOf(&r)
			// A node that stopped and was then evicted must not appear to be running for the rest
			// of its lease.
			if r.Active() {
				l.Left, l.Renewed = m.table.Left(dm)
			}
			p.Disks[r.Name] = m.disk.NodeState(r.Name, r.Incarnation)
			if l.Suspect = m.table.Suspect(r.Name); l.Suspect {
				l.Words = detect.Words(m.table.ProbeResults(r.Name))
			}
			p.Leases[r.Name] = l
		}
	}
	return p
}

// readState sets the fields of p that come from the cluster state.
func readState(p *status.View, state *machines.Cluster) {
	state.Read(func(v machines.View) {
		p.Index, p.Format, p.RequiredFormat = v.Index, v.Settings.Format(), v.Settings.RequiredFormat()
		p.Members, p.Storage, p.Reserved, p.Locks = v.Members.State(), v.Storage.Shared(), v.PR.State(), v.Locks.State()
		p.NodeLabels, p.Differences, p.Passes = policy.LabelsIn(v), policy.DifferencesIn(v), policy.PassesIn(v)
		p.Unverified, p.Replacements = policy.UnverifiedIn(v), policy.ReplacementsIn(v)
		healing, _ := policy.Healing.In(v) // the leader logs a setting that cannot be decoded, and rebuilds nothing
		p.ErasurePause, p.SelfHealing = leader.ErasurePauseIn(v), healing.On()
		p.Fences = v.Fencing.OpenFences()
		p.History, _ = v.Fencing.History(0, 0)
		p.Held = v.Fencing.AllHeld()
		p.Drained, p.Standby = drain.In(v), v.Services.StandbyNodes()
	})
}
