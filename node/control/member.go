package control

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/selffence"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
	"github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
	"github.com/blockhouse-san/blockhouse/node/feature/shares"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	svcsupervisor "github.com/blockhouse-san/blockhouse/service/supervisor"
)

// member holds everything that depends on the node's identity in a cluster. It is opened once, and
// closed before the node leaves the cluster or the process exits.
type member struct {
	features

	d          *Daemon
	log        *zap.Logger
	id         *identity.Keeper
	files      *pki.Files
	keys       *keyring.Ring
	cluster    *machines.Cluster
	network    *multihome.Network
	mux        *raftlog.Mux
	raft       *raftlog.Node
	workers    *supervisor.Workers
	space      *spaceMonitor
	preview    logPreview
	oldPeers   migration.OldPeers
	meter      capacity.Meter
	granter    *lease.Granter
	fencer     *fencing.Fencer
	selfFence  *selffence.Fence // self-fencing of this node
	disk       *voters.Disk
	table      *lease.Table
	base       localnode.Base // for the features
	leader     *leader.Leader
	addresses  *addrbook.Book
	readChecks checkBatcher
	evicted    evictedLeases
	witness    *lease.Prober
	rules      detect.Config
	apiSrv     *http.Server
	guard      *httpapi.Guard // protects the API port
	auth       *authorizer
	handler    http.Handler // serves /v1 on the socket and the port
	refused    *prometheus.CounterVec
	eventKick  chan struct{} // a worker has reported something new
	kick       func()        // renews the lease immediately
	report     func()        // sends the node's report to the leader immediately

	ctx               context.Context
	cancel            context.CancelFunc
	wg                sync.WaitGroup
	gone              chan struct{} // closed when this node is no longer a member
	caughtUp          chan struct{} // closed when mu.caughtUp is set
	reopenRequested   chan struct{} // closed to reopen the member on another Raft log
	laterIncarnations quorum.LaterIncarnations
	raftAddress       string // the address with which Raft was opened
	readOnly          bool   // Raft is opened read-only
	votes             *voters.Votes
	admitMu           sync.Mutex
	sealingKeyChanged chan struct{} // the sealing key arrived; the workers need it
	gossipKeysChanged chan struct{} // the gossip keys changed (Identity.Ring)
	changes           *forwarder    // forwards worker requests

	mu struct {
		sync.Mutex
		lease    env.Boot // when this node's lease expires
		asked    env.Boot // when the most recently granted lease was requested
		caughtUp bool     // a leader's read index was reached since this start
		goneWhy  string
		turning  bool
		apart    bool // split brain (Standing.Other): nothing is served
		clients  map[string]*api.Client
	}
}

func raftDir(cfg config.Config) string { return filepath.Join(cfg.DataDir, "raft") }
func pkiDir(cfg config.Config) string  { return filepath.Join(cfg.DataDir, "pki") }

// workersChanged passes a worker's new report on to the leader and to event subscribers.
func (m *member) workersChanged() {
	m.report()
	poke(m.eventKick)
}

func (m *member) identity() identity.Identity { return m.id.Get() }

// incarnation returns the node incarnation that this node presents to its peers.
func (m *member) incarnation() uint64 { return m.identity().Incarnation }

// advertised returns the addresses at which other nodes reach this node.
func (m *member) advertised() members.Addresses { return m.d.advertised(m.identity()) }

// record returns the record of a member for the lease granter. The stamp's index is that of the
// last change to members or fences. A gate opens only on a state that has reached this index.
func (m *member) record(node string) (rec members.Record, stamp ipc.Stamp, known bool) {
	idx := max(m.cluster.Modified(fsm.Members), m.cluster.Modified(fsm.Fence))
	m.cluster.Read(func(v machines.View) {
		rec, known = v.Members.Get(node)
		_, _, epoch, view := v.Members.Cluster()
		stamp = ipc.Stamp{Index: idx, View: view, Epoch: epoch}
	})
	return rec, stamp, known
}

// leaseHolderRecord is like record, for a node that requests a lease. If the Raft log was recovered
// without that node, holder reports it as evicted even before the eviction is committed.
func (m *member) leaseHolderRecord(node string) (members.Record, ipc.Stamp, bool) {
	rec, stamp, known := m.record(node)
	if m.d.standing.MustEvict(node) {
		rec.Status = members.Evicted
	}
	return rec, stamp, known
}

// leaderPeer returns the current Raft leader, with its API address from the cluster state, and
// reports whether this node is the leader.
func (m *member) leaderPeer() (peer, bool) {
	l, _ := m.raft.Leadership()
	if l.ID == "" {
		return peer{}, false
	}
	p := peer{Name: l.ID, Raft: l.Addr}
	m.cluster.Read(func(v machines.View) {
		if r, ok := v.Members.Get(l.ID); ok {
			p.API = r.Addresses.API
		}
	})
	if p.API == "" {
		for _, k := range m.identity().Peers {
			if k.Name == l.ID {
				p.API = k.API
			}
		}
	}
	return p, l.Self && l.ID == m.identity().Node
}

func (m *member) dialLease(ctx context.Context, p peer) (net.Conn, error) {
	if m.isSuspended() {
		return nil, errors.New("split brain: no leases are granted until an operator chooses one partition")
	}
	_, c, err := m.mux.Dial(ctx, p.Raft, raftlog.ALPNLease, p.Name)
	var re *raftlog.RefusedError
	m.keys.RecordDial(p.Name, err)
	m.oldPeers.RecordDial(p.Name, err)
	if errors.As(err, &re) && re.Remote && re.Reason == raftlog.OldIncarnation {
		m.joins.Denied(lease.Denial{Code: lease.Admit, Why: re.Text})
	}
	if errors.As(err, &re) && re.Remote && re.Reason == raftlog.UnknownNode {
		m.joins.RefusedAsUnknown(p.Name)
	}
	if errors.As(err, &re) && re.Remote && re.Reason == raftlog.RemovedNode {
		// The removal is in the peer's Raft log, and this refusal is the only notice of it. A node
		// that was removed while unreachable receives no further entries.
		m.endMembership("this node was removed from the cluster while it was unreachable")
	}
	return c, err
}

// poke wakes the reader of c without blocking.
func poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// closeClients closes the cached API clients, so that later requests to other nodes open new
// connections.
func (m *member) closeClients() {
	m.mu.Lock()
	old := m.mu.clients
	m.mu.clients = map[string]*api.Client{}
	m.mu.Unlock()
	for _, c := range old {
		c.Close()
	}
}

// client returns a client for another node's API. Clients and their connections are cached.
func (m *member) client(p peer) *api.Client {
	inc := m.incarnation()
	key := fmt.Sprintf("%s %s %d", p.Name, p.API, inc)
	m.mu.Lock()
	defer m.mu.Unlock()
	if c := m.mu.clients[key]; c != nil {
		return c
	}
	c := api.DialTLSWith(p.API, m.files.ClientTLS(m.d.clock.Wall, pki.Want{Role: pki.Node, Name: p.Name,
		Former: pki.NamesFunc(func(id pki.Identity) bool { return raftlog.Former(m.cluster, id) })}),
		func(ctx context.Context) (net.Conn, error) { return m.network.Dial(ctx, p.Name, p.API) })
	c.SetHeader(httpapi.Incarnation, fmt.Sprint(inc))
	c.SetHeader(httpapi.Forwarded, m.identity().Node)
	c.SetHeader(httpapi.Life, fmt.Sprint(m.mux.Life()))
	m.mu.clients[key] = c
	return c
}

// forward proxies a request to the leader and reports whether it has written a response. It returns
// false if nothing was sent or the peer is not the leader, in which case a retry is safe. It also
// returns false while this node waits for readmission, together with the error to show if that
// persists.
//
// A read is abandoned after two lease periods without a response. By then the peer is no longer the
// leader, and this node can serve the read itself.
func (m *member) forward(w http.ResponseWriter, r *http.Request, p peer, read bool) (bool, error) {
	body, ok := r.Context().Value(httpapi.KeyBody).([]byte)
	if !ok {
		return false, nil
	}
	var in any
	if len(body) > 0 {
		in = json.RawMessage(body)
	}
	path := r.URL.EscapedPath()
	if r.URL.RawQuery != "" {
		path += "?" + r.URL.RawQuery
	}
	ctx := r.Context()
	if read {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 2*m.d.cfg.Times().TTL)
		defer cancel()
	}
	ctx, responded := localnode.TraceResponse(ctx)
	var out json.RawMessage
	client, err := m.onBehalfOf(r, p)
	if err == nil {
		err = client.Do(ctx, r.Method, path, in, &out)
	}
	if err == nil {
		httpapi.WriteForwarded(w, r, out)
		return true, nil
	}
	if read && ctx.Err() != nil {
		return false, nil
	}
	switch e := api.AsError(err); {
	case e.Code == api.CodeUnreachable && responded() && !read:
		// The leader has handled the request and could not reach something else, such as a
		// backing store. The client needs that error, and a retry would repeat the attempt.
	case e.Code == api.CodeUnreachable || e.Code == api.CodeNoQuorum:
		return false, nil
	case e.Code == api.CodeDenied && e.Reason == "" && m.leaseLeft() <= 0:
		return false, err
	}
	httpapi.WriteError(w, err)
	return true, nil
}

// apply replicates a command through Raft. It fails on a follower, so handlers run on the leader.
func (m *member) apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if err := m.awaitFormat(ctx); err != nil {
		return fsm.Result{}, localnode.NoLeader(err)
	}
	res, err := m.raft.Apply(ctx, c)
	return res, localnode.NoLeader(err)
}

// catchUp requests a read index until the local state has reached one. Only then does it publish
// state to the workers, because the state that Raft restored at startup may be stale (SAFETY §2).
func (m *member) catchUp(ctx context.Context) {
	if mutation.Off(mutation.ControlCatchesUp) {
		m.wg.Go(func() { m.publish(ctx) })
	}
	for ctx.Err() == nil {
		err := m.catchUpOnce(ctx)
		if err == nil {
			break
		}
		m.log.Debug("not caught up with the leader yet", zap.Error(err))
		_ = m.d.clock.Sleep(ctx, 50*time.Millisecond)
	}
	if ctx.Err() != nil {
		return
	}
	if m.base.Format() < clusterformat.Oldest { // only a leader of an older release lets a node catch up with that
		m.refuseOldFormat()
		return
	}
	m.mu.Lock()
	m.mu.caughtUp = true
	close(m.caughtUp)
	m.mu.Unlock()
	m.log.Info("caught up with the leader", zap.Uint64("index", m.cluster.Index()))
	if !mutation.Off(mutation.ControlCatchesUp) {
		m.publish(ctx)
	}
}

func (m *member) catchUpOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.d.cfg.Times().TTL)
	defer cancel()
	idx, err := m.readIndex(ctx)
	if err != nil {
		return err
	}
	return m.raft.WaitApplied(ctx, idx)
}

type readIndexReply struct {
	Index uint64 `json:"index"`
}

// readIndex returns the leader's index for a linearizable read.
func (m *member) readIndex(ctx context.Context) (uint64, error) {
	p, us := m.leaderPeer()
	if us {
		return m.leaderReadIndex(ctx)
	}
	if p.API == "" {
		return 0, errors.New("no leader is known")
	}
	r, err := api.Call(ctx, m.client(p), routeReadIndex, api.None{})
	return r.Index, err
}

// leaderReadIndex is readIndex on the leader. The index includes the migration, if there was one.
func (m *member) leaderReadIndex(ctx context.Context) (uint64, error) {
	if err := m.awaitFormat(ctx); err != nil {
		return 0, err
	}
	return m.raft.ReadIndex(ctx)
}

var routeReadIndex = httpapi.NodeRoute[api.None, readIndexReply]("GET", pathReadIndex, api.ForItself)

func (m *member) readIndexHandler(ctx context.Context, _ api.Principal, _ api.None) (readIndexReply, error) {
	i, err := m.leaderReadIndex(ctx)
	return readIndexReply{i}, err
}

// publish sends the workers a new state whenever the parts of the cluster state that they use have
// changed. It runs until ctx is canceled.
func (m *member) publish(ctx context.Context) {
	var last stateVersion
	var sent ipc.State
	var enc fsmstorage.Encoder
	var began env.Boot
	for {
		_, restores, next := m.cluster.Changed()
		mod := m.stateVersion(restores)
		if mod != last {
			began = m.d.clock.Now()
			// Reuse the sections that have not changed since the last state, because a PERSISTENT
			// RESERVE OUT waits for this step.
			var keepStorage, keepReserved *ipc.State
			if len(sent.Storage) > 0 && mod.restores == last.restores && last.storage == mod.storage {
				keepStorage = &sent
			}
			if len(sent.Reservations) > 0 && mod.restores == last.restores && last.reserved == mod.reserved {
				keepReserved = &sent
			}
			s, err := m.workerState(&enc, keepStorage, keepReserved)
			if _, again, _ := m.cluster.Changed(); err == nil && m.stateVersion(again) != mod {
				s, err = m.workerState(&enc, nil, nil) // the cluster state changed meanwhile
			}
			if err != nil {
				m.log.Error("cannot build the state for the workers", zap.Error(err))
				return
			}
			if s.Incarnation != 0 {
				m.sendWorkerState(s)
				last, sent = mod, s
			}
			env.Throttle(ctx, m.d.clock, began)
		}
		select {
		case <-next:
		case <-m.evicted.expiry(began, m.d.clock.Now()):
			last = stateVersion{}
		case <-m.sealingKeyChanged:
			last = stateVersion{}
		case <-ctx.Done():
			return
		}
	}
}

// stateVersion identifies the version of the cluster state from which a worker state was built.
type stateVersion struct{ members, storage, reserved, locks, services, settings, features, restores uint64 }

func (m *member) stateVersion(restores uint64) stateVersion {
	nouns := uint64(0)
	for _, p := range m.features.all {
		if p.WorkerState != nil {
			nouns = max(nouns, m.cluster.Modified(p.Machine))
		}
	}
	return stateVersion{max(m.cluster.Modified(fsm.Members), m.cluster.Modified(fsm.Fence)),
		m.cluster.Modified(fsm.Storage), m.cluster.Modified(fsm.PR),
		m.cluster.Modified(fsm.Lockspace), m.cluster.Modified(fsm.Service), m.cluster.Modified(fsm.Config), nouns, restores}
}

// workerState builds the state for the workers from the cluster state at one index. If storage or
// reserved is not nil, it is an earlier state in which that section is known to be unchanged, and
// the section is reused.
func (m *member) workerState(enc *fsmstorage.Encoder, storage, reserved *ipc.State) (s ipc.State, err error) {
	id := m.identity()
	var st *fsmstorage.State
	m.cluster.Read(func(v machines.View) {
		ms := v.Members.State()
		s = ipc.State{Stamp: ipc.Stamp{Index: v.Index, View: ms.View, Epoch: ms.Epoch}, Node: id.Node,
			Cluster: ms.Name, UUID: ms.UUID, Format: v.Settings.Format(), SealingKey: id.ClusterKey}
		if id.Next != nil || id.Old != nil { // a key rotation is in progress
			if k := id.Sealing(keyring.Wanted(v)); len(k) > 0 {
				s.SealingKey = k
			}
		}
		if r := ms.Members[id.Node]; r != nil {
			s.Index, s.Incarnation = r.Index, r.Incarnation
			if !m.isAdmittedAs(r) {
				s.Incarnation = 0
			}
		}
		// The workers only enforce decisions and have no use for join tokens.
		ms.Tokens = nil
		m.evicted.hide(ms, m.d.clock.Now(), v.Fencing.ProvedStop)
		var e1, e3, e4, e5 error
		s.Members, e1 = json.Marshal(ms)
		if storage != nil {
			s.Storage, s.Volumes, s.Targets = storage.Storage, storage.Volumes, storage.Targets
		} else {
			st = v.Storage.Shared()
		}
		if reserved != nil {
			s.Reservations = reserved.Reservations
		} else {
			s.Reservations, e3 = json.Marshal(v.PR.State())
		}
		s.Lockspaces, e4 = json.Marshal(v.Locks.State())
		if sv := v.Services.State(); sv.Used() {
			s.Services, e5 = json.Marshal(sv)
			s.ShareGenerations, s.LastServers = shares.Generations(sv, v), shares.LastServers(v)
		}
		err = errors.Join(e1, e3, e4, e5)
		s.Nouns = map[string]json.RawMessage{}
		for _, p := range m.features.all {
			if p.WorkerState != nil {
				b, e := json.Marshal(p.WorkerState(v))
				s.Nouns[p.Name], err = b, errors.Join(err, e)
			}
		}
	})
	if st != nil && err == nil { // encode outside the state lock: there may be thousands of records
		x, err := enc.Encode(st)
		s.Storage, s.Volumes, s.Targets = x.Rest, x.Volumes, x.Targets
		return s, err
	}
	return s, err
}

// isAdmittedAs reports whether r is the record of an active member that runs this kernel. After a
// reboot, the record describes the previous kernel until the node is admitted (SAFETY §2.16).
func (m *member) isAdmittedAs(r *members.Record) bool { return r.Active() && r.BootID == m.d.bootID }

// onGrant accepts a granted lease, provided that the local state has reached the index that the
// leader requires.
func (m *member) onGrant(end env.Boot, g lease.Grant) {
	m.d.suspended.cancel(m.log)
	m.witness.Probe(g.Ask)
	m.raft.Learn(g.Logs)
	if m.joins.HasStopped() || m.cluster.Index() < g.Stamp.Index && !mutation.Off(mutation.GateWaitsForState) {
		return // by the next renewal, if any, the index will have been applied
	}
	m.mu.Lock()
	if m.mu.apart {
		m.mu.Unlock()
		return
	}
	m.selfFence.Granted(end)
	m.joins.Granted()
	m.mu.asked = max(m.mu.asked, end.Add(-g.TTL))
	ok := m.mu.caughtUp
	if end > m.mu.lease {
		m.mu.lease = end
	}
	m.mu.Unlock()
	if ok {
		m.workers.SetLease(ipc.Lease{Stamp: g.Stamp, End: m.d.embedded.machineTime(end)})
	}
}

// followMembership keeps the identity on disk consistent with the cluster state, and detects when
// this node is no longer a member.
func (m *member) followMembership(ctx context.Context) {
	var view uint64 // the view in which the open streams were last checked
	for {
		_, _, next := m.cluster.Changed()
		// Check this before reading the state, because a state read before catching up may not
		// include this node.
		caught := m.isCaughtUp()
		id := m.identity()
		var rec members.Record
		var now uint64
		var known, empty bool
		var peers []peer
		var ms *members.State
		m.cluster.Read(func(v machines.View) {
			ms = v.Members.State()
			empty, now = ms.UUID == "", ms.View
			if r := ms.Members[id.Node]; r != nil {
				rec, known = r.Clone(), true
			}
			for _, r := range ms.List() {
				if r.Name != id.Node && r.Status != members.Left {
					peers = append(peers, localnode.PeerOf(r.Name, r.Addresses))
				}
			}
		})
		if now != view {
			view = now
			m.mux.Recheck() // a removed node may still have open streams
		}
		if known {
			if err := m.id.Admitted(rec.Incarnation); err != nil {
				m.log.Error("cannot save the node identity file", zap.Error(err))
			}
			err := m.id.Amend(func(id *identity.Identity) bool {
				if !caught {
					return false
				}
				moved := id.Learn(rec, peers)
				moved = m.d.recordAddress(id) || moved
				return id.LearnSigners(ms, keyring.Signs) || moved
			})
			if err != nil {
				m.log.Error("cannot save the node identity file", zap.Error(err))
			}
		}
		if caught && !empty && (!known || rec.Status == members.Left) {
			why := "this node was removed from the cluster"
			if known {
				why = "this node has left the cluster"
			}
			m.endMembership(why)
			return
		}
		then := m.caughtUp
		if caught {
			then = nil
		}
		select {
		case <-next:
		case <-then:
		case <-ctx.Done():
			return
		}
	}
}

// endMembership notifies the daemon, at most once, that this node is no longer a member.
func (m *member) endMembership(why string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.goneWhy == "" {
		m.mu.goneWhy = why
		close(m.gone)
	}
}

// leaseLeft returns the time until this node's lease expires.
func (m *member) leaseLeft() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.lease.Sub(m.d.clock.Now())
}

// stoppedCleanly reports whether this node was absent only because of a clean stop. Once this
// process has held a lease, an eviction must have another cause.
func (m *member) stoppedCleanly() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.d.wasStopped && m.mu.lease == 0
}

// leaseRequestedAt returns the time at which the most recently granted lease was requested.
func (m *member) leaseRequestedAt() env.Boot {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.asked
}

// hasHeldLease reports whether this process has held a lease.
func (m *member) hasHeldLease() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.lease != 0
}

// noteLeaseRequest records a lease request that this node has received, whether or not it is the
// leader.
func (m *member) noteLeaseRequest(r lease.Renewal) {
	m.joins.NoteLeaseRequest(r)
	m.leader.NoteProgress(r)
	m.addresses.HintFromRenewal(r)
}

func (m *member) isCaughtUp() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.caughtUp
}

// renewal returns the report that this node sends with every lease renewal.
func (m *member) renewal() lease.Renewal {
	id := m.identity()
	r := lease.Renewal{Node: id.Node, Arbiter: m.d.standing.Get().Version, Incarnation: id.Incarnation,
		BootID: m.d.bootID, Applied: m.cluster.Index(),
		Format: machines.Format, Workers: map[string]api.Worker{}, Found: m.witness.Fresh(), Unfence: m.fencer.Pending()}
	if now := m.space.latest.Load(); now != nil {
		r.Space, r.Room = now.Volumes.Free+now.Volumes.Deleted, *now
	}
	r.Stay = m.restarts.Restarting()
	if term, last, ok := m.raft.Contact(); ok {
		r.Term, r.Free = term, m.d.clock.Now().Sub(last)
	}
	r.Log, _ = m.raft.Position()
	r.SelfFence, _ = m.selfFence.State()
	r.Clock = m.d.clock.Wall().Unix()
	r.Unreached, r.Keys = m.netChecks.Unreached(), m.keys.Report()
	r.FailedLinks = m.netChecks.FailedLinks()
	r.Mounts, r.Addresses = kernelstate.Mounts("/"), m.listening()
	r.Addresses.Alt = m.d.cfg.Listen.AdvertiseAlt
	for _, k := range m.workers.Kinds {
		if _, began := m.workers.Report(k.Name); k.Needed != nil && !began {
			continue
		}
		r.Workers[string(k.Name)] = m.workerStatus(k.Name)
	}
	if d, ok := m.workers.Storage(); ok {
		r.Volumes, r.Sessions, r.Reports = m.space.allocated.addTo(d.Volumes), d.Sessions, maps.Clone(d.Said)
	}
	for _, p := range m.features.all {
		if p.NodeReport != nil {
			r.Reports.Add(p.Name, p.NodeReport())
		}
	}
	return r
}

// acceptRenewal processes a renewal that the leader is about to grant. It returns false if the
// lease must not be granted.
func (m *member) acceptRenewal(r lease.Renewal) bool {
	if r.Format < m.base.RequiredFormat() { // a new leader may have screened the renewal against an older state
		return false
	}
	l, _ := m.raft.Leadership()
	before, ok := m.table.RecordRenewal(r, l.Term, m.raft.Configuration().Voters())
	if ok {
		m.raft.Learn(map[string]raftlog.Position{r.Node: r.Log})
		m.leader.Watch(r)
		m.volumes.Recorder.EmitCheckEvents(r.Node, before, r.Volumes)
	}
	return ok
}

// acceptReport processes a report that a member has sent between two renewals.
func (m *member) acceptReport(r lease.Renewal) {
	if before, ok := m.table.RecordReport(r); ok {
		m.volumes.Recorder.EmitCheckEvents(r.Node, before, r.Volumes)
	}
}

func (m *member) workerStatus(k ipc.Kind) api.Worker {
	w := api.Worker{Kind: string(k), State: "down"}
	rep, ok := m.workers.Report(k)
	if !ok || !rep.Connected {
		return w
	}
	w.PID, w.Incarnation, w.Index, w.State = rep.PID, rep.Incarnation, rep.Highest.Index, rep.Gate
	if w.State == "" {
		w.State = "starting"
	}
	if k == ipc.Storage {
		if d, ok := m.workers.Storage(); ok {
			w.Index, w.Error, w.Portals = d.Applied, d.Error, d.Portals
		}
	}
	w.Cgroups = k == ipc.Services && svcsupervisor.Cgroups()
	w.Started = m.d.startedAt(rep.Start)
	return w
}

// onLeader returns a handler that runs h on the leader. A follower forwards the request. If no
// leader can serve a read, this node serves it and marks the result as stale.
func (m *member) onLeader(read bool, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), httpapi.TimeoutOf(r.Context()))
		defer cancel()
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, httpapi.MaxBody))
		if err != nil {
			httpapi.WriteError(w, api.Errorf(api.CodeUsage, "", "read the request: %v", err))
			return
		}
		ctx = context.WithValue(ctx, httpapi.KeyBody, body)
		r = r.WithContext(ctx)
		r.Body = io.NopCloser(bytes.NewReader(body))
		var refused error // why the leader rejects this node's requests
		const pause = 20 * time.Millisecond
		for waited := time.Duration(0); ; waited += pause {
			p, us := m.leaderPeer()
			if us && !read {
				if r, err := m.auth.authorizeChange(r); err != nil {
					httpapi.WriteError(w, err)
				} else {
					h.ServeHTTP(w, r)
				}
				return
			}
			if us || read && r.Header.Get(httpapi.Forwarded) != "" {
				h.ServeHTTP(w, r)
				return
			}
			if p.API != "" && p.Name != m.identity().Node && r.Header.Get(httpapi.Forwarded) == "" {
				began := m.d.clock.Now()
				var done bool
				if done, refused = m.forward(w, r, p, read); done {
					return
				}
				if read && m.d.clock.Now().Sub(began) > m.d.cfg.Times().TTL {
					h.ServeHTTP(w, r)
					return
				}
			}
			if read && waited >= 200*time.Millisecond {
				h.ServeHTTP(w, r)
				return
			}
			// An election takes a second or two. Wait for it, so that the user does not have to
			// retry.
			if !read && waited > 6*m.d.cfg.Times().Heartbeat {
				if refused != nil {
					httpapi.WriteError(w, refused)
					return
				}
				httpapi.WriteError(w, api.Errorf(api.CodeNoQuorum, "clusteradm quorum show",
					"the cluster has no quorum, so changes are not possible; at least %d voters must be online",
					len(m.raft.Configuration().Voters())/2+1))
				return
			}
			if m.d.clock.Sleep(ctx, pause) != nil {
				httpapi.WriteError(w, api.Errorf(api.CodeTimeout, "clusteradm quorum show",
					"timed out waiting for the leader to respond"))
				return
			}
		}
	})
}

// workerRequest handles a worker's request to change the cluster state.
func (m *member) workerRequest(ctx context.Context, k ipc.Kind, r ipc.Request) ipc.Reply {
	rep := ipc.Reply{Seq: r.Seq}
	if q, ok := ipc.FindRequest(r.Kind); !ok || q.Worker != k {
		rep.Error = "unknown worker request " + r.Kind
		return rep
	}
	for ctx.Err() == nil {
		idx, err := m.changes.forward(ctx, r)
		if err == nil {
			rep.Index = idx
			return rep
		}
		e := httpapi.Error(err)
		switch {
		case slices.Contains([]api.Code{api.CodeNoQuorum, api.CodeTimeout, api.CodeUnreachable, api.CodeInternal}, e.Code),
			e.Code == api.CodeDenied && m.leaseLeft() <= 0: // not readmitted yet
			_ = m.d.clock.Sleep(ctx, 100*time.Millisecond) // requests are idempotent, so retry
		default:
			rep.Error, rep.Code = e.Message, string(e.Code)
			return rep
		}
	}
	rep.Error = "the control process is shutting down"
	return rep
}

// workerCommand returns the command that starts a worker. The worker writes its output to this
// process's standard error.
func (d *Daemon) workerCommand(k ipc.Kind) *exec.Cmd {
	p := run.Program{Args: []string{d.exe, "worker", string(k), "--config", d.cfgPath},
		Stdout: d.binary.Stderr(), Stderr: d.binary.Stderr()}
	// The systemd notification socket belongs to the control process. A worker may outlive that
	// process and must not use the socket.
	for _, kv := range d.binary.Environ() {
		if !strings.HasPrefix(kv, "NOTIFY_SOCKET=") && !strings.HasPrefix(kv, "WATCHDOG_") {
			p.Env = append(p.Env, kv)
		}
	}
	return p.Command()
}
