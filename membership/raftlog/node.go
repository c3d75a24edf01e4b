// Package raftlog runs the cluster's Raft log. It uses hashicorp/raft, with the log in boltdb, the
// snapshots in files and the transport on the cluster port. It also contains the policy that
// chooses the voters. Package fsm interprets the log entries.
//
// The package does not enforce that policy by itself. node/ applies the changes that PlanVoters
// proposes, transfers leadership before a planned leave, and reads with ReadIndex and WaitApplied.
package raftlog

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// Profile names a set of timings.
type Profile string

// These are the timing profiles.
const (
	Normal Profile = "normal"
	Fast   Profile = "fast"
	WAN    Profile = "wan"
)

// Heartbeat returns the heartbeat and election timeout, or 0 for an unknown profile.
func (p Profile) Heartbeat() time.Duration { return config.Heartbeat(string(p)) }

// Config configures a Node.
type Config struct {
	Dir     string            // log, votes and snapshots; created if missing
	Name    string            // name of this node, used as its Raft ID
	Address string            // host:port that peers dial; the mux's port
	Profile Profile           // "" = Normal
	Mux     Port              // Open registers ALPNRaft, Close unregisters it
	Cluster *machines.Cluster // state machine; one Node uses it at a time
	Log     *zap.Logger
	Clock   env.Clock // nil selects the system clock
	// Locate supplies the current addresses of nodes. If it is nil, the addresses in the Raft
	// configuration are used.
	Locate Locator
	// Shut opens the node for reading only, without participating in Raft, as after Node.Shut.
	Shut bool

	// These fields control snapshots. Zero values select Raft's defaults: a threshold of 8192
	// entries, an interval of 120 s, and 10240 trailing entries kept after a snapshot.
	SnapshotThreshold uint64
	SnapshotInterval  time.Duration
	TrailingLogs      uint64

	readOnly bool // opening the store for writing already changes its file
}

// Port is the part of the cluster port that Raft uses. Mux implements it, and the simulator has an
// implementation without sockets.
type Port interface {
	Dial(ctx context.Context, addr, alpn, node string) (Peer, net.Conn, error)
	Handle(alpn string, h Handler)
}

// Leadership is this node's view of the current leader.
type Leadership struct {
	ID, Addr string // "" = no leader known
	Self     bool   // this node leads and its leader loop runs
	Term     uint64
}

// NotLeaderError is returned by calls that only the leader can serve. If no leader is known, it
// wraps fsm.ErrNoQuorum.
type NotLeaderError struct {
	ID, Addr string // the leader; "" if unknown
}

func (e *NotLeaderError) Error() string {
	if e.ID == "" {
		return "no leader is known: the cluster has no quorum or is electing a leader; run clusteradm quorum show"
	}
	return fmt.Sprintf("this node is not the leader; the leader is node %s at %s", e.ID, e.Addr)
}

func (e *NotLeaderError) Unwrap() error {
	if e.ID == "" {
		return fsm.ErrNoQuorum
	}
	return nil
}

// ErrInDoubt is joined to the error of an Apply whose entry may or may not be committed, because
// leadership was lost or the context ended first. Retry with the same request ID.
var ErrInDoubt = errors.New("outcome unknown")

// ErrClosed is returned by calls on a closed node.
var ErrClosed = errors.New("the Raft node is closed")

// Node is the local Raft instance.
type Node struct {
	cfg       Config
	log       *zap.Logger
	raft      *raft.Raft
	ready     atomic.Pointer[raft.Raft] // set once Raft runs; the stream layer may dial earlier
	trans     *contacts
	layer     *stream
	positions *logPositions
	store     *raftboltdb.BoltStore
	cache     *raft.LogCache
	snaps     raft.SnapshotStore
	stop      chan struct{}
	wg        sync.WaitGroup
	notify    chan bool
	// settled is the term in which this leader has committed an entry of its own. Until then, its
	// commit index may lag behind entries that were already acknowledged (Raft dissertation §6.4).
	settled atomic.Uint64

	closing   atomic.Bool
	closeOnce sync.Once
	closeErr  error

	mu struct {
		sync.Mutex
		lead    Leadership
		changed chan struct{} // closed and replaced when lead changes
	}
}

// Open starts the node from the state in Dir. A fresh node stays idle until Bootstrap is called or
// a leader adds it.
func Open(cfg Config) (_ *Node, err error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	if cfg.Mux == nil || cfg.Cluster == nil {
		return nil, errors.New("open Raft: multiplexer and cluster are required")
	}
	n := &Node{cfg: cfg, log: cfg.Log, stop: make(chan struct{}), notify: make(chan bool, 16)}
	n.mu.changed = make(chan struct{})
	var undo []func() error
	defer func() {
		if err == nil {
			return
		}
		for i := len(undo) - 1; i >= 0; i-- {
			err = errors.Join(err, undo[i]())
		}
	}()
	if n.store, n.snaps, err = openStores(&cfg); err != nil {
		return nil, err
	}
	undo = append(undo, n.store.Close)
	hb := cfg.Profile.Heartbeat()
	log := &watchedLog{LogStore: n.store, clock: cfg.Clock, limit: hungHeartbeats * hb}
	if n.cache, err = raft.NewLogCache(512, log); err != nil {
		return nil, fmt.Errorf("open Raft: %w", err)
	}
	rc := cfg.raft()
	if n.positions, err = openLogPositions(&cfg); err != nil {
		return nil, err
	}
	n.layer = newStream(cfg.Mux, cfg.Address, n.splitAddress, n.positions.checkHello)
	n.trans = newContacts(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: n.layer, MaxPool: 3, Timeout: max(4*hb, 2*time.Second), Logger: rc.Logger.Named("transport"),
		MsgpackUseNewTimeFormat: true, ServerAddressProvider: locator{n},
	}), cfg.Clock, n.replicates)
	n.trans.log, n.trans.positions, n.trans.look, n.trans.voters = log, n.positions, n.fetchHello, n.voters
	undo = append(undo, n.closeTransport)
	rc.NotifyCh = n.notify
	if cfg.Shut {
		// A sole voter could elect itself without the transport, so it must never start an
		// election.
		const never = 365 * 24 * time.Hour
		rc.HeartbeatTimeout, rc.ElectionTimeout = never, never
		if err := n.closeTransport(); err != nil {
			return nil, fmt.Errorf("open Raft without a transport: %w", err)
		}
	}
	stable := patientStore{n.store, n.log, func() bool { return n.ready.Load() != nil && !n.closing.Load() }}
	n.raft, err = raft.NewRaft(rc, cfg.Cluster, n.cache, stable, n.snaps, n.trans)
	if err != nil {
		return nil, fmt.Errorf("open Raft: %w", err)
	}
	n.ready.Store(n.raft)
	obs := make(chan raft.Observation, 16)
	n.wg.Go(func() { n.watch(obs) })
	n.wg.Go(n.resignIfStopped)
	n.wg.Go(func() { n.positions.saveLoop(n.stop) })
	if m, ok := cfg.Mux.(interface {
		Tell(end func() (Position, bool))
	}); ok {
		m.Tell(n.Position)
	}
	if !cfg.Shut {
		cfg.Mux.Handle(ALPNRaft, n.layer.handle)
	}
	return n, nil
}

// complete validates the configuration and fills in defaults.
func (c *Config) complete() error {
	if c.Profile == "" {
		c.Profile = Normal
	}
	if c.Clock == nil {
		c.Clock = env.Real{}
	}
	switch {
	case c.Profile.Heartbeat() == 0:
		return fmt.Errorf("open Raft: invalid profile %q: must be normal, fast or wan", c.Profile)
	case c.Name == "" || c.Address == "" || c.Dir == "" || c.Log == nil:
		return errors.New("open Raft: directory, name, address and logger are required")
	}
	return nil
}

// raft returns the configuration for hashicorp/raft.
func (c *Config) raft() *raft.Config {
	hb := c.Profile.Heartbeat()
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(c.Name)
	rc.HeartbeatTimeout, rc.ElectionTimeout, rc.LeaderLeaseTimeout = hb, hb, hb
	rc.CommitTimeout = hb / 10
	// A removed node keeps running so that it can report its removal. node/ handles that case.
	rc.ShutdownOnRemove = false
	rc.Logger = HCLog(c.Log, "")
	rc.NoLegacyTelemetry = true
	if c.SnapshotThreshold > 0 {
		rc.SnapshotThreshold = c.SnapshotThreshold
	}
	if c.SnapshotInterval > 0 {
		rc.SnapshotInterval = c.SnapshotInterval
	}
	if c.TrailingLogs > 0 {
		rc.TrailingLogs = c.TrailingLogs
	}
	return rc
}

// LogPath returns the path of the file in dir that holds the log and the votes.
func LogPath(dir string) string { return filepath.Join(dir, "raft.db") }

// openStores opens the store for the log and votes, and the snapshot store.
func openStores(c *Config) (*raftboltdb.BoltStore, raft.SnapshotStore, error) {
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, nil, fmt.Errorf("open Raft: %w", err)
	}
	path := LogPath(c.Dir)
	store, err := raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			// Only one process can lock the file. A second control process must not wait long for
			// it.
			Timeout: time.Second, ReadOnly: c.readOnly,
			// A freelist stored in the file would be rewritten on every append, so it is rebuilt
			// when the file is opened instead.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
		MsgpackUseNewTimeFormat: true,
	})
	if err != nil {
		return nil, nil, fmt.Errorf("open Raft log %s: %w", path, err)
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(c.Dir, 2, HCLog(c.Log, "").Named("snapshot"))
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("open Raft snapshots: %w", err), store.Close())
	}
	return store, snaps, nil
}

// nodeAt returns the name of the node that has address a in the Raft configuration, or "".
func (n *Node) nodeAt(a raft.ServerAddress) string {
	r := n.ready.Load()
	if r == nil {
		return ""
	}
	name := ""
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.Address == a {
			if name != "" {
				return "" // a duplicate address does not identify a node
			}
			name = string(s.ID)
		}
	}
	return name
}

// replicates reports whether this node is the leader in term and has the peer in its Raft
// configuration.
func (n *Node) replicates(id raft.ServerID, term uint64) bool {
	r := n.ready.Load()
	return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term &&
		slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id })
}

// watch keeps the result of Leadership up to date.
func (n *Node) watch(obs chan raft.Observation) {
	o := raft.NewObserver(obs, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)
	self := false
	for {
		addr, id := n.raft.LeaderWithID()
		n.setLeadership(Leadership{ID: string(id), Addr: string(addr), Self: self, Term: n.raft.CurrentTerm()})
		select {
		case self = <-n.notify:
		case <-obs:
		case <-n.stop:
			return
		}
	}
}

// resignIfStopped transfers leadership while the local state machine is stopped, because a leader
// that cannot apply entries cannot serve any request. It tries at most every ten seconds, because
// the other nodes may have stopped at the same entry.
func (n *Node) resignIfStopped() {
	const pause = 10 * time.Second
	for {
		select {
		case <-n.cfg.Cluster.Stopped():
		case <-n.stop:
			return
		}
		if n.IsLeader() {
			n.log.Error("leader cannot apply Raft entries; transferring leadership", zap.Error(n.cfg.Cluster.Err()))
			ctx, cancel := context.WithTimeout(context.Background(), pause)
			if err := n.LeadershipTransfer(ctx, ""); err != nil {
				n.log.Warn("leadership transfer failed", zap.Error(err))
			}
			cancel()
		}
		select {
		case <-time.After(pause):
		case <-n.stop:
			return
		}
	}
}

func (n *Node) setLeadership(l Leadership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l == n.mu.lead {
		return
	}
	n.mu.lead = l
	close(n.mu.changed)
	n.mu.changed = make(chan struct{})
}

// Leadership returns the current leader and a channel that is closed when the leader changes. It is
// level-triggered, so several changes may be seen as one.
func (n *Node) Leadership() (Leadership, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.lead, n.mu.changed
}

// Leader returns the ID and address of the leader, or empty strings if no leader is known.
func (n *Node) Leader() (id, addr string) {
	a, i := n.raft.LeaderWithID()
	return string(i), string(a)
}

// IsLeader reports whether this node considers itself the leader. Use VerifyLeader to confirm it.
func (n *Node) IsLeader() bool { return n.raft.State() == raft.Leader }

// Bootstrap makes this node the only voter of a new log. It is called once, on an empty Dir, when
// the cluster is created.
func (n *Node) Bootstrap() error {
	err := n.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
		ID: raft.ServerID(n.cfg.Name), Address: raft.ServerAddress(n.cfg.Address), Suffrage: raft.Voter,
	}}}).Error()
	if errors.Is(err, raft.ErrCantBootstrap) {
		return &fsm.Error{Kind: fsm.KindExists, Op: "bootstrap", Object: n.cfg.Dir,
			Why:  "the directory already contains the Raft log of a cluster",
			Next: "use an empty directory, or start clusterd with this one"}
	}
	if err != nil {
		return fmt.Errorf("bootstrap Raft: %w", err)
	}
	return nil
}

// await waits for a future until ctx is done. The future completes at the latest when Raft shuts
// down, so Close can wait for the goroutines of abandoned futures.
func (n *Node) await(ctx context.Context, f raft.Future) error {
	endWith(f, n.stop)
	done := make(chan error, 1)
	n.wg.Go(func() { done <- f.Error() })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endWith sets a future's shutdown channel to gone if it has none. hashicorp/raft 1.8.0 never
// responds to a leadership transfer that is still queued at shutdown. Unlike other futures, that
// future has no shutdown channel, so its Error method would block forever.
func endWith(f raft.Future, gone chan struct{}) {
	v := reflect.ValueOf(f)
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return
	}
	if c := v.Elem().FieldByName("ShutdownCh"); c.IsValid() && c.CanSet() && c.Type() == reflect.TypeOf(gone) && c.IsNil() {
		c.Set(reflect.ValueOf(gone))
	}
}

// enqueueTimeout returns how long a call may wait for Raft's main loop to accept it.
func enqueueTimeout(ctx context.Context) time.Duration {
	d := 10 * time.Second
	if t, ok := ctx.Deadline(); ok {
		d = min(d, time.Until(t))
	}
	return max(d, time.Millisecond)
}

func (n *Node) notLeader() error {
	a, id := n.raft.LeaderWithID()
	if string(id) == n.cfg.Name { // this node is just gaining or losing leadership
		a, id = "", ""
	}
	return &NotLeaderError{ID: string(id), Addr: string(a)}
}

// convertError converts Raft's errors to the errors of this package and of package fsm.
func (n *Node) convertError(op string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fmt.Errorf("%s: %w", op, n.notLeader())
	case errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrAbortedByRestore):
		return fmt.Errorf("%s: %w: %w", op, err, errors.Join(ErrInDoubt, fsm.ErrTimeout))
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return fmt.Errorf("%s: %w: %w", op, err, errors.Join(ErrInDoubt, fsm.ErrTimeout))
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%s: Raft is too busy to accept the request: %w", op, fsm.ErrTimeout)
	case errors.Is(err, raft.ErrRaftShutdown):
		return fmt.Errorf("%s: %w", op, ErrClosed)
	}
	return fmt.Errorf("%s: %w", op, err)
}

// Apply replicates a command and returns the result of applying it locally. On any node but the
// leader it returns a *NotLeaderError. If the state machine rejects the command, the error is
// Result.Err, an *fsm.Error, and Result.Index is set because the rejected entry is committed. If
// the error matches ErrInDoubt, the outcome is unknown.
func (n *Node) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	entry, err := fsm.Encode(c)
	if err != nil {
		return fsm.Result{}, err
	}
	return n.ApplyEntry(ctx, entry)
}

// ApplyEntry is like Apply for a command that is already encoded (see fsm.Encode), which is the
// form in which followers forward commands.
func (n *Node) ApplyEntry(ctx context.Context, entry []byte) (fsm.Result, error) {
	const op = "apply"
	if err := ctx.Err(); err != nil {
		return fsm.Result{}, fmt.Errorf("%s: %w", op, err)
	}
	if !n.IsLeader() {
		return fsm.Result{}, fmt.Errorf("%s: %w", op, n.notLeader())
	}
	// Every member supported the active format when it was activated, or was named as stopped. A voter
	// that reports a lower format is excluded from the cluster, and must not block the others.
	active, _ := n.cfg.Cluster.Formats(nil)
	if err := n.cfg.Cluster.Check(entry, active, active); err != nil {
		return fsm.Result{}, err
	}
	f := n.raft.Apply(entry, enqueueTimeout(ctx))
	if err := n.await(ctx, f); err != nil {
		return fsm.Result{}, n.convertError(op, err)
	}
	res, ok := f.Response().(fsm.Result)
	if !ok {
		return fsm.Result{}, fmt.Errorf("%s: the state machine returned the unexpected type %T", op, f.Response())
	}
	// Followers learn that an entry is committed when they receive the next entry, or otherwise up
	// to a fifth of a heartbeat later. Append an empty entry immediately, so that callers that wait
	// on a follower are not delayed.
	if n.raft.LastIndex() == f.Index() {
		n.raft.Barrier(0)
	}
	return res, res.Err
}

// Barrier returns when all preceding entries have been applied locally. It works only on the
// leader. A new leader calls it before acting on the cluster state.
func (n *Node) Barrier(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	if err := n.await(ctx, n.raft.Barrier(enqueueTimeout(ctx))); err != nil {
		return n.convertError("barrier", err)
	}
	n.settled.Store(term)
	return nil
}

// Settle returns when all entries of earlier terms have been applied locally. It runs Barrier once
// per term, and works only on the leader.
func (n *Node) Settle(ctx context.Context) error {
	if n.settled.Load() == n.raft.CurrentTerm() {
		return nil
	}
	return n.Barrier(ctx)
}

// Term returns this node's current term.
func (n *Node) Term() uint64 { return n.raft.CurrentTerm() }

// VerifyTerm is like VerifyLeader, but also verifies that this node is still in term, so that no
// other node has been leader in between. It is called before each Evict.
func (n *Node) VerifyTerm(ctx context.Context, term uint64) error {
	if err := n.VerifyLeader(ctx); err != nil {
		return err
	}
	if now := n.raft.CurrentTerm(); now != term {
		return fmt.Errorf("verify leader: the current term is %d, not %d: %w", now, term, &NotLeaderError{})
	}
	return nil
}

// VerifyLeader returns nil if a majority confirmed, after the call began, that
// this node leads.
func (n *Node) VerifyLeader(ctx context.Context) error {
	term, begun := n.raft.CurrentTerm(), n.cfg.Clock.Now()
	for {
		if err := n.await(ctx, n.raft.VerifyLeader()); err != nil {
			return n.convertError("verify leader", err)
		}
		if n.trans.confirmMajority(n.Configuration().Voters(), n.cfg.Name, term, begun) {
			return nil
		}
		// Raft counted a response to an older heartbeat, or the term has changed.
		term = n.raft.CurrentTerm()
	}
}

// ReadIndex returns an index for a linearizable read. After WaitApplied for that index, a reader on
// any node sees every command that was acknowledged before ReadIndex was called. It works only on
// the leader, so followers request the index from the leader.
func (n *Node) ReadIndex(ctx context.Context) (uint64, error) {
	for {
		term := n.raft.CurrentTerm()
		if n.settled.Load() != term {
			if err := n.Barrier(ctx); err != nil {
				return 0, fmt.Errorf("read index: %w", err)
			}
		}
		commit := n.raft.CommitIndex()
		if err := n.VerifyLeader(ctx); err != nil {
			return 0, fmt.Errorf("read index: %w", err)
		}
		// If this node was deposed and reelected in between, the commit index may have been read
		// before the new term had settled.
		if n.raft.CurrentTerm() != term || n.settled.Load() != term {
			continue
		}
		return n.lastCommand(commit)
	}
}

// lastCommand returns the index of the last command at or below index. The state machine never sees
// Raft's internal entries, so a wait for one of them would never finish.
func (n *Node) lastCommand(index uint64) (uint64, error) {
	for i := index; ; i-- {
		applied := n.cfg.Cluster.Index()
		if i <= applied {
			return min(index, applied), nil
		}
		var l raft.Log
		if err := n.cache.GetLog(i, &l); err != nil {
			// The entry was compacted in the meantime, so it has been applied.
			if errors.Is(err, raft.ErrLogNotFound) {
				return n.cfg.Cluster.Index(), nil
			}
			return 0, fmt.Errorf("read Raft log at index %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			return i, nil
		}
	}
}

// WaitApplied returns when the local state includes every command up to index, which must come from
// Apply or ReadIndex.
func (n *Node) WaitApplied(ctx context.Context, index uint64) error {
	return n.cfg.Cluster.Wait(ctx, index)
}

// Snapshot takes a snapshot now. It returns nil if there is nothing new to snapshot.
func (n *Node) Snapshot(ctx context.Context) error {
	err := n.await(ctx, n.raft.Snapshot())
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return n.convertError("snapshot", err)
}

// Server is one row of the raft configuration.
type Server struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Voter   bool   `json:"voter"`
}

// Configuration lists the servers that participate in Raft. Index is always 0, because the Raft library
// does not tell the log index of its configuration.
type Configuration struct {
	Index   uint64   `json:"index"`
	Servers []Server `json:"servers"`
}

// Voters returns the IDs of the voters, in configuration order.
func (c Configuration) Voters() []string {
	var out []string
	for _, s := range c.Servers {
		if s.Voter {
			out = append(out, s.ID)
		}
	}
	return out
}

// Find returns the server with the given ID.
func (c Configuration) Find(id string) (Server, bool) {
	for _, s := range c.Servers {
		if s.ID == id {
			return s, true
		}
	}
	return Server{}, false
}

// Configuration returns the latest local Raft configuration, even if it is not committed.
func (n *Node) Configuration() Configuration {
	f := n.raft.GetConfiguration()
	c := Configuration{Index: f.Index()}
	for _, s := range f.Configuration().Servers {
		c.Servers = append(c.Servers, Server{ID: string(s.ID), Address: string(s.Address), Voter: s.Suffrage == raft.Voter})
	}
	return c
}

// AddNonvoter adds a node that receives the log but has no vote, or changes the address of such a
// node. Like AddVoter, Demote and Remove, it works only on the leader.
func (n *Node) AddNonvoter(ctx context.Context, id, addr string) error {
	return n.convertError("add nonvoter "+id,
		n.await(ctx, n.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(addr), 0, enqueueTimeout(ctx))))
}

// AddVoter makes a node a voter.
func (n *Node) AddVoter(ctx context.Context, id, addr string) error {
	return n.convertError("add voter "+id,
		n.await(ctx, n.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(addr), 0, enqueueTimeout(ctx))))
}

// Demote turns a voter into a nonvoter.
func (n *Node) Demote(ctx context.Context, id string) error {
	return n.convertError("demote "+id, n.await(ctx, n.raft.DemoteVoter(raft.ServerID(id), 0, enqueueTimeout(ctx))))
}

// Remove removes a node from the Raft configuration.
func (n *Node) Remove(ctx context.Context, id string) error {
	return n.convertError("remove "+id, n.await(ctx, n.raft.RemoveServer(raft.ServerID(id), 0, enqueueTimeout(ctx))))
}

// Stats holds the Raft state that status pages show.
type Stats struct {
	State       string        `json:"state"` // Follower, Candidate, Leader, Shutdown
	Term        uint64        `json:"term"`
	Last        uint64        `json:"last_index"`
	Commit      uint64        `json:"commit_index"`
	Applied     uint64        `json:"applied_index"` // by the state machine, commands only
	LastContact time.Duration `json:"last_contact"`  // with the leader, ns; 0 on the leader, -1 never
	Snapshot    uint64        `json:"snapshot_index"`
	Leader      string        `json:"leader"`
	Stopped     string        `json:"stopped,omitempty"` // why the state machine stopped (fsm.StopError)
}

// Stats returns the current Raft statistics.
func (n *Node) Stats() Stats {
	id, _ := n.Leader()
	s := Stats{
		State: n.raft.State().String(), Term: n.raft.CurrentTerm(), Last: n.raft.LastIndex(),
		Commit: n.raft.CommitIndex(), Applied: n.cfg.Cluster.Index(), Leader: id,
	}
	if err := n.cfg.Cluster.Err(); err != nil {
		s.Stopped = err.Error()
	}
	switch t := n.raft.LastContact(); {
	case n.IsLeader():
	case t.IsZero():
		s.LastContact = -1
	default:
		s.LastContact = time.Since(t)
	}
	if l, err := n.snaps.List(); err == nil && len(l) > 0 {
		s.Snapshot = l[0].Index
	}
	return s
}

// Fresh reports whether Dir holds no log, vote or snapshot, which means that the node has never
// been part of a cluster.
func (n *Node) Fresh() (bool, error) {
	has, err := raft.HasExistingState(n.cache, n.store, n.snaps)
	if err != nil {
		return false, fmt.Errorf("check for a Raft log in %s: %w", n.cfg.Dir, err)
	}
	return !has, nil
}

func (n *Node) closeTransport() error {
	err := n.trans.Close() // closes the layer and with it every stream
	n.trans.CloseStreams()
	return err
}

// Close shuts Raft down without notifying the other nodes, so a leader should transfer leadership
// first. It returns when all state is on disk and every goroutine has exited.
func (n *Node) Close() error {
	n.closeOnce.Do(func() {
		n.closing.Store(true)
		n.cfg.Mux.Handle(ALPNRaft, nil)
		err := n.raft.Shutdown().Error()
		close(n.stop)
		n.wg.Wait()
		n.closeErr = errors.Join(err, n.closeTransport(), n.trans.afterHeartbeats(n.store.Close), n.positions.close())
	})
	return n.closeErr
}
