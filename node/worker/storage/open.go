package storage

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// opened is the result of opening a replica in the background.
type opened struct {
	rep *replica.Volume
	err error
	// storedSize becomes volume.storedSize.
	storedSize int64
	// unfilled becomes fillState.marked.
	unfilled bool
	// absent becomes volume.absent.
	absent bool
}

// retryStore is the retry interval for a backing store that could not be opened.
const retryStore = time.Second

// opensSlowly reports whether opening the backing store waits for another machine or process, or
// for the allocation of a whole volume.
func (w *worker) opensSlowly(node string, v *fsmstorage.Volume) bool {
	if v.Encrypted && w.keys.command.Line != "" || v.IsReserved() && !v.Made(node) {
		return true
	}
	u, err := storeurl.Parse(v.Store)
	// The search for a volume group scans every disk, including disks that this worker serves.
	return v.Store != "" && err == nil &&
		slices.Contains([]storeurl.Scheme{storeurl.NBD, storeurl.NBDUnix, storeurl.LVM}, u.Base().Scheme)
}

// openReplica opens a volume's backing store and the local replica on it.
func (w *worker) openReplica(ctx context.Context, want *desired, rec *fsmstorage.Volume) (*replica.Volume, error) {
	if len(rec.Config.Members()) > 1 {
		w.openMesh(ctx, want) // the leader probes the port even if the backing store cannot be opened
	}
	if err := w.aside.claimDirectory(); err != nil {
		return nil, err
	}
	if err := w.aside.keepBeforeOpen(rec, want.node); err != nil {
		return nil, err
	}
	if err := w.history.invalidateMarkedReplica(rec, want.node, w.snapshots.pinsIn(want)); err != nil {
		return nil, err
	}
	if rec.Reaches() {
		// The local metadata is stale, because other nodes may have served the volume since.
		if err := os.Remove(w.files().replicaPath(rec.Config.UUID)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		octx, cancel := context.WithTimeout(ctx, openShared)
		defer cancel()
		store, err := w.stack().open(octx, want.node, rec, nil)
		if err != nil {
			return nil, err
		}
		return w.openOnStore(ctx, want, rec, store, nil)
	}
	if err := w.checkFilled(rec, want.node); err != nil {
		return nil, err
	}
	layers, err := w.aside.recordForLayers(rec, want.node)
	if err != nil {
		return nil, err
	}
	marker, err := w.stack().openMarker(rec)
	if err != nil {
		return nil, err
	}
	stack := w.stack()
	stack.pins = w.snapshots.pinsIn(want)
	store, err := stack.open(ctx, want.node, layers, marker)
	if err == nil {
		store, err = w.clones.withClone(ctx, want.node, layers, store)
	}
	// A new replica of a reserved volume exists only with its space. An existing replica must serve
	// its data in any case.
	if err == nil && rec.IsReserved() && !layers.Made(want.node) {
		if err = w.reserveSpace(ctx, rec, fileOf(store)); err != nil {
			err = errors.Join(err, store.Close())
		}
	}
	if err == nil && layers != rec {
		if err = w.files().endRebuild(rec.Config.UUID); err != nil {
			err = errors.Join(err, store.Close())
		}
	}
	if err != nil {
		return nil, errors.Join(err, marker.Close())
	}
	w.aside.writeLabel(want.node, rec)
	return w.openOnStore(ctx, want, rec, store, marker)
}

// isAbsent reports whether the replica on node has existed, and the volume directory is fit for replicas but has
// no trace of it. If any of its data, metadata or snapshots are left, an operator must decide.
func (w *worker) isAbsent(rec *fsmstorage.Volume, node string) bool {
	id, files := rec.Config.UUID, w.files()
	return rec.Store == "" && rec.Made(node) &&
		isMissing(files.storePath(id)) && isMissing(files.replicaPath(id)) && isMissing(files.snapshotPath(id)) &&
		volumedir.Dir{Path: files.dir, DataDir: w.cfg.DataDir}.Check() == nil && unix.Access(files.dir, unix.W_OK) == nil
}

// maxConcurrentOpens is how many local replicas are opened concurrently. Each waits for the disk several
// times.
const maxConcurrentOpens = 16

// openWait is how long the loop waits for the next local replica to open.
const openWait = 5 * time.Second

// openVolumes opens, or starts to open, the replicas that a round found closed.
//
// No local replica receives liveness information, and so none requests promotion, until all of them
// are open. Hosts see the volumes only after that. Otherwise a new worker would take its first
// volumes back from nodes that could serve them immediately, and those volumes would stall until
// the last one was open. A replica that waits for the network or for a hung disk is opened in the
// background and installed by a later round.
func (w *worker) openVolumes(ctx context.Context, want *desired, shut []*volume) {
	w.updateMasterKeys(ctx, want)
	slots, progress := make(chan struct{}, maxConcurrentOpens), make(chan struct{}, len(shut))
	patient, giveUp := context.WithCancel(ctx)
	defer giveUp()
	opening := 0
	for _, v := range shut {
		rec := v.lastCheck.rec
		if v.opening != nil || w.opensSlowly(want.node, rec) && w.clock.Now() < v.retryAt {
			continue
		}
		c := make(chan opened, 1)
		v.opening = c
		if !w.opensSlowly(want.node, rec) {
			opening++
		}
		w.wg.Go(func() {
			if !w.opensSlowly(want.node, rec) {
				select {
				case slots <- struct{}{}:
					defer func() { <-slots }()
				case <-patient.Done():
				}
				defer func() { progress <- struct{}{} }()
			}
			var o opened
			if o.storedSize, o.err = w.reps.checkRecord(want, rec); o.err == nil {
				o.rep, o.err = w.openReplica(ctx, want, rec)
			}
			o.unfilled = w.files().isUnfilled(v.uuid)
			o.absent = o.err != nil && w.isAbsent(rec, want.node)
			if c <- o; patient.Err() != nil || w.opensSlowly(want.node, rec) {
				w.checkVolume(v.uuid)
			}
		})
	}
	for ; opening > 0 && patient.Err() == nil; opening-- {
		select {
		case <-progress:
		case <-time.After(openWait):
			giveUp()
		}
	}
	giveUp()

	for _, v := range shut {
		select {
		case o := <-v.opening:
			v.opening, v.retryAt, v.storedSize = nil, w.clock.Now().Add(retryStore), o.storedSize
			v.fill.marked.Store(o.unfilled)
			v.absent = o.absent
			w.installStore(v, v.lastCheck.rec, o.rep, o.err)
		default:
		}
	}
}

func (w *worker) installStore(v *volume, rec *fsmstorage.Volume, rep *replica.Volume, err error) {
	if err != nil && (v.err == nil || v.err.Error() != err.Error()) {
		w.log.Error("volume cannot be served", zap.String("volume", rec.Name), zap.Error(err))
	}
	v.err = err
	w.reps.install(v, rep)
}
