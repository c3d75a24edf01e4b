package control

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/selffence"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// openMember starts the components of a member in dependency order. member.close stops them in
// reverse order.
func openMember(d *Daemon, id identity.Identity) (_ *member, err error) {
	m := newMember(d, id)
	var undo []func()
	defer func() {
		if err != nil {
			for _, f := range slices.Backward(undo) {
				f()
			}
		}
	}()

	if err := m.openKeys(); err != nil {
		return nil, err
	}
	if m.cluster, err = machines.New(m.log); err != nil {
		return nil, err
	}
	if err := d.reg.Register(m.refused); err != nil {
		return nil, err
	}
	undo = append(undo, func() { d.reg.Unregister(m.refused) })
	if m.readOnly, err = d.mustOpenReadOnly(id); err != nil {
		return nil, err
	}
	m.network = multihome.New(multihome.Config{Hosts: m.hosts, First: m.firstAddresses, MayDial: m.checkAddress,
		Heartbeat: d.cfg.Times().Heartbeat, Log: m.log, TellsBusy: func() (tells bool) {
			m.cluster.Read(func(v machines.View) { tells = v.Settings.Format() >= clusterformat.BusyLinks })
			return tells
		}})
	undo = append(undo, m.network.Close)
	if err := m.openMux(); err != nil {
		return nil, err
	}
	undo = append(undo, func() { _ = m.mux.Close() })
	if err := m.openLog(); err != nil {
		return nil, err
	}
	undo = append(undo, func() { _ = m.raft.Close() })

	agents, err := newAgents(d, id)
	if err != nil {
		return nil, err
	}
	m.addresses.Mux, m.addresses.Raft = m.mux, m.raft
	m.ctx, m.cancel = context.WithCancel(context.Background())
	undo = append(undo, m.cancel)
	renew := m.makeLeases()
	m.makeCore(agents)
	m.makeFeatures()
	m.leader.Duties = m.leaderTasks()

	if err := m.listen(); err != nil {
		return nil, err
	}
	m.start(renew)
	return m, nil
}

// newMember returns a member with only the components that have no dependencies.
func newMember(d *Daemon, id identity.Identity) *member {
	m := &member{d: d, id: identity.Keep(id, d.cfg.DataDir), log: d.log.With(zap.String("node", id.Node)),
		gone: make(chan struct{}), caughtUp: make(chan struct{}), reopenRequested: make(chan struct{}),
		laterIncarnations: make(quorum.LaterIncarnations, 1),
		sealingKeyChanged: make(chan struct{}, 1), gossipKeysChanged: make(chan struct{}, 1), eventKick: make(chan struct{}, 1)}
	m.mu.clients = map[string]*api.Client{}
	m.mu.apart = d.standing.Get().Other != nil
	m.selfFence = selffence.New(d.cfg, id.Node, d.bootID, d.clock, m.log)
	m.refused = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "blockhouse_refused_total",
		Help: "API requests refused, by port and reason."}, []string{"port", "reason"})
	m.base = newBase(m)
	m.space = newSpaceMonitor(m)
	m.rules = detect.Default(d.cfg.Times().TTL)
	m.table = lease.NewTable(m.rules, d.clock)
	m.addresses = newAddressBook(m)
	return m
}

func newAddressBook(m *member) *addrbook.Book {
	return &addrbook.Book{Base: m.base, ID: m.id, Table: m.table, ConfigPath: m.d.cfgPath, Advertised: m.advertised,
		CheckOwn: m.checkAddress, Doubled: func(n string) bool { return m.joins.HasClone(n) }, Renew: func() { m.kick() }}
}

// openKeys loads the node's certificate. If the node holds the CA key, openKeys also renews the
// certificate as needed, before any peer is contacted.
func (m *member) openKeys() (err error) {
	if m.files, err = pki.LoadFiles(pkiDir(m.d.cfg)); err != nil {
		return fmt.Errorf("load keys: %w", err)
	}
	m.keys = newKeys(m)
	if !identity.HasAuthority(m.d.cfg.DataDir) {
		return nil
	}
	if err := m.keys.RenewCertificate(context.Background()); err != nil {
		m.log.Warn("cannot renew this node's certificate yet", zap.Error(err))
	}
	return nil
}

// openMux creates the multiplexer of the cluster port. It accepts no connections until listen is
// called.
func (m *member) openMux() (err error) {
	m.mux, err = raftlog.NewMux(raftlog.MuxConfig{Files: m.files, Cluster: m.cluster, BootID: m.d.bootID,
		Incarnation: m.incarnation, Life: m.d.standing.Get().Incarnation, Newer: m.laterIncarnations.Report,
		RequiredFormat: m.d.start.Required,
		Now:            m.d.clock.Wall, Log: m.log.Named("stream"), Registerer: m.d.reg, Network: m.network})
	return err
}

func (m *member) openLog() (err error) {
	m.raftAddress = m.advertised().Raft
	m.raft, err = raftlog.Open(raftlog.Config{Dir: raftDir(m.d.cfg), Name: m.identity().Node, Address: m.raftAddress,
		Profile: raftlog.Profile(m.d.cfg.Profile), Mux: m.mux, Cluster: m.cluster, Log: m.log.Named("raft"), Shut: m.readOnly,
		Locate: raftlog.LocatorFunc(m.addresses.Locate)})
	return err
}

// makeLeases creates both sides of the node lease protocol: the granter, and the renewer of this
// node's own lease.
func (m *member) makeLeases() *lease.Renewer {
	d, times := m.d, m.d.cfg.Times()
	m.granter = lease.NewGranter(lease.Granter{TTL: times.TTL, Clock: d.clock, Log: m.log, Verify: m.awaitCurrentState,
		Leader: m.leaderPeer,
		Member: m.leaseHolderRecord, Heard: m.acceptRenewal, Reported: m.acceptReport, Spoke: m.noteLeaseRequest,
		Came: m.table.RecordArrival, Ask: m.table.SuspectsToProbe, Logs: m.raft.Logs,
		Lost: m.table.Hint, Screen: func(r lease.Renewal) (bool, *lease.Denial) { return m.joins.Screen(r) }})
	leader := func() (peer, bool) {
		p, _ := m.leaderPeer()
		return p, p.Raft != ""
	}
	renew := &lease.Renewer{Interval: times.Renew, TTL: times.TTL, Clock: d.clock, Log: m.log, Leader: leader,
		Peers: m.addresses.Peers,
		Dial:  m.dialLease, Fill: m.renewal, Granted: m.onGrant, Denied: func(d lease.Denial) { m.joins.Denied(d) },
		Kick: make(chan struct{}, 1), Report: make(chan struct{}, 1), Format: m.base.Format}
	m.kick, m.report = func() { poke(renew.Kick) }, func() { poke(renew.Report) }
	m.witness = &lease.Prober{Clock: d.clock, Context: m.ctx, Patience: times.TTL / 2, Dial: m.addresses.Dial, Kick: m.kick}
	return renew
}

// makeCore creates the components on which all features depend: workers, fencing, votes and the
// leader.
func (m *member) makeCore(agents *agent.Runner) {
	d, id := m.d, m.identity()
	m.changes = &forwarder{m: m}
	m.workers = supervisor.New(supervisor.Config{Hello: ipc.ControlHello{Incarnation: d.incarnation, Node: id.Node,
		Cluster: id.UUID, PID: os.Getpid()},
		Kinds: supervisor.Of(d.cfg.Roles), RunDir: d.cfg.RunDir, Binary: d.binary, Command: d.workerCommand,
		Request: m.workerRequest, Changed: m.workersChanged, Clock: d.clock, Log: m.log, Configured: &d.cfg})
	m.fencer = &fencing.Fencer{Base: m.base, Agents: agents, SealingKey: m.keys.SealingKey}
	m.disk = voters.NewDisk(m.base)
	m.votes = &voters.Votes{Base: m.base, Raft: m.raft, Table: m.table, Rules: m.rules, Standing: d.standing,
		SealingKey: m.keys.SealingKey, Renew: m.workersChanged}
	m.leader = leader.New(m.ctx, leader.Deps{Base: m.base, Raft: m.raft, Table: m.table, Rules: m.rules, Votes: m.votes,
		Sight: m.disk.NodeState, CanFence: m.fencer.Ready,
		Rebooted: func(node, bootID string) bool { return m.joins.Rebooted(node, bootID) },
		Begin:    []func(context.Context){m.migrate, m.onBecomeLeader}, Beside: []func(context.Context){m.votes.MaintainArbiter}})
}

// listen starts accepting connections on the cluster port and the API port.
func (m *member) listen() error {
	m.mux.Handle(raftlog.ALPNProbe, func(context.Context, raftlog.Peer, net.Conn) {})
	m.mux.Handle(raftlog.ALPNLease, func(hctx context.Context, p raftlog.Peer, c net.Conn) {
		if err := m.granter.Serve(hctx, p.Node, c); err != nil && hctx.Err() == nil {
			m.log.Debug("lease connection of a member closed", zap.String("peer", p.Node), zap.Error(err))
		}
	})
	if err := m.mux.Listen(m.d.cfg.Listen.Raft); err != nil {
		return err
	}
	m.handler = m.routes()
	m.keys.OpenServerCertificate()
	return m.listenAPI()
}

// start launches the goroutines that run until close.
func (m *member) start(renew *lease.Renewer) {
	run := []func(context.Context){m.granter.Run, m.catchUp, renew.Run, m.workers.Run, m.reportWorkerState,
		m.space.run, m.leader.Run, m.followAddress,
		m.followMembership, m.fetchEvents, func(ctx context.Context) { m.disk.Run(ctx, m.identity().UUID) }}
	for _, p := range m.features.all {
		run = append(run, p.Loops...)
	}
	for _, f := range run {
		m.wg.Go(func() { f(m.ctx) })
	}
	m.selfFence.Start(m.ctx)
}

// newKeys returns the key ring through which m uses and rotates the cluster's keys.
func newKeys(m *member) *keyring.Ring {
	return &keyring.Ring{Base: m.base, Files: m.files, ID: m.id, Table: m.table, Admitting: &m.admitMu, Hosts: m.apiHosts,
		Life: func() uint64 { return m.mux.Life() }, Renewed: m.closeClients, Recheck: func() { m.mux.Recheck() },
		NewGossip: func() { poke(m.gossipKeysChanged) },
		NewSeal:   func() { poke(m.sealingKeyChanged) }, Renew: func() { m.kick() }}
}

// close stops all components of a member. The worker processes keep running.
func (m *member) close() error {
	m.cancel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	err := m.apiSrv.Shutdown(ctx)
	if err != nil {
		err = m.apiSrv.Close()
	}
	m.guard.Log.Close()
	m.wg.Wait()
	m.witness.Wait()
	m.selfFence.Wait()
	err = errors.Join(err, m.raft.Close(), m.mux.Close())
	m.network.Close()
	m.d.reg.Unregister(m.refused)
	for _, c := range m.mu.clients {
		c.Close()
	}
	return err
}
