package control

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/netcheck"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
	"github.com/blockhouse-san/blockhouse/node/feature/cmanconf"
	"github.com/blockhouse-san/blockhouse/node/feature/disks"
	"github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/isns"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/feature/lockspaces"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/targets"
	"github.com/blockhouse-san/blockhouse/node/feature/upgrade"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// nouns lists the constructors of the features that depend only on feature.Needs. Add a new feature
// here.
var nouns = []func(feature.Deps) feature.Feature{upgrade.New, disks.New, lockspaces.New, services.New, isns.New}

// parts returns all parts of the member.
func (m *member) parts() []feature.Feature {
	return append([]feature.Feature{
		{Routes: m.joins.Routes, NodeRoutes: join.NodeRoutes,
			LeaderTasks: slices.Concat(m.seldom("delete the records of node clones that are powered off", m.joins.ForgetCopies),
				m.seldom("record node clones", m.joins.RecordClones)),
			Name: join.Process, NodeReport: m.joins.SaysProcess},
		{Routes: m.where.Routes, NodeRoutes: addrbook.NodeRoutes, Loops: loops(m.reach.TryPorts, m.reach.Gossip),
			LeaderTasks: m.seldom("record node addresses", m.where.Keep)},
		{Routes: m.voting.Routes, NodeRoutes: quorum.VoteRoutes, Loops: loops(m.votes.Follow), LeaderTasks: m.seldom("transfer leadership if the quorum disk heuristics fail", m.voting.StepDown)},
		{Routes: m.halves.Routes, NodeRoutes: quorum.NodeRoutes, Loops: loops(m.halves.Race, m.halves.LookAround)},
		m.restarts.Part(),
		{Routes: m.keys.Routes, NodeRoutes: keyring.NodeRoutes, Loops: loops(m.keys.KeepSealingKey, m.keys.KeepCertificate, m.keys.Follow), LeaderTasks: []leader.Task{
			{Name: "rotate the cluster's keys", Every: leader.Seldom, Limit: 15 * time.Second, Run: m.keys.Tend}}},
		{Routes: m.backupRoutes, LeaderTasks: m.seldom("find the newest replicas of restored volumes", m.proveRestored)},
		{Routes: m.fences.Routes, NodeRoutes: fencing.NodeRoutes, WorkerRequests: feature.All(m.fences.Acked, ipc.CutAck),
			Loops: loops(m.fencer.Execute, m.fencer.KeepUnfenced, m.fences.Tell)},
		m.access.Part(),
		{Routes: m.conf.Routes},
		{Routes: m.accounts.Routes},
		{Routes: m.sessions.Routes, NodeRoutes: targets.NodeRoutes},
	}, slices.Concat(m.admin.Parts(), m.nouns)...)
}

func loops(l ...func(context.Context)) []func(context.Context) { return l }

// makeParts creates the parts that have their own package. They depend on all other components.
func (m *member) makeParts() {
	needs := feature.Deps{Base: m.base, Context: m.ctx, Raft: m.raft, Table: m.table, Lead: m.leader,
		Keys: m.keys, Workers: m.workers, View: m.picture, Arbiter: func() *api.Arbiter { return m.votes.Status(true) }}
	m.nouns = nil
	for _, plug := range nouns {
		m.nouns = append(m.nouns, plug(needs))
	}
	m.access = access.New(needs, &m.d.audit)
	m.keys.Ended = m.access.EndedByRotation
	m.restarts = &upgrade.Restarts{Deps: needs, Renew: func() { m.kick() }}
	m.admin = &volumes.Admin{Deps: needs}
	m.accounts = &targets.Accounts{Base: m.base, ID: m.id, Keys: m.keys, Admin: m.admin, Picture: m.picture, BootID: m.d.bootID}
	m.sessions = &targets.Sessions{Base: m.base, Workers: m.workers, Table: m.table, Picture: m.picture}
	m.fences = &fencing.Fences{Base: m.base, Fencer: m.fencer, Lead: m.leader, Keys: m.keys, Picture: m.picture, Successor: func() string { return m.joins.Successor() }}
	m.joins = &join.Joins{Base: m.base, Context: m.ctx, ID: m.id, Raft: m.raft, Table: m.table, Lead: m.leader, Votes: m.votes,
		Standing: m.d.standing, Keys: m.keys, Accounts: m.accounts, Fences: m.fences, Admin: m.admin, Picture: m.picture, Admitting: &m.admitMu,
		BootID: m.d.bootID, Control: m.d.incarnation, Life: func() uint64 { return m.mux.Life() }, Advertised: m.advertised, Guard: func() *httpapi.Guard { return m.guard },
		Stopped: m.stoppedInOrder, Gone: m.goneBecause, Anew: m.turn}
	m.voting = &quorum.Votes{Base: m.base, Raft: m.raft, Table: m.table, Lead: m.leader, Votes: m.votes, Disk: m.disk, Keys: m.keys, Picture: m.picture}
	m.halves = &quorum.Halves{Base: m.base, Raft: m.raft, Lead: m.leader, Votes: m.votes, Standing: m.d.standing, Rules: m.rules,
		Signers: func() []identity.Signer { return m.identity().Signers },
		Newer:   m.newer, ReadOnly: m.shut, Life: func() uint64 { return m.mux.Life() }, Asked: m.asked, Leased: m.leased,
		MayBeCopy: m.joins.MayBeCopy, Apart: m.isApart, Shut: m.shutGates, Anew: m.turn, Forced: m.d.forced}
	m.reach = &netcheck.Reach{Base: m.base, ID: m.id, Mux: m.mux, Files: m.files, NewKeys: m.ring, Advertised: m.advertised}
	m.conf = &cmanconf.Conf{Base: m.base, Raft: m.raft, Fences: m.fences, Picture: m.picture, Allows: m.mayCall}
}

// prepareStop runs the Stopping functions of all parts, and calls progress every second meanwhile.
func (m *member) prepareStop(progress func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, p := range m.parts() {
			if p.Stopping != nil {
				p.Stopping(m.ctx)
			}
		}
	}()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
			if progress != nil {
				progress()
			}
		}
	}
}

// seldom returns a leader task that runs infrequently, for work that nothing waits for.
func (m *member) seldom(name string, run func(context.Context)) []leader.Task {
	return []leader.Task{{Name: name, Every: leader.Seldom, Limit: 5 * m.d.cfg.Times().TTL, Run: run}}
}

func (m *member) dutiesOfParts() (out []leader.Task) {
	for _, p := range m.parts() {
		out = append(out, p.LeaderTasks...)
	}
	return out
}

// answersOfParts returns the handlers of all worker requests, by kind.
func (m *member) answersOfParts() map[string]feature.WorkerHandler {
	out := map[string]feature.WorkerHandler{}
	for _, p := range m.parts() {
		maps.Copy(out, p.WorkerRequests)
	}
	return out
}

// nodeRoutes returns the routes between nodes, which are served in addition to api.Routes.
func (m *member) nodeRoutes() []api.Route {
	out := slices.Clone(ownRoutes)
	for _, p := range m.parts() {
		out = append(out, p.NodeRoutes...)
	}
	return out
}
