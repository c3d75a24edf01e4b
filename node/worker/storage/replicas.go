package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/ipc/linktest"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// replicas holds this node's open replicas for the connection to the control process. A record is
// passed to them as soon as it arrives, without waiting for the worker's loop.
type replicas struct {
	*process

	format   atomic.Uint32 // the cluster's active format
	mu       sync.Mutex
	list     map[string]*localReplica // by volume
	mesh     *replica.Mesh
	cluster  string             // uuid, of mesh
	addrs    map[string]string  // of the meshes, by node
	want     *desired           // last state passed to the replicas
	alive    *map[string]string // derived from want
	index    uint64             // of want
	advanced chan struct{}      // closed when index rises
	read     *recordRead        // next read, not yet started; nil: no caller is waiting
	reading  chan struct{}      // holds a token while read is set

	linkCheck linkCheck     // has its own lock
	disk      atomic.Uint64 // disk is the device number of the volume directory, or 0
}

// recordRead is a query for the Raft log index that covers every change committed so far.
type recordRead struct {
	done  chan struct{}
	index uint64 // Raft log index; valid once done is closed
	err   error
}

// localReplica is the local replica of a volume.
type localReplica struct {
	uuid string
	rep  *replica.Volume
	gate *VolumeGate
	// The following fields are guarded by replicas.mu. handing is the epoch of the record that
	// requests a handover. handed is set once the gate has drained and the replica has received
	// that record.
	handing uint64
	handed  bool
	input   replicaInput // last state passed to the replica

	loadReportDue atomic.Int64 // env.Boot of the next reportLoad

	configureMu sync.Mutex // serializes configure

	snapshots      *snap.Device // nil if the backing store has no snapshot layer
	snapshotReport atomic.Pointer[ipc.SnapshotReport]
	snapshotScrub  atomic.Pointer[ipc.Scrub] // the latest request, until it is done
	scrubRequests  atomic.Uint64             // counts each request after snapshotScrub has it
	scrubComplete  atomic.Bool               // the last pass covered every snapshot
	cut            cutState
	withholding    withholding

	reserve reserveJob

	filling     atomic.Bool // a cloneFiller is running
	cloneReport atomic.Pointer[ipc.CloneReport]
}

// replicaInput is the part of a state that is passed to a replica. The alive pointer stays the same while
// the set of live nodes is unchanged.
type replicaInput struct {
	rec   *fsmstorage.Volume
	alive *map[string]string

	preferredInactive bool // the record prefers a node that is not an active member
}

// inputFor returns the input for the replica of a volume.
func inputFor(want *desired, uuid string, alive *map[string]string) replicaInput {
	rec := want.storage.Volumes[uuid]
	return replicaInput{rec, alive, rec != nil && prefersInactiveNode(want, rec)}
}

// replicaLease returns replica.Options.Lease for a profile.
func replicaLease(profile string) time.Duration {
	if profile == "wan" {
		return 10 * time.Second
	}
	return 0
}

// replicaALPN names the replication protocol.
const replicaALPN = "blockhouse-replica/1"

// openMesh returns the mesh of streams to other nodes, creating it once the cluster's UUID is
// known.
func (w *worker) openMesh(ctx context.Context, want *desired) *replica.Mesh {
	w.reps.mu.Lock()
	defer w.reps.mu.Unlock()
	if w.reps.mesh != nil {
		if w.reps.cluster != want.cluster {
			w.log.Warn("restarting the storage worker because this node joined another cluster")
			w.stop()
		}
		return w.reps.mesh
	}
	keys := filepath.Join(w.cfg.DataDir, "pki")
	conf := peernet.NewTLS(keys, replicaALPN, w.clock.Wall, w.reps.members)
	w.reps.cluster = want.cluster
	w.reps.mesh = replica.NewMesh(replica.MeshOptions{Cluster: want.cluster, Node: want.node, Incarnation: w.link.Incarnation(),
		Listen: peernet.Listen(ctx, w.network, w.cfg.ReplicaAddr(), "listen.replica", w.log), Network: w.network,
		Server: peernet.ServerTLS(keys, w.clock.Wall, w.reps.members, replicaALPN, snapshotALPN, linktest.ALPN),
		Client: conf.Client, Peer: peernet.Name, Addr: w.reps.addr,
		Protocols: map[string]func(net.Conn){snapshotALPN: w.snapshots.acceptSnapshotPeer, linktest.ALPN: w.acceptLinkTest},
		Answer:    w.handleForwarded, Log: w.log.Named("mesh"), Lease: replicaLease(w.cfg.Profile),
	})
	mesh := w.reps.mesh
	w.wg.Go(func() { w.reps.watchReadLoad(ctx, mesh) })
	return mesh
}

// addr returns the replication address of an active storage node.
func (rs *replicas) addr(node string) (string, bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	a, ok := rs.addrs[node]
	return a, ok
}

// members returns the membership state last received from the control process.
func (rs *replicas) members() *members.State {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.want == nil {
		return &members.State{}
	}
	return &rs.want.members
}

// replicaAddrs returns the replication addresses of the active storage nodes.
func replicaAddrs(s *members.State) map[string]string {
	out := map[string]string{}
	for name, r := range s.Members {
		if !r.Roles.Storage || !r.Active() {
			continue
		}
		if out[name] = r.Addresses.Replica; out[name] == "" {
			out[name] = config.ReplicaOf(r.Addresses.Raft)
		}
	}
	return out
}

// install makes rep the local replica of a volume. A nil rep means that no replica is open.
func (rs *replicas) install(v *volume, rep *replica.Volume) {
	rs.mu.Lock()
	if v.member != nil {
		v.member.reserve.stop()
	}
	if rep == nil {
		v.member = nil
		delete(rs.list, v.uuid)
		rs.mu.Unlock()
		return
	}
	v.member = &localReplica{uuid: v.uuid, rep: rep, gate: v.gate, snapshots: snapshotsOf(rep.Device())}
	if rs.list == nil {
		rs.list = map[string]*localReplica{}
	}
	rs.list[v.uuid] = v.member
	if v.shared != nil {
		d := rep.Device()
		v.shared.dev.Store(&d)
	}
	rs.mu.Unlock()
	rs.configure(v.member) // apply any state received since the open
}

// closeMesh closes the streams. All volumes must be closed first.
func (rs *replicas) closeMesh() {
	rs.mu.Lock()
	mesh := rs.mesh
	rs.mu.Unlock()
	if mesh != nil {
		if err := mesh.Close(); err != nil {
			rs.log.Warn("cannot close the replication connections", zap.Error(err))
		}
	}
}

// update passes a state to every replica whose record or liveness information has changed. The
// reservations have already been installed. tell does not block.
func (rs *replicas) update(want *desired) {
	alive := want.storage.Alive()
	rs.mu.Lock()
	rs.addrs, rs.want, rs.index = replicaAddrs(&want.members), want, want.stamp.Index
	if rs.alive == nil || !maps.Equal(alive, *rs.alive) {
		rs.alive = &alive
	}
	var list []*localReplica
	for _, m := range rs.list {
		if m.input != inputFor(want, m.uuid, rs.alive) {
			list = append(list, m)
		}
	}
	rs.mu.Unlock()
	for _, m := range list {
		rs.configure(m)
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.advanced != nil {
		close(rs.advanced)
	}
	rs.advanced = make(chan struct{})
}

// configure passes the newest state to a replica. It reads the state itself, because the worker's
// loop may still hold the state from when the replica was opened. A slow caller must not reinstate
// stale liveness information, which would then persist until the next change.
func (rs *replicas) configure(m *localReplica) {
	m.configureMu.Lock()
	defer m.configureMu.Unlock()
	rs.mu.Lock()
	want, alive := rs.want, rs.alive
	rs.mu.Unlock()
	if want == nil || want.storage.Volumes[m.uuid] == nil {
		return
	}
	rec := want.storage.Volumes[m.uuid]
	m.rep.Recall(generationsFor(want.node, rec))
	m.rep.Attest(*alive)
	rs.mu.Lock()
	busy := m.handing != 0 && !m.handed
	rs.mu.Unlock()
	if !busy && !rs.handover(m, want, rec) {
		input := inputFor(want, m.uuid, alive)
		m.rep.SuspendHandover(input.preferredInactive)
		m.rep.Configure(rec.Config)
		rs.mu.Lock()
		m.input = input
		rs.mu.Unlock()
	}
}

// generationsFor returns the recorded data generations for the replica on node. Until the replicas of a
// restored volume have been compared, a replica gets only its own generation. It would otherwise
// store the generations of the others, and the comparison relies on those stored values.
func generationsFor(node string, rec *fsmstorage.Volume) map[string]uint64 {
	if !rec.Unproven() {
		return rec.Ages
	}
	return map[string]uint64{node: rec.Ages[node]}
}

// handover reports whether a record requests that a serving replica hand over to a peer that could
// take the volume now, and that handover has not started yet.
func (rs *replicas) handover(m *localReplica, want *desired, rec *fsmstorage.Volume) bool {
	to := rec.Config.Preferred
	if to == "" || to == want.node || !rec.Config.InSync(to) || prefersInactiveNode(want, rec) {
		return false
	}
	rs.mu.Lock()
	told := m.handing == rec.Config.Epoch
	rs.mu.Unlock()
	if told {
		return false
	}
	st := m.rep.State()
	return st.Role == core.Serving && slices.ContainsFunc(st.Peers, func(p replica.Peer) bool {
		return p.Node == to && p.InSync && p.Connected
	})
}

// Handover timeouts. handDrain is how long running commands may take before the handover proceeds
// without them. handBegin is how long the replica may take to start the handover.
const (
	handDrain = 300 * time.Millisecond
	handBegin = 100 * time.Millisecond
)

// handOver moves a volume's primary transparently to sessions. It holds new commands at the gate,
// lets running commands complete, and only then passes the request to the replica, so that no
// running command is left without a status. The work runs in the background.
func (w *worker) handOver(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) {
	m := v.member
	if m == nil || !w.reps.handover(m, want, rec) {
		return
	}
	w.reps.mu.Lock()
	busy := m.handing != 0 && !m.handed
	if !busy {
		m.handing, m.handed = rec.Config.Epoch, false
	}
	w.reps.mu.Unlock()
	if busy {
		return
	}
	w.wg.Go(func() {
		m.gate.Hold(true)
		m.gate.drain(ctx, handDrain)
		m.rep.SuspendHandover(false)
		m.rep.Configure(rec.Config)
		for end := w.clock.Now().Add(handBegin); m.rep.State().Role == core.Serving && w.clock.Now() < end; {
			if w.clock.Sleep(ctx, time.Millisecond) != nil {
				break
			}
		}
		w.reps.mu.Lock()
		m.handed = true
		latest := w.reps.want
		w.reps.mu.Unlock()
		if r := latest.storage.Volumes[v.uuid]; r != nil {
			m.rep.Configure(r.Config) // apply any newer record
		}
		w.checkAll()
		// A replica whose handover fails resumes serving, possibly before the gate has seen any
		// other role.
		for ctx.Err() == nil {
			switch m.rep.State().Role {
			case core.Handing:
				_ = w.clock.Sleep(ctx, time.Millisecond)
				continue
			case core.Serving:
				m.gate.Hold(false)
			}
			return
		}
	})
}

// openOnStore opens the local replica of a volume on its backing store. The replica takes ownership of the
// store and of the marker, which may be nil. Both are closed on failure.
func (w *worker) openOnStore(ctx context.Context, want *desired, rec *fsmstorage.Volume, store block.Device,
	marker *file.SyncMarker) (*replica.Volume, error) {
	boot, err := env.BootID()
	if err != nil {
		return nil, errors.Join(err, store.Close(), marker.Close())
	}
	w.reps.noteVolumeDisk(rec)
	if f := fileOf(store); f != nil && f.Mount() != "" {
		boot += "/" + f.Mount() // a new mount may have lost as much as a new boot
	}
	var snapshots replica.Snapshots
	if layer := snapshotsOf(store); layer != nil {
		snapshots = layer
		setWritePriority(layer, want.node, rec)
	}
	id, mayFollow := rec.Config.UUID, w.aside.permitLineage(rec, want.node)
	v, err := replica.Open(ctx, replica.Options{
		Node: want.node, Incarnation: w.link.Incarnation(), Boot: boot, Config: rec.Config,
		New: !rec.Made(want.node), Store: store, Path: w.files().replicaPath(id), Mesh: w.openMesh(ctx, want),
		CAS: w.reps.cas, Read: w.reps.readRecord, OnState: func() {
			w.checkVolume(id)
		}, Clock: w.clock, Log: w.log.With(zap.String("name", rec.Name)),
		ConfirmReads: !w.cfg.Fence.AssumeNoPause && env.Virtual(), Shown: rec.Reaches(),
		Ages: func(a core.Ages) { w.generations.take(id, a) }, ClusterFormat: w.reps.format.Load, Marker: marker,
		LogSize: int64(w.cfg.Storage.ActivityLogGiB) << 30, Snapshots: snapshots, KeepLineage: true, MayFollow: mayFollow,
		Verifier: verifierOf(store), Lease: replicaLease(w.cfg.Profile), KeepDisputed: true, Budget: w.stack().budgetOf(rec),
	})
	if err != nil {
		return nil, fmt.Errorf("open this node's replica: %w", err)
	}
	return v, nil
}

// cas forwards a compare-and-set of a volume's record to the control process.
func (rs *replicas) cas(ctx context.Context, c core.CAS) error {
	_, err := rs.link.Request(ctx, ipc.VolumeCAS, ipc.VolumeRequest{UUID: c.Config.UUID, Epoch: c.Epoch,
		Request: c.Request, Config: &c.Config, Isolated: rs.isIsolated(ctx, &c), LostWrites: c.LostWrites})
	var refused *ipc.RefusedError
	if errors.As(err, &refused) && final(api.Code(refused.Code)) {
		return fmt.Errorf("%w: %w", replica.ErrConflict, err)
	}
	return err
}

// final reports whether a rejection means that the request had no effect and never will.
func final(code api.Code) bool {
	return code == api.CodeConflict || code == api.CodeRefused || code == api.CodeNotFound
}

// readRecord returns once every replica has received a state at least as new as the time of the
// call.
func (rs *replicas) readRecord(ctx context.Context) error {
	rs.mu.Lock()
	r := rs.read
	if r == nil {
		r = &recordRead{done: make(chan struct{})}
		rs.read = r
		rs.reading <- struct{}{}
	}
	rs.mu.Unlock()
	select {
	case <-r.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	if r.err != nil {
		return r.err
	}
	for {
		rs.mu.Lock()
		index, news := rs.index, rs.advanced
		rs.mu.Unlock()
		if index >= r.index && news != nil {
			return nil
		}
		select {
		case <-news:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// readRecords performs the reads one at a time, because a node failure makes hundreds of replicas
// request one at once. A caller that arrives during a read waits for the next read.
func (rs *replicas) readRecords(ctx context.Context) {
	for {
		select {
		case <-rs.reading:
		case <-ctx.Done():
			return
		}
		rs.mu.Lock()
		r := rs.read
		rs.read = nil
		rs.mu.Unlock()
		reply, err := rs.link.Request(ctx, ipc.VolumeRead, ipc.VolumeRequest{})
		r.index, r.err = reply.Index, err
		close(r.done)
	}
}

// replicaReport returns the replica state to report to the control process, or nil for an
// unreplicated volume.
func replicaReport(rec *fsmstorage.Volume, rep *replica.Volume) *replica.State {
	if len(rec.Config.Members()) == 1 {
		return nil
	}
	st := rep.State()
	return &st
}

// sameReplica reports whether two reports are equal in everything that the control process needs
// immediately. Constantly changing counters wait for the next periodic report.
func sameReplica(a, b *replica.State) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Role == b.Role && a.Epoch == b.Epoch && a.Incarnation == b.Incarnation && a.Why == b.Why &&
		slices.Equal(a.SlowDisks, b.SlowDisks) &&
		a.Verify.State == b.Verify.State && a.Verify.Began.Equal(b.Verify.Began) &&
		slices.EqualFunc(a.Peers, b.Peers, func(x, y replica.Peer) bool {
			return x.Node == y.Node && x.InSync == y.InSync && x.Connected == y.Connected && x.Syncing == y.Syncing &&
				(x.Dirty == 0) == (y.Dirty == 0) && x.Queued == y.Queued && x.Failures == y.Failures
		})
}

// groupsOf returns the target port groups through which a volume is reachable, one per node. Every
// node returns the same groups, because they are derived from the records alone. No group is marked
// preferred, because initiators would rank it above the active group.
func groupsOf(want *desired, rec *fsmstorage.Volume) []scsi.PortGroup {
	var out []scsi.PortGroup
	for _, n := range rec.Paths(want.members.Storage()) {
		r := want.members.Members[n]
		if r == nil {
			continue
		}
		g := scsi.PortGroup{State: scsi.AccessUnavailable, Group: uint16(r.Index), Ports: []uint16{uint16(r.Index)}}
		switch {
		case n == rec.Config.Primary:
			g.State = scsi.AccessOptimized
		case (rec.Config.InSync(n) || rec.Reaches()) && r.Active():
			g.State = scsi.AccessStandby
		}
		out = append(out, g)
	}
	slices.SortFunc(out, func(a, b scsi.PortGroup) int { return int(a.Group) - int(b.Group) })
	return out
}

// hasOtherReplica reports whether another node has an in-sync replica of the volume, as far as this node
// knows. v is the record from when the backing store was opened.
func (rs *replicas) hasOtherReplica(v *fsmstorage.Volume) bool {
	rs.mu.Lock()
	want := rs.want
	rs.mu.Unlock()
	if want == nil {
		return len(v.Config.ISR) > 1
	}
	if r := want.storage.Volumes[v.Config.UUID]; r != nil {
		v = r
	}
	return slices.ContainsFunc(v.Config.ISR, func(n string) bool { return n != want.node })
}
