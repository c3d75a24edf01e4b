package storage

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// close closes a replica when the worker stops.
func (w *worker) close(v *volume) {
	if v.member == nil {
		return
	}
	rep := v.member.rep
	w.reps.install(v, nil)
	if err := rep.CloseSettled(); err != nil {
		w.log.Error("cannot close a backing store", zap.String("volume", v.uuid), zap.Error(err))
	}
}

// closing closes a replica in the background and reports whether it is still open. A stalled disk
// can block the close, and the other volumes must not wait for it.
func (w *worker) closing(v *volume) bool {
	if v.member != nil {
		rep, closed := v.member.rep, make(chan error, 1)
		w.reps.install(v, nil)
		v.closed = closed
		w.wg.Go(func() {
			closed <- rep.Close()
			w.checkVolume(v.uuid)
		})
	}
	if v.closed == nil {
		return false
	}
	select {
	case err := <-v.closed:
		v.closed = nil
		if err != nil {
			w.log.Error("cannot close a backing store", zap.String("volume", v.uuid), zap.Error(err))
		}
		return false
	default:
		return true
	}
}

// syncVolumes brings the local replicas to the state in want and sets their roles. It returns the
// volumes whose sessions must be reset.
func (w *worker) syncVolumes(ctx context.Context, want *desired, r *round) (reset []string) {
	var seen, shut []*volume
	for id, rec := range want.storage.Volumes {
		v := w.vols[id]
		if v != nil && r.skips(v, rec) {
			continue
		}
		if !rec.Shown(want.node) {
			if v != nil {
				v.lastCheck.rec = nil
			}
			continue
		}
		if v == nil {
			v = &volume{uuid: id, gate: NewVolumeGate(w.gate)}
			v.loss.hosts.OnSettled = func() { w.checkVolume(id) }
			w.vols[id] = v
		}
		if labelChanges(want.node, v.lastCheck.rec, rec) {
			v.label.outdated = true
		}
		v.lastCheck.rec, v.lastCheck.round = rec, r.number
		w.history.unmarkWhenProven(v, rec)
		open := !rec.Reaches() || w.mayServeShared(ctx, want, v, rec)
		if w.closeLoser(v, rec, want.node) {
			open = false
		}
		if open && v.member != nil {
			if lv := lvOf(v.dev()); lv != nil && lv.Reopenable() {
				w.closing(v) // a later round opens it again, or reports why that fails
			}
		}
		if open && v.member == nil && rec.State != fsmstorage.Removing && !w.closing(v) {
			shut = append(shut, v)
		}
		seen = append(seen, v)
	}
	w.openVolumes(ctx, want, shut)

	for _, v := range seen {
		rec := v.lastCheck.rec
		if v.member != nil {
			setWritePriority(v.member.snapshots, want.node, rec)
			v.member.guardAgainstDamage(want, rec)
		}
		w.updateFillMark(want.node, v, rec)
		w.updateLabel(want.node, v, rec)
		w.reportOldRecord(ctx, v, rec)
		w.handOver(ctx, want, v, rec)
		w.requestChanges(ctx, want, v, rec)
		w.updateReserve(ctx, v.member, rec)
		w.clones.ensureFiller(ctx, want.node, v.member, rec)
		role := v.roleOf(want, rec)
		v.serving = role.Access == Serving
		w.trackWriteLoss(ctx, v, rec) // before the gate opens
		if v.setRole(rec, role) {
			reset = append(reset, v.uuid)
		}
		if v.loadDrained(rec) {
			w.request(ctx, v, ipc.LoadEnd, ipc.VolumeRequest{UUID: v.uuid, Epoch: rec.Config.Epoch})
		}
		w.measureFailover(want, v, rec)
	}
	for id, v := range w.vols {
		if v.stays(want) {
			continue
		}
		v.lastCheck = lastCheck{round: r.number}
		v.serving = false
		if v.gate.SetRole(Role{Access: Unavailable}) {
			reset = append(reset, id)
		}
	}
	return reset
}

// stays reports whether the records give this node a replica of the volume, as determined by
// syncVolumes.
func (v *volume) stays(want *desired) bool {
	return v.lastCheck.rec != nil && want.storage.Volumes[v.uuid] == v.lastCheck.rec
}

// roleOf returns the current role of the local replica. It uses the record from the same state as
// the target's reservations, and the gate opens for a lease only when that record shows the
// promotion (SAFETY §4). Later changes to the record under the same lease do not close the gate.
func (v *volume) roleOf(want *desired, rec *fsmstorage.Volume) Role {
	r := Role{Access: Unavailable, Primary: rec.Config.Primary == want.node, Epoch: rec.Config.Epoch}
	switch {
	case rec.State == fsmstorage.Creating:
		return r
	case v.member == nil && rec.Reaches():
		r.Access = Standby
		if r.Primary {
			r.Access = Transition
		}
		return r
	case v.member == nil:
		return r
	}
	st := v.member.rep.State()
	r.Valid = v.member.rep.Valid
	if rec.Reaches() {
		r.Valid = v.gate.leased(v.under, r.Valid)
	}
	switch st.Role {
	case core.Serving:
		r.Lease, r.Access, r.WritesWait = st.Incarnation, Transition, st.BelowMinimum
		if v.lease == st.Incarnation || r.Primary && rec.Config.Epoch >= st.Epoch && !v.regainsSize(rec) {
			v.lease, r.Access = st.Incarnation, Serving
		}
	case core.Handing:
		r.Lease, r.Access, r.Handing = st.Incarnation, Transition, true
	case core.Promoting, core.Recovering:
		r.Access = Transition
	default:
		switch {
		case r.Primary:
			r.Access = Transition
		case rec.Config.InSync(want.node):
			r.Access = Standby
		}
	}
	return r
}

// servingNotice returns what the target must notify initiators of: that this node started serving a volume
// that another node could have served, or a volume that lost unflushed writes.
func (v *volume) servingNotice(rec *fsmstorage.Volume) target.Serving {
	if v.lease == 0 || v.member == nil {
		return target.Serving{Intact: true}
	}
	lost := v.member.rep.State().PowerLost || v.loss.unreported
	if len(rec.Config.Members()) == 1 && !rec.Reaches() && !lost {
		return target.Serving{Intact: true}
	}
	return target.Serving{Lease: v.lease, PowerLost: lost, Intact: !lost}
}

// requestChanges requests the cluster state changes that this replica needs.
func (w *worker) requestChanges(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) {
	at := ipc.VolumeRequest{UUID: v.uuid, Epoch: rec.Config.Epoch}
	if rec.WriteThrough && strings.HasPrefix(v.asking, ipc.VolumeWriteThrough) {
		v.asking = "" // it may be needed again in this epoch
	}
	switch {
	case rec.State == fsmstorage.Removing:
		// The state machine guarantees that no LUN refers to the volume. Once the gate is empty, no
		// I/O is in flight.
		if rec.Config.Primary == want.node && v.gate.in.Load() == 0 && !w.closing(v) && w.releaseShared(ctx, want, v, rec) {
			w.request(ctx, v, ipc.VolumeRemoved, at)
		}
	case v.member != nil && w.syncsWrites(rec) && !rec.WriteThrough && rec.Config.Primary == want.node:
		w.request(ctx, v, ipc.VolumeWriteThrough, at)
	case v.member != nil && !rec.Made(want.node):
		w.request(ctx, v, ipc.VolumeReady, at)
	case v.member != nil && v.serving && rec.Config.Want == 0:
		if at.Size = grownTo(v.dev(), rec); at.Size > rec.Config.Size {
			w.request(ctx, v, ipc.VolumeGrown, at)
		}
	}
}

// syncsWrites reports whether this node would make a volume write-through, because its storage.cache
// tells hosts that they need not flush. The cache mode of a store that a user named is in its URL.
func (w *worker) syncsWrites(rec *fsmstorage.Volume) bool {
	return w.cfg.Storage.Cache == "sync" && rec.Store == ""
}

// request sends a request for a volume in the background, unless the same request was already sent in
// this epoch. The result arrives as a new state.
func (w *worker) request(ctx context.Context, v *volume, kind string, body ipc.VolumeRequest) {
	key := fmt.Sprintf("%s@%d", kind, body.Epoch)
	if v.asking == key {
		return
	}
	v.asking = key
	w.wg.Go(func() {
		if _, err := w.link.Request(ctx, kind, body); err != nil && ctx.Err() == nil {
			w.log.Warn("the control process rejected a request", zap.String("request", kind),
				zap.String("volume", v.uuid), zap.Error(err))
			w.mu.Lock()
			w.mu.again = append(w.mu.again, v.uuid)
			w.mu.Unlock()
		}
	})
}

// resetRejectedRequests allows rejected requests to be sent again, based on the current state.
func (w *worker) resetRejectedRequests() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range w.mu.again {
		if v := w.vols[id]; v != nil {
			v.asking, v.lastCheck.again = "", 0
		}
	}
	w.mu.again = nil
}

// opened installs a replica that was opened in the background, and reports whether no open is still
// in progress.
func (w *worker) opened(v *volume) bool {
	if v.opening == nil {
		return true
	}
	select {
	case o := <-v.opening:
		v.opening = nil
		w.reps.install(v, o.rep)
		return true
	default:
		return false // the caller retries once the open has finished
	}
}

// dropVolumes closes the replicas that this node should no longer have, once the server has
// released them. It erases, by UUID, the volumes that the cluster state lists as removed. Files
// unknown to the cluster state are left alone, because that state may be out of date.
func (w *worker) dropVolumes(ctx context.Context, want *desired) {
	for id, v := range w.vols {
		if rec := want.storage.Volumes[id]; v.stays(want) || rec != nil && rec.Shown(want.node) {
			continue
		}
		if slices.Contains(w.draining, id) || !w.opened(v) || w.closing(v) {
			continue
		}
		delete(w.vols, id)
		v.dropped = true
		w.res.forgetReservations(id)
	}
	w.eraseOrdered(ctx, want)
}
