// Package storage is a node's storage worker, which runs the iSCSI target and the local replicas of
// volumes. It receives the desired state from the control process (package ipc) and reconciles the
// actual state with it, so lost, repeated or late messages are harmless. It may serve I/O only as
// permitted by the node lease (NodeGate) and by its role for each volume (VolumeGate).
package storage

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
	"github.com/blockhouse-san/blockhouse/target"
)

// Run runs the worker process until ctx is canceled or the control process stops it. It returns
// after all commands in flight have completed and all backing stores are closed.
func Run(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	if err := sched.Normal(); err != nil {
		log.Warn("cannot reset the scheduling priority to normal", zap.Error(err))
	}
	if err := os.MkdirAll(cfg.VolumeDir(), 0o700); err != nil {
		return fmt.Errorf("storage worker: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	TuneRuntime()
	clock := env.Real{}
	w := &worker{cfg: cfg, log: log.Named("storage"), clock: clock, stop: cancel, gate: NewNodeGate(clock, cfg.Times().TOrphan),
		vols: map[string]*volume{}, kick: make(chan struct{}, 1),
		incarnation: uuid.NewString(), fences: map[string]*fenceProgress{}}
	w.stopping, w.res.kick, w.reps.reading = ctx.Done(), make(chan struct{}, 1), make(chan struct{}, 1)
	w.generations.news, w.generations.kick = map[string]fsmstorage.CopiesAges{}, make(chan struct{}, 1)
	w.keys.command.Line, w.keys.command.Clock = cfg.Storage.KeyCommand, clock
	w.network = peernet.NewNetwork(&cfg, w.reps.members, w.reps.format.Load, w.log)
	defer w.network.Close()
	w.connect()
	aside := &setAsideFeature{setAsideStore: &w.aside, format: w.reps.format.Load}
	aside.load()
	diskTest := &diskTestFeature{clock: clock, format: w.reps.format.Load, write: w.testVolumeDir}
	if cfg.Roles.Storage {
		go diskTest.run(ctx)
	}
	w.features = []feature{aside, diskTest, &portalFeature{worker: w}}
	err := w.history.dropDiscardedPromises()
	if err != nil {
		return err
	}
	if w.promised, err = loadPromises(cfg.DataDir); err != nil {
		return err
	}
	if err := reservePromiseSpace(cfg.DataDir); err != nil {
		w.log.Warn("cannot reserve space for the record of fenced nodes", zap.Error(err))
	}
	if w.room, err = file.NewRoom(cfg.DataDir); err != nil {
		return fmt.Errorf("storage worker: %w", err)
	}
	if err := w.snapshots.init(cfg.VolumeDir()); err != nil {
		return fmt.Errorf("storage worker: %w", err)
	}
	interval, timeout, note := cfg.ISCSI.Pings()
	if note != "" {
		w.log.Warn(note, zap.String("next", "remove the setting from clusterd.toml"))
	}
	w.srv, err = target.New(target.Options{Logger: log.Named("target"), NopInterval: interval, NopTimeout: timeout,
		StallLimit: stallLimit, OnEvent: w.onEvent, Elsewhere: w.otherPortals})
	if err != nil {
		return err
	}
	if err := volumedir.CreateLink(cfg.RunDir, cfg.VolumeDir()); err != nil {
		log.Warn("cannot link the volume directory; the LVM commands will not recognize a renamed logical volume", zap.Error(err))
	}
	return ipc.Run(ctx, cfg.RunDir, ipc.Storage, ipc.ListenOf(&cfg, ipc.Storage), w, w.work, log)
}

// stallLimit is the longest tolerated pause. A worker that was paused for longer resets every
// connection before it reads more data (SAFETY §2).
const stallLimit = time.Second

// retryPortal is how often a portal that could not be opened is tried again.
const retryPortal = time.Second

// desired is a decoded state from the control process.
type desired struct {
	stamp    ipc.Stamp
	node     string
	index    int
	inc      uint64
	cluster  string // uuid
	members  members.State
	storage  fsmstorage.State
	key      seal.Key                   // decrypts the accounts' secrets
	features map[string]json.RawMessage // state of other features, by name

	// The raw fields hold the JSON that members and storage were decoded from.
	rawMembers, rawStorage json.RawMessage
	rawVolumes, rawTargets map[string]json.RawMessage
}

// volume is the state of a local replica.
type volume struct {
	uuid    string
	gate    *VolumeGate
	member  *localReplica // nil: not open
	err     error         // why it cannot be served
	absent  bool          // err is set, and isAbsent was true
	dropped bool          // removed from worker.vols
	opening chan opened   // result of a background open
	closed  chan error    // result of a background close
	retryAt env.Boot      // earliest time of the next open
	asking  string        // kind and epoch of the request under way
	serving bool
	lease   uint64 // incarnation of the volume lease for which the gate was opened

	// The following fields are for a volume that several nodes can serve (shared.go).
	shared  *sharedDevice
	under   uint64        // incarnation of this node for which it was opened
	drained chan struct{} // closed when running commands complete or time out
	freed   atomic.Uint64 // epoch in which this node released its lock

	// placeholder is exported while there is no device. It is never opened.
	placeholder sharedDevice

	failovers failoverMeter
	loss      writeLoss
	label     labelUpdate
	fill      fillState
	lastCheck lastCheck
	// unproven reports that the record was unproven when the worker last read it.
	unproven bool
	// storedSize is the size that the metadata of an in-sync replica had when the replica was opened.
	storedSize int64
}

// dev returns the device for the target, or nil if the replica is not open.
func (v *volume) dev() block.Device {
	switch {
	case v.shared != nil:
		return v.shared
	case v.member == nil:
		return nil
	}
	return v.member.rep.Device()
}

type worker struct {
	process

	// The parts of the worker. None of them has access to the worker itself: connect gives each part what it needs.
	reps      replicas
	snapshots snapshotService
	clones    cloneService
	aside     setAsideStore
	eraser    eraser
	history   historyCheck
	accounts  authenticator

	gate      *NodeGate
	stop      context.CancelFunc
	srv       *target.Server
	network   *multihome.Network // connects to the storage workers of other nodes
	reserving sync.Mutex         // held while a replica reserves disk space
	room      *file.Room         // free space that stores must leave for the Raft log
	budget    budget.Budget      // of the background work on the volume directory's disk
	keys      replicaKeys

	mu struct {
		sync.Mutex
		want     *desired
		waiting  bool   // a lease requires a newer state than we have
		reset    bool   // the node's incarnation changed; reset all sessions
		applied  uint64 // index of the state that was acted on
		vols     []ipc.VolumeReport
		err      string   // of the target's configuration
		stateErr string   // of control's state
		again    []string // requests that were refused: volume uuids
		scrub    []ipc.Scrub
		kill     []uint16 // sessions to close, by TSIH
		reapply  bool     // the target enforces fences that are not in the configuration
		forget   []string // volumes whose sessions are to be reset
	}

	// The following fields are used only by the work goroutine.
	vols            map[string]*volume      // by uuid
	round           round                   // the last one
	built           map[string]*builtTarget // by IQN, built for ports
	order           []*builtTarget          // the same, by tid
	targets         []target.Target         // configurations of order
	ports           []netip.AddrPort
	filePortals     []filePortal // of listen.iscsi, in its order
	lastReports     []ipc.VolumeReport
	names           configNames     // of configurations
	accepted        []target.Target // last targets that the server accepted
	reach           AccessList      // see reached
	movingDisks     []string        // targets of disks on their way to another host
	applied         string          // the configuration last given to the server
	failed          bool            // it could not be applied
	lastErr         error
	draining        []string // volumes with aborted commands still in a disk, as of given
	hung            hungDisks
	refused         map[string]refusedWrites // by volume UUID
	evicted         evictedNodes
	lastTargetError string // last error reported by emitTargetEvent
	retryAt         env.Boot

	// retry is set while something is not in its desired state. The loop then runs at every
	// lease renewal.
	retry atomic.Bool

	erasures        erasureProgress
	desertion       desertion
	generations     generationBuffer
	features        []feature
	res             reservationTable
	rawReservations []byte // of the last state; used only by OnState

	fences map[string]*fenceProgress // of evicted nodes, by name

	promiseMu sync.Mutex
	promised  map[string]uint64 // fences recorded on disk, and their cluster
}

// connect gives the parts of the worker their dependencies, and returns w.
func (w *worker) connect() *worker {
	p := &w.process
	w.reps.process, w.accounts.process = p, p
	w.snapshots.snapshotDeps = snapshotDeps{process: p, reps: &w.reps, gate: w.gate, network: w.network, budget: &w.budget,
		addLocalRoutes: w.registerLinkTestRoutes}
	w.clones = cloneService{process: p, reps: &w.reps, snapshots: &w.snapshots, budget: &w.budget}
	w.eraser = eraser{process: p, stack: w.stack, aside: &w.aside}
	w.aside.setAsideDeps = setAsideDeps{process: p, keys: &w.keys, stack: w.stack, freeSpace: w.snapshots.spaceForClones,
		latestState: w.latestState, isTracked: func(uuid string) bool { return w.vols[uuid] != nil }}
	w.history = historyCheck{process: p, format: &w.reps.format, aside: &w.aside, pinsIn: w.snapshots.pinsIn}
	return w
}

// latestState returns the newest state from the control process, or nil before the first one.
func (w *worker) latestState() *desired {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.want
}

// stack returns the builder of this node's device stacks.
func (w *worker) stack() deviceStack {
	return deviceStack{
		volumeFiles: w.files(), cache: w.cfg.Storage.Cache, room: w.room, log: w.log, snapshots: &w.snapshots,
		onBadBlock: w.checkVolume, hasOtherReplica: w.reps.hasOtherReplica, awaitsReplica: w.reps.awaitsOutdatedReplica,
		lvSettings: w.reps.lvSettings, keys: &w.keys, extentHint: w.cfg.Storage.ExtentHint, budget: &w.budget,
	}
}

// OnKill closes a session at an administrator's request.
func (w *worker) OnKill(k ipc.Kill) {
	w.mu.Lock()
	w.mu.kill = append(w.mu.kill, k.TSIH)
	w.mu.Unlock()
	w.checkAll()
}

func (w *worker) OnState(s ipc.State) {
	w.mu.Lock()
	prev := w.mu.want
	w.mu.Unlock()
	d, err := decode(&s, prev)
	var res *fsmpr.State
	if prev == nil || !bytes.Equal(w.rawReservations, s.Reservations) {
		res = new(fsmpr.State)
		err = errors.Join(err, json.Unmarshal(s.Reservations, res))
	}
	if err == nil {
		w.reps.format.Store(s.Format)
		err = w.history.invalidateReplicas(d)
	}
	if err != nil {
		// The control process may be of another version. Keep serving the current state.
		w.log.Error("cannot decode the cluster state from the control process", zap.Error(err))
		w.mu.Lock()
		w.mu.stateErr = err.Error()
		w.mu.Unlock()
		return
	}
	w.rawReservations = s.Reservations
	// Install the reservations before the roles, so that a node that becomes primary in this state
	// enforces this state's reservations.
	w.res.install(res, s.Stamp.Index)
	w.reps.update(d)
	w.mu.Lock()
	w.mu.want, w.mu.stateErr = d, ""
	w.mu.Unlock()
	if s.Incarnation == 0 {
		w.gate.Shut() // evicted or not a member, so nothing may be served
	}
	w.wake()
}

// decode decodes a state. Records unchanged since prev are reused. They are immutable, so callers
// can detect changes by comparing pointers.
func decode(s *ipc.State, prev *desired) (*desired, error) {
	if prev == nil {
		prev = &desired{}
	}
	d := &desired{stamp: s.Stamp, node: s.Node, index: s.Index, inc: s.Incarnation, cluster: s.UUID,
		key: s.SealingKey, features: s.Nouns, rawMembers: s.Members, rawStorage: s.Storage, rawVolumes: s.Volumes,
		rawTargets: s.Targets}
	var e1, e2, e3, e4 error
	d.members = prev.members
	if !bytes.Equal(prev.rawMembers, s.Members) || prev.rawMembers == nil {
		d.members = members.State{}
		e1 = json.Unmarshal(s.Members, &d.members)
	}
	// Volumes and targets are prev's here, until they are set below.
	d.storage = prev.storage
	if !bytes.Equal(prev.rawStorage, s.Storage) || prev.rawStorage == nil {
		d.storage = fsmstorage.State{}
		e2 = json.Unmarshal(s.Storage, &d.storage)
	}
	d.storage.Volumes, e3 = decodeRecords(s.Volumes, prev.rawVolumes, prev.storage.Volumes)
	d.storage.Targets, e4 = decodeRecords(s.Targets, prev.rawTargets, prev.storage.Targets)
	return d, errors.Join(e1, e2, e3, e4)
}

// decodeRecords decodes the records in now. For a record that is unchanged from old, it reuses the
// decoded value in was.
func decodeRecords[T any](now, old map[string]json.RawMessage, was map[string]*T) (map[string]*T, error) {
	if was != nil && reflect.ValueOf(now).UnsafePointer() == reflect.ValueOf(old).UnsafePointer() {
		return was, nil // same map, so nothing has changed
	}
	out := make(map[string]*T, len(now))
	var errs []error
	for id, raw := range now {
		if r := was[id]; r != nil && bytes.Equal(old[id], raw) {
			out[id] = r
			continue
		}
		r := new(T)
		if err := json.Unmarshal(raw, r); err != nil {
			errs = append(errs, fmt.Errorf("record %s: %w", id, err))
		}
		out[id] = r
	}
	return out, errors.Join(errs...)
}

func (w *worker) OnLease(l ipc.Lease, ready bool) {
	w.mu.Lock()
	want := w.mu.want
	w.mu.waiting = !ready
	w.mu.Unlock()
	if !ready || want == nil || want.inc == 0 || w.behindPromise(want) {
		return
	}
	before := w.gate.State()
	reset := w.gate.Extend(l.End, want.inc)
	if reset {
		w.mu.Lock()
		w.mu.reset = true
		w.mu.Unlock()
	}
	// Normally the five renewals per second change nothing, and a round scans every volume, so wake
	// the loop only when needed. It also wakes every second and when the lease expires.
	if reset || before != w.gate.State() || w.retry.Load() {
		w.wake()
	}
}

func (w *worker) OnShutdown() { w.stop() }

func (w *worker) Report(r *ipc.Report) {
	w.mu.Lock()
	r.Volumes, r.Sessions = w.mu.vols, []api.Session{}
	d := ipc.StorageDetail{Applied: w.mu.applied, Events: w.events.seq(), Error: strings.Trim(w.mu.stateErr+"; "+w.mu.err, "; ")}
	waiting, want, node := w.mu.waiting, w.mu.want, ""
	if want != nil {
		node = want.node
	}
	w.mu.Unlock()
	for _, n := range w.features {
		n.report(&d)
	}
	r.Gate, r.LeaseEnd, r.GateOpens = w.gate.State(), w.gate.LeaseEnd(), uint64(w.gate.Incarnation())
	if r.Gate == "shut" && waiting {
		r.Gate = "waiting"
	}
	sessions := w.srv.Sessions()
	if writers := multipleWriters(sessions); len(writers) > 0 {
		d.Said.Add(ipc.WritersFeature, writers)
	}
	if want != nil && w.reps.format.Load() >= clusterformat.Departures { // after the sessions, so that no host is in neither list
		d.Said.Add(ipc.DeparturesFeature, departuresOf(want, w.srv.Departures()))
	}
	for _, s := range sessions {
		r.Sessions = append(r.Sessions, w.reps.sessionOf(node, s))
	}
	slices.SortFunc(r.Sessions, func(a, b api.Session) int { return cmp.Compare(a.TSIH, b.TSIH) })
	if r.Volumes == nil {
		r.Volumes = []ipc.VolumeReport{}
	}
	if b, err := json.Marshal(d); err == nil {
		r.Detail = b
	}
}

// work is the worker's loop.
func (w *worker) work(ctx context.Context, l *ipc.Server) error {
	w.link = l
	defer func() {
		var ends sync.WaitGroup
		for _, v := range w.vols {
			if v.opening != nil { // finished, because the deferred Wait ran first
				w.reps.install(v, (<-v.opening).rep)
			}
			// A replica may wait for its peers, and releasing a lock is slow without quorum.
			ends.Go(func() { w.close(v) })
		}
		ends.Wait()
		w.reps.closeMesh()
		for _, n := range w.features {
			n.end()
		}
	}()
	defer w.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w.wg.Go(func() { w.res.enforceLoop(ctx) })
	w.wg.Go(func() { w.reps.readRecords(ctx) })
	w.wg.Go(func() { w.recordGenerations(ctx) })
	w.wg.Go(func() { w.watchLVs(ctx) })
	w.wg.Go(func() { w.snapshots.superviseSnapshots(ctx) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	var last string
	for {
		select {
		case <-ctx.Done():
			w.gate.Shut()
			return w.srv.Close()
		case <-timer.C:
		case <-w.kick:
		}
		timer.Reset(w.gate.Next())
		w.mu.Lock()
		reset := w.mu.reset
		w.mu.reset = false
		kill := w.mu.kill
		w.mu.kill = nil
		scrub := w.mu.scrub
		w.mu.scrub = nil
		want := w.mu.want
		w.mu.Unlock()
		if w.gate.Tick() {
			w.log.Warn("closing all sessions because the node lease and its grace period have expired")
			reset = true
		}
		if reset {
			w.srv.EndSessions(func(target.SessionInfo) bool { return true })
		}
		state := w.gate.State()
		if len(kill) > 0 {
			n := w.srv.EndSessions(func(s target.SessionInfo) bool { return slices.Contains(kill, s.TSIH) })
			w.log.Info("closed sessions at an administrator's request", zap.Uint16s("tsih", kill), zap.Int("sessions", n))
			l.Changed()
		}
		w.runScrubs(ctx, scrub)
		for _, q := range scrub {
			w.snapshots.scrubSnapshots(ctx, q)
		}
		w.findHung()
		began := w.clock.Now()
		if want != nil {
			w.reconcile(ctx, want, state)
			w.excludeEvictedPrimaries(want, state == "serving")
			if w.resignIfDeserted(ctx, want, state) {
				timer.Reset(min(w.gate.Next(), desertionInterval))
			}
		}
		if state != last {
			w.log.Info("I/O gate state changed", zap.String("state", state))
			last = state
			l.Changed()
		}
		env.Throttle(ctx, w.clock, began)
	}
}
