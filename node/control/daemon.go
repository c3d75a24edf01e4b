package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	stdlog "log" //nolint:depguard // http.Server reports its errors to one; guard.Log is behind it
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
	"github.com/blockhouse-san/blockhouse/node/feature/shutdown"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Daemon is the control process. It serves its local socket from the start, even before the node
// has joined a cluster, and owns the member once there is one.
type Daemon struct {
	// advertiseName is listen.advertise as configured. In cfg it is resolved to an IP address.
	advertiseName string

	cfg         config.Config
	cfgPath     string
	exe         string
	binary      localnode.Binary
	embedded    *Embedded // nil unless a test runs this daemon
	log         *zap.Logger
	clock       env.Clock
	bootID      string
	bootTime    time.Time
	incarnation uint64
	reg         *prometheus.Registry
	events      *events
	standing    *voters.File
	suspended   *suspendedStop
	wasStopped  bool // the previous control process was stopped cleanly
	// arbiterConfirmed is set once the arbiter has confirmed that this node may continue alone. It
	// is guarded by mu.
	arbiterConfirmed bool

	gate atomic.Pointer[migration.Gate] // set while the node waits to migrate
	// start and mayMigrate are set before a member is opened. mayMigrate is set if the node has passed
	// its gate or restored a saved cluster.
	start      migration.Report
	mayMigrate bool
	fatal      chan error // ends the process

	known chan struct{} // closed once the on-disk state has shown whether this node is a member

	audit access.AuditQueue

	mu      sync.Mutex // guards m; held while the member is opened or closed
	m       *member
	ended   bool          // shutdown has closed the member
	changed chan struct{} // signaled when the member was opened or closed
}

// Run runs the control process until ctx is canceled or a fatal error occurs. A planned stop also
// stops the workers. If the cause of the cancellation is ErrRestart or ErrAbort, they keep running
// for the next process.
func Run(ctx context.Context, cfg config.Config, cfgPath string, log *zap.Logger, o Options) error {
	if err := supervisor.CheckRunning(ctx, cfg.RunDir); err != nil {
		return err
	}
	//  1. Take the node's lock first, so that a second control process fails early.
	for _, dir := range []string{cfg.DataDir, cfg.RunDir} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("create directory %s: %w", dir, err)
		}
	}
	began := time.Now()
	inc, err := peekIncarnation(cfg.DataDir, began)
	if err != nil {
		return err
	}
	lock, err := ipc.LockProcess(cfg.RunDir, "clusterd", fmt.Sprint(inc))
	if err != nil {
		return fmt.Errorf("clusterd is already running on this node: %w\nnext: systemctl status clusterd", err)
	}
	defer lock.Close()
	suspended, err := suspendPendingStop(cfg.RunDir)
	if err != nil {
		return err
	}
	defer suspended.release()
	d := &Daemon{cfg: cfg, cfgPath: cfgPath, log: log, events: newEvents(), suspended: suspended,
		reg: prometheus.NewRegistry(), known: make(chan struct{}), changed: make(chan struct{}, 1),
		fatal: make(chan error, 1)}
	if d.standing, err = voters.Load(cfg.DataDir); err != nil {
		return err
	}
	//  2. Raise the priority before any timing starts, so that control runs even under load.
	if err := d.useMachine(o.Embedded); err != nil {
		return err
	}
	d.advertiseName = d.cfg.Listen.Advertise
	d.cfg.Listen.Advertise = d.advertiseIP(ctx, net.DefaultResolver.LookupNetIP)
	d.cfg.Listen.AdvertiseAlt = d.advertiseAltIP(ctx, net.DefaultResolver.LookupNetIP)
	d.bootTime = d.clock.Wall().Add(-time.Duration(d.clock.Now()))
	if d.exe, err = d.binary.Installed(); err != nil {
		return err
	}
	if err := d.metrics(); err != nil {
		return err
	}
	id, known, err := identity.Load(cfg.DataDir)
	if err == nil && known {
		err = d.inspectLog(id, inc)
	}
	if err != nil {
		return err
	}
	//  3. The local API is available from here on.
	stopLocal, err := d.serveLocal()
	if err != nil {
		return err
	}
	defer stopLocal()
	//  4. A node with the state of an older release waits here. Nothing in data_dir has changed yet.
	o.Ready = sync.OnceFunc(o.ready)
	if err := d.passGate(ctx, o); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	d.keepReserve(spaceOf(cfg.DataDir))
	if d.incarnation, err = nextIncarnation(cfg.DataDir, began); err != nil {
		return err
	}
	if err := identity.DestroyLeft(cfg.DataDir); err != nil {
		log.Warn("cannot delete the keys of a former cluster", zap.Error(err))
	}
	//  5. An existing member opens its state. Creating or joining a cluster goes through the API.
	if known {
		if d.wasStopped, err = takeStopped(cfg.DataDir, id.UUID); err != nil {
			return err
		}
		keepSpares(cfg.DataDir)
		quorum.CheckPeers(d.cfg, id, d.standing, d.clock, d.log)
		if err := d.open(id); err != nil {
			return err
		}
	} else {
		if err := identity.Destroy(cfg.DataDir); err != nil { // left by an interrupted leave or join
			log.Warn("cannot delete the keys of a former cluster", zap.Error(err))
		}
		log.Info("this node does not belong to a cluster",
			zap.String("next", "clusteradm init NAME, or clusteradm join HOST:PORT"))
	}
	close(d.known)
	log.Info("clusterd is up", zap.String("version", version.String()), zap.Uint64("control", d.incarnation),
		zap.String("socket", cfg.Socket()))
	o.Ready()
	err = d.watch(ctx, o.Alive)
	if errors.Is(context.Cause(ctx), ErrAbort) || errors.Is(err, errOldFormat) {
		return errors.Join(err, d.abort())
	}
	restart := errors.Is(context.Cause(ctx), ErrRestart)
	if m := d.member(); m != nil && !restart {
		m.prepareStop(o.Stopping)
		m.awaitDeferredStops(o.Stopping)
	}
	// Shutdown reverses startup: transfer leadership, drain the workers, close the member.
	return errors.Join(err, d.shutdown(restart, o.Stopping))
}

func (d *Daemon) metrics() error {
	d.reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	if err := d.reg.Register(&storageMetrics{log: d.log, ask: func(ctx context.Context) (api.NodeStats, bool, error) {
		m := d.member()
		if m == nil || !d.cfg.Roles.Storage {
			return api.NodeStats{}, false, nil
		}
		s, err := m.sessions.LocalStats(ctx)
		return s, true, err
	}}); err != nil {
		return fmt.Errorf("register metrics of the storage worker: %w", err)
	}
	if err := d.reg.Register(&replicaMetrics{d.member}); err != nil {
		return fmt.Errorf("register metrics of volumes: %w", err)
	}
	if err := d.reg.Register(volumebackup.Metrics(d.currentBackups)); err != nil {
		return fmt.Errorf("register metrics of backups: %w", err)
	}
	if err := d.reg.Register(clusterMetrics{d.member}); err != nil {
		return fmt.Errorf("register metrics of the cluster: %w", err)
	}
	d.reg.MustRegister(shareMetrics{d.servedShares})
	if err := d.reg.Register(serviceMetrics{d.serviceView}); err != nil {
		return fmt.Errorf("register metrics of services: %w", err)
	}
	for _, g := range []struct {
		name, help string
		fn         func(*member) float64
	}{
		{"blockhouse_fsm_applied_index", "Applied index of the replicated state machine.",
			func(m *member) float64 { return float64(m.cluster.Index()) }},
		{"blockhouse_node_lease_seconds", "Seconds until this node's lease expires. Negative if it has expired.",
			func(m *member) float64 {
				m.mu.Lock()
				defer m.mu.Unlock()
				return m.mu.lease.Sub(d.clock.Now()).Seconds()
			}},
		{"blockhouse_leader", "1 if this node is the Raft leader, otherwise 0.", func(m *member) float64 {
			if _, us := m.leaderPeer(); us {
				return 1
			}
			return 0
		}},
		{"blockhouse_open_fences", "Number of evicted nodes whose fencing is not yet confirmed.", func(m *member) (n float64) {
			m.cluster.Read(func(v machines.View) { n = float64(len(v.Fencing.OpenFences())) })
			return n
		}},
	} {
		d.reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: g.name, Help: g.help}, func() float64 {
			if m := d.member(); m != nil {
				return g.fn(m)
			}
			return 0
		}))
	}
	return nil
}

func (d *Daemon) member() *member {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.m
}

// memberForRequest returns the member for an API request, or nil if this node belongs to no
// cluster. It waits during startup and fails after shutdown. A client must not be told at those
// times that the node belongs to no cluster, because the hint would be to create one.
func (d *Daemon) memberForRequest(ctx context.Context) (*member, error) {
	select {
	case <-d.known:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ended {
		return nil, api.Errorf(api.CodeUnreachable, "systemctl status clusterd", "clusterd on this node is shutting down")
	}
	return d.m, nil
}

func (d *Daemon) open(id identity.Identity) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.applyLogDecision(id); err != nil {
		return err
	}
	m, err := openMember(d, id)
	if err != nil {
		return err
	}
	d.m = m
	poke(d.changed)
	return nil
}

// watch is the daemon's main loop and runs until ctx is canceled. It reopens the member on request,
// and closes it when the node is no longer part of the cluster.
func (d *Daemon) watch(ctx context.Context, alive func()) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	var reported bool
	for {
		var gone, again, stopped <-chan struct{}
		m := d.member()
		if m != nil {
			gone, again = m.gone, m.reopenRequested
			if !reported { // log it only once; the channel stays closed
				stopped = m.cluster.Stopped()
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case err := <-d.fatal:
			return err
		case <-d.changed:
		case <-tick.C:
			if alive != nil {
				if m != nil {
					m.cluster.Index() // takes the lock of the state machine
				}
				alive()
			}
		case <-stopped:
			reported = true
			d.log.Error("the replicated state machine has stopped; this node now serves only status requests",
				zap.Error(m.cluster.Err()))
		case <-again:
			if err := d.reopen(); err != nil {
				return err
			}
			reported = false
		case <-gone:
			m.mu.Lock()
			why := m.mu.goneWhy
			m.mu.Unlock()
			d.log.Warn(why)
			if err := d.discardMembership(); err != nil {
				return err
			}
		}
	}
}

// closeMember stops the workers and closes the member, if there is one. The caller holds d.mu.
func (d *Daemon) closeMember() error {
	m := d.m
	if m == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	err := m.workers.Shutdown(ctx)
	m.selfFence.Disarm(err)
	d.m = nil
	return errors.Join(err, m.close())
}

// discardMembership closes the member of a node that no longer belongs to the cluster, and moves
// its state aside without the cluster's keys. The state can be inspected, but must never be used to
// contact the cluster again.
func (d *Daemon) discardMembership() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := d.m
	if m == nil {
		return nil
	}
	err := d.closeMember()
	id := m.identity()
	aside := filepath.Join(d.cfg.DataDir, fmt.Sprintf("left-%s-%d", id.UUID, id.Incarnation))
	if e := os.MkdirAll(aside, 0o700); e != nil {
		return errors.Join(err, e)
	}
	for _, n := range slices.Concat([]string{identity.File, identity.File + durable.SpareSuffix}, clusterFiles) {
		e := durable.Move(filepath.Join(d.cfg.DataDir, n), filepath.Join(aside, n))
		if e != nil && !errors.Is(e, os.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	// The node no longer belongs to the cluster, so it must not keep keys that grant access to it.
	err = errors.Join(err, identity.Destroy(aside))
	d.standing.Forget()
	d.start, d.mayMigrate = migration.Report{}, false
	return err
}

// abort closes the member without the steps of a planned stop.
func (d *Daemon) abort() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := d.m
	d.m, d.ended = nil, true
	if m == nil {
		return nil
	}
	return m.close()
}

// shutdown performs a planned stop. It first transfers leadership, so that no election is needed.
// The workers then drain and exit or, for a restart, keep running under a longer lease. progress may be nil.
func (d *Daemon) shutdown(restart bool, progress func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = true
	if d.m == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	var with shutdown.Company
	if !restart {
		if with = d.m.shutdown.Company(); !with.All {
			d.m.volumes.Primaries.Drain(ctx)
		}
	}
	if _, us := d.m.leaderPeer(); us && d.m.votes.HasActivePeer() && !with.NoSuccessor {
		tctx, tcancel := context.WithTimeout(ctx, 5*time.Second)
		if err := d.m.raft.LeadershipTransfer(tctx, ""); err != nil {
			d.log.Warn("cannot transfer leadership before stopping", zap.Error(err))
		}
		tcancel()
	}
	var err error
	var deferred bool
	if restart {
		if serr := d.m.restarts.ExtendLease(ctx); serr != nil {
			d.log.Warn("cannot extend the lease for the restart; the next control process must start before the "+
				"normal lease expires", zap.Error(serr))
		}
	} else {
		deferred, err = d.stopWorkers(ctx)
		d.m.selfFence.Disarm(err)
	}
	if !with.Voter { // two voters that stop together can start again in any order
		if rerr := d.m.votes.Resign(ctx); rerr != nil {
			d.log.Warn("cannot give up this node's vote; the other voter has no quorum until the arbiter decides", zap.Error(rerr))
		}
	}
	if !restart && !deferred && err == nil {
		if serr := d.m.joins.Stop(ctx, with.Ends); serr != nil {
			d.log.Info("cannot report a clean stop; this node's locks and volumes stay held until it is fenced or rejoins", zap.Error(serr))
		}
	}
	if !restart {
		d.m.shutdown.Finish(progress)
	}
	// At startup Raft restores the last snapshot, and applies later entries only when a leader
	// confirms them. With a fresh snapshot, a node without quorum can still show its last known
	// state (RH bz 143487).
	ctx, cancelSnapshot := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancelSnapshot()
	if serr := d.m.raft.Snapshot(ctx); serr != nil {
		d.log.Warn("cannot take a Raft snapshot at shutdown", zap.Error(serr))
	}
	m := d.m
	d.m = nil
	err = errors.Join(err, m.close())
	if err == nil && !restart {
		err = markStopped(d.cfg.DataDir, m.identity().UUID)
	}
	return err
}

func (d *Daemon) startedAt(ticks uint64) time.Time {
	// hz is USER_HZ, which the kernel ABI fixes at 100 on every architecture except alpha.
	const hz = 100
	return d.bootTime.Add(time.Duration(ticks) * time.Second / hz)
}

// advertised returns the addresses at which other nodes reach this node. The argument id has the
// addresses that they already know, if any. The result has no second address, which only lease
// renewals report.
func (d *Daemon) advertised(id identity.Identity) members.Addresses {
	return d.advertisedFor(id, d.cfg.Listen)
}

// advertisedFor is like advertised, for workers that listen on the addresses in workers.
func (d *Daemon) advertisedFor(id identity.Identity, workers config.Listen) members.Addresses {
	own, _ := d.ownHost(id)
	at := func(addr string) string {
		h, p, err := net.SplitHostPort(addr)
		if err != nil {
			return addr
		}
		if h == "" || net.ParseIP(h).IsUnspecified() {
			h = own
		}
		return net.JoinHostPort(h, p)
	}
	a := members.Addresses{Raft: at(d.cfg.Listen.Raft), API: at(d.cfg.Listen.API), Gossip: at(d.cfg.Listen.Gossip)}
	if d.cfg.Roles.Host {
		a.Locks = at(cmp.Or(workers.Locks, d.cfg.LocksAddr()))
	}
	if d.cfg.Roles.Storage {
		a.Replica = at(cmp.Or(workers.Replica, d.cfg.ReplicaAddr()))
		for _, p := range workers.ISCSI {
			a.ISCSI = append(a.ISCSI, at(p))
		}
	}
	return a
}

// newNode returns the record of this node for a cluster that it creates or joins.
func (d *Daemon) newNode(id identity.Identity) members.NewNode {
	r := d.cfg.Roles
	n := members.NewNode{Name: d.cfg.Name, BootID: d.bootID, Addresses: d.advertised(id), Format: machines.Format,
		Roles:         members.Roles{Storage: r.Storage, Host: r.Host, Witness: r.Witness, Voter: r.Voter},
		InitiatorName: d.cfg.ISCSI.InitiatorName}
	if n.InitiatorName == "" && r.Host {
		n.InitiatorName = d.cfg.ISCSI.IQNPrefix + ":node." + d.cfg.Name
	}
	return n
}

// serveLocal starts serving the local socket and returns a function that stops it. Until the node
// is a member, the socket mainly serves the requests that create, join or restore a cluster.
func (d *Daemon) serveLocal() (func(), error) {
	ln, err := sockname.Replace(d.cfg.Socket())
	if err != nil {
		return nil, fmt.Errorf("set up the local socket: %w", err)
	}
	srv := &http.Server{Handler: d.asLocal(http.HandlerFunc(d.local)), ConnContext: httpapi.Local,
		ReadHeaderTimeout: 10 * time.Second, ErrorLog: zap.NewStdLog(d.log.Named("api"))}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			d.log.Error("local API server failed", zap.Error(err))
		}
	}()
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if srv.Shutdown(ctx) != nil {
			_ = srv.Close() // streaming responses never finish on their own
		}
		<-done
	}, nil
}

func (d *Daemon) local(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/metrics":
		promhttp.HandlerFor(d.reg, promhttp.HandlerOpts{}).ServeHTTP(w, r)
		return
	case "/healthz":
		healthz(w)
		return
	case "/readyz":
		d.readyz(w)
		return
	}
	if gate := d.gate.Load(); gate != nil {
		d.gateSocket(gate).ServeHTTP(w, r)
		return
	}
	m, err := d.memberForRequest(r.Context())
	if err != nil {
		httpapi.WriteError(w, err)
		return
	}
	if m != nil {
		m.handler.ServeHTTP(w, r)
		return
	}
	mux := http.NewServeMux()
	audited := func(route *api.Declaration, h http.Handler) {
		mux.Handle(route.Pattern(), d.audit.Around(route, h, access.Origin{Node: d.cfg.Name, Clock: d.clock, Log: d.log}))
	}
	audited(api.RouteInit.Declaration, httpapi.DirectHandler(api.RouteInit, withListenAddresses(d, d.init)))
	audited(api.RouteJoin.Declaration, httpapi.DirectHandler(api.RouteJoin, withListenAddresses(d, d.join)))
	audited(api.RoutePlanRestore.Declaration, httpapi.DirectHandler(api.RoutePlanRestore, d.restorer().Plan))
	audited(api.RouteRestoreCluster.Declaration, httpapi.DirectHandler(api.RouteRestoreCluster, d.restorer().Restore))
	mux.Handle(api.RouteEvents.Pattern(), httpapi.RawHandler(api.RouteEvents, d.events.serve))
	mux.Handle(api.RouteGetStatus.Pattern(), httpapi.Handler(func(*http.Request) (any, error) {
		const create = "clusteradm init NAME"
		return api.Status{APIVersion: api.Version, Health: api.HealthUninit, Node: d.cfg.Name, Version: version.String(),
			Problems: []api.Problem{{Severity: api.HealthUninit, Code: api.ProblemNodeNoCluster, Kind: "node", Name: d.cfg.Name,
				What: "this node does not belong to a cluster", Cause: "it has not created or joined a cluster yet",
				Action: "join a cluster with clusteradm join HOST:PORT (get a token with clusteradm token create " +
					"on a member), restore a cluster with clusteradm cluster recover FILE, or create a new cluster",
				Command: create, CommandAction: api.ActionOf(create)}},
			Nodes: []api.Node{}, Volumes: []api.Volume{}, Fences: []api.Fence{}, LUNs: []api.LUN{}, Targets: []api.Target{}}, nil
	}))
	mux.Handle("/v1/", httpapi.Handler(func(*http.Request) (any, error) {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm init NAME, or clusteradm join HOST:PORT",
			"this node does not belong to a cluster")
	}))
	mux.ServeHTTP(w, r)
}

// readyz serves the readiness probe. A node is ready when it has caught up with the leader, holds a
// lease and has been unfenced.
func (d *Daemon) readyz(w http.ResponseWriter) {
	select {
	case <-d.known:
	default:
		httpapi.WriteJSON(w, http.StatusServiceUnavailable, map[string]string{"status": "starting"})
		return
	}
	m := d.member()
	if m == nil {
		httpapi.WriteJSON(w, http.StatusServiceUnavailable, map[string]string{"status": "uninitialised"})
		return
	}
	m.mu.Lock()
	ok, lease := m.mu.caughtUp, m.mu.lease
	m.mu.Unlock()
	switch {
	case !ok:
		httpapi.WriteJSON(w, http.StatusServiceUnavailable, map[string]string{"status": "catching up"})
	case lease < d.clock.Now():
		httpapi.WriteJSON(w, http.StatusServiceUnavailable, map[string]string{"status": "no node lease"})
	case len(m.fencer.Pending().Pending) > 0:
		httpapi.WriteJSON(w, http.StatusServiceUnavailable, map[string]string{"status": "not unfenced"})
	default:
		httpapi.WriteJSON(w, http.StatusOK, map[string]string{"status": "ready"})
	}
}

// listenAPI opens the port that other nodes and administrators use.
func (m *member) listenAPI() error {
	ln, err := m.network.Listen(m.d.cfg.Listen.API)
	if err != nil {
		return fmt.Errorf("listen for the API: %w", err)
	}
	m.guard = httpapi.New(m.log.Named("api"), m.auth.knowsPeer,
		func(w http.ResponseWriter, err error) {
			httpapi.WriteError(w, api.Errorf(api.CodeUsage, "", "%v", err))
		})
	m.apiSrv = &http.Server{Handler: m.guard.Handler(m.handler), ReadHeaderTimeout: httpapi.RequestTimeout,
		IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		// TLS requests a certificate from every client, but the router validates it, so that a
		// refusal can state the reason.
		TLSConfig: m.keys.APIServerTLS("http/1.1"), Protocols: new(http.Protocols),
		ConnContext: m.guard.Context, ErrorLog: stdlog.New(m.guard.Log, "", 0)}
	// Blockhouse clients do not use HTTP/2, and a client could start it without a certificate.
	m.apiSrv.Protocols.SetHTTP1(true)
	m.wg.Go(func() {
		if err := m.apiSrv.ServeTLS(m.guard.Listen(ln), "", ""); !errors.Is(err, http.ErrServerClosed) {
			m.log.Error("API server failed", zap.Error(err))
		}
	})
	return nil
}
