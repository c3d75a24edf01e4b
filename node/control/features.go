package control

import (
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/netcheck"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
	"github.com/blockhouse-san/blockhouse/node/feature/claims"
	"github.com/blockhouse-san/blockhouse/node/feature/clustercheck"
	"github.com/blockhouse-san/blockhouse/node/feature/clustersave"
	"github.com/blockhouse-san/blockhouse/node/feature/cmanconf"
	"github.com/blockhouse-san/blockhouse/node/feature/diagnosis"
	"github.com/blockhouse-san/blockhouse/node/feature/disks"
	"github.com/blockhouse-san/blockhouse/node/feature/erasures"
	"github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/filesystems"
	"github.com/blockhouse-san/blockhouse/node/feature/history"
	"github.com/blockhouse-san/blockhouse/node/feature/images"
	"github.com/blockhouse-san/blockhouse/node/feature/isns"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/feature/listeners"
	"github.com/blockhouse-san/blockhouse/node/feature/lockspaces"
	"github.com/blockhouse-san/blockhouse/node/feature/maintenance"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/node/feature/notify"
	"github.com/blockhouse-san/blockhouse/node/feature/overview"
	"github.com/blockhouse-san/blockhouse/node/feature/paths"
	"github.com/blockhouse-san/blockhouse/node/feature/problems"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
	"github.com/blockhouse-san/blockhouse/node/feature/relocation"
	"github.com/blockhouse-san/blockhouse/node/feature/schedules"
	"github.com/blockhouse-san/blockhouse/node/feature/scratchvolumes"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/shares"
	"github.com/blockhouse-san/blockhouse/node/feature/shutdown"
	"github.com/blockhouse-san/blockhouse/node/feature/site"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
	"github.com/blockhouse-san/blockhouse/node/feature/targets"
	"github.com/blockhouse-san/blockhouse/node/feature/upgrade"
	"github.com/blockhouse-san/blockhouse/node/feature/users"
	"github.com/blockhouse-san/blockhouse/node/feature/verification"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumegroups"
	"github.com/blockhouse-san/blockhouse/node/feature/volumerecovery"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/feature/watch"
)

// features holds the features of a member.
type features struct {
	// all lists the features. Loops and leader tasks are started in this order.
	all []feature.Feature
	// workerHandlers holds the handlers of all worker requests, by kind.
	workerHandlers map[string]feature.WorkerHandler

	// The member also calls these features directly.
	access     *access.Access
	acks       *problems.Acks
	backups    *clustersave.Backups
	diagnosis  *diagnosis.Diagnosis
	partitions *quorum.Partitions
	joins      *join.Joins
	netChecks  *netcheck.Checker
	restarts   *upgrade.Restarts
	sessions   *targets.Sessions
	shutdown   *shutdown.Shutdown
	refusals   *targets.RefusedLogins
	users      *users.Users
	volumes    *volumes.Managers

	volumeBackups *volumebackup.Backups
	recovery      *volumerecovery.Recovery
}

// deps returns the dependencies from which the features are built.
func (m *member) deps() feature.Deps {
	return feature.Deps{
		Base: m.base, Context: m.ctx, Raft: m.raft, Table: m.table, Lead: m.leader, Keys: m.keys, Workers: m.workers,
		View: m.view, LastKnown: m.lastKnown, Identity: m.id, Votes: m.votes, Standing: m.d.standing, Life: m.mux.Life,
		Arbiter: func() *api.Arbiter { return m.votes.Status(true) },
	}
}

// makeFeatures creates the features. They depend on all other components of the member.
func (m *member) makeFeatures() {
	deps, self := m.deps(), memberAdapter{m}
	m.diagnosis = diagnosis.New(deps, func() map[string]bool { return m.netChecks.ExitedProcesses() })
	deps.Findings, deps.MayBeImpaired = m.diagnosis.Current, m.diagnosis.MayBeImpaired
	m.shutdown = shutdown.New(deps, func() []feature.Feature { return m.features.all })
	deps.BeginShutdown = m.shutdown.Begin
	m.access = access.New(deps, &m.d.audit)
	m.auth = newAuthorizer(m)
	m.acks = problems.New(deps, m.fullStatus)
	m.keys.Ended = m.access.EndedByRotation
	// Volumes and filesystems call each other, and every manager keeps a copy of deps.
	managed := new(struct{ feature.ManagedFilesystems })
	deps.Filesystems = managed
	m.volumes = volumes.New(deps)
	gfs2, implementation := filesystems.New(deps, m.volumes)
	managed.ManagedFilesystems = implementation
	m.sessions = &targets.Sessions{Base: m.base, Workers: m.workers, Table: m.table, View: m.view}
	logins := &targets.Logins{Deps: deps, Sessions: m.sessions}
	accounts := &targets.Accounts{Base: m.base, ID: m.id, Keys: m.keys, Catalog: m.volumes.Catalog, Settle: deps.Settle,
		Logins: logins, View: m.view}
	m.users = users.New(deps, m.access, m.volumes.Catalog, m.apiHosts, func() http.Handler { return m.handler })
	m.refusals = &targets.RefusedLogins{Deps: deps}
	fences := fencing.New(deps, m.fencer)
	m.joins = join.New(deps, self, accounts, fences, m.volumes.Primaries, m.volumes.Replicas)
	m.partitions = quorum.NewPartitions(deps, self, m.rules, m.laterIncarnations, m.readOnly)
	m.restarts = upgrade.NewRestarts(deps, func() { m.kick() })
	m.backups = clustersave.New(deps, m.d.restorer())
	m.volumeBackups = volumebackup.New(deps, m.volumes.Loader, m.volumes.Editor)
	m.recovery = volumerecovery.New(deps, m.volumes, m.volumeBackups)
	verifier := verification.New(deps, m.volumes)
	m.volumes.Lister.Backups = m.volumeBackups.OfVolume
	m.joins.RefuseLeave = m.volumeBackups.RefuseLeave
	haServices, definer := services.New(deps)
	diskClaims := claims.New(deps)
	m.netChecks = &netcheck.Checker{Base: m.base, ID: m.id, Mux: m.mux, Files: m.files, NewKeys: m.gossipKeysChanged,
		Network: m.network, Advertised: m.advertised, Console: diskClaims.ConsoleMessage,
		Voters: func() []string { return m.raft.Configuration().Voters() }}

	// Add a new feature to this list.
	m.features.all = slices.Concat([]feature.Feature{
		m.joins.Feature(),
		volumegroups.New(deps),
		addressFeature(deps, m.addresses, m.netChecks),
		quorum.NewVoting(deps, m.disk),
		m.partitions.Feature(),
		m.restarts.Feature(),
		m.shutdown.Feature(),
		keyFeature(m.keys),
		m.backups.Feature(),
		fences.Feature(),
		m.access.Feature(),
		m.users.Feature(),
		m.acks.Feature(),
		notify.New(deps, m.acks.Snapshot),
		cmanconf.New(deps, fences).Feature(),
		{Routes: accounts.Routes},
		{Routes: m.sessions.Routes},
		m.refusals.Feature(),
		overview.New(deps, m.status, func() []feature.Feature { return m.features.all }, m.auth.mayCall),
		erasures.New(deps, func() []feature.Feature { return m.features.all }),
		watch.New(deps, m.auth.mayCall),
	}, m.volumes.Features(), []feature.Feature{
		verifier.Feature(),
		m.recovery.Feature(),
		targets.New(deps, m.volumes.Catalog, m.volumes.Creator, logins),
		upgrade.New(deps),
		migration.New(deps, m.d.start, verifier.VerifyAll),
		{Problems: m.oldPeers.Problems},
		maintenance.New(deps, m.volumes.Primaries),
		relocation.New(deps),
		paths.New(deps),
		listeners.New(deps),
		m.diagnosis.Feature(),
		clustercheck.New(deps, fences.DeviceStatuses),
		disks.New(deps),
		images.New(deps, m.volumes.Catalog, m.volumes.Loader),
		scratchvolumes.New(deps, m.volumes.Creator),
		snapshots.New(deps, m.volumeBackups.BackingUp),
		allowance.New(deps),
		gfs2,
		capacity.New(deps, &m.meter),
		history.New(deps, &m.meter),
		lockspaces.New(deps),
		lockspaces.Stalls(deps),
		diskClaims.Feature(),
		m.volumeBackups.Feature(),
		schedules.New(deps, verifier, m.backups, m.volumeBackups, definer),
		haServices,
		shares.New(deps, m.volumes.Creator, definer),
		isns.New(deps),
		site.New(deps, m.volumeBackups, m.recovery, definer, logins),
	})

	m.workerHandlers = map[string]feature.WorkerHandler{}
	for _, f := range m.features.all {
		maps.Copy(m.workerHandlers, f.WorkerRequests)
	}
}

// addressFeature returns the routes and background work of the address book and the network checks.
// Those packages cannot build a Feature themselves, because node/core does not import node/feature.
func addressFeature(deps feature.Deps, book *addrbook.Book, checks *netcheck.Checker) feature.Feature {
	return feature.Feature{
		Routes:      book.Routes,
		Name:        status.LinkQualityFeature,
		NodeReport:  checks.BadLinks,
		Loops:       feature.Loops(checks.Probe, checks.Gossip),
		LeaderTasks: []leader.Task{deps.InfrequentTask("record node addresses", book.UpdateRecords)},
	}
}

// keyFeature is like addressFeature, for the key ring.
func keyFeature(keys *keyring.Ring) feature.Feature {
	return feature.Feature{
		Name:        volumekey.Feature,
		Machine:     fsm.Config,
		WorkerState: func(v machines.View) any { return keys.MasterKeys(v) },
		Routes:      keys.Routes,
		Tasks:       func(status.View) []api.Task { return keys.Tasks() },
		Loops:       feature.Loops(keys.KeepSealingKey, keys.KeepCertificate, keys.KeepServerCertificate, keys.Follow),
		LeaderTasks: []leader.Task{
			{Name: "rotate the cluster's keys", Every: leader.SlowInterval, Limit: 15 * time.Second, Run: keys.AdvanceRotation},
		},
	}
}

// prepareStop waits for everything that depends on this node, and runs the Stopping functions of all
// features. It calls progress every second meanwhile.
func (m *member) prepareStop(progress func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		m.shutdown.Await(m.ctx)
		for _, p := range m.features.all {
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

// leaderTasks returns the leader tasks of all features.
func (m *member) leaderTasks() (out []leader.Task) {
	for _, p := range m.features.all {
		out = append(out, p.LeaderTasks...)
	}
	return out
}
