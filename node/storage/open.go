package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// opened is the outcome of an opening beside the work loop.
type opened struct {
	rep *replica.Volume
	err error
}

// retryStore is how often a store that could not be opened is tried again.
const retryStore = time.Second

// remote tells that opening the store waits for another machine or process.
func remote(v *fsmstorage.Volume) bool {
	u, err := storeurl.Parse(v.Store)
	// A volume group is looked for on every disk, also on one that this worker serves.
	return v.Store != "" && err == nil && slices.Contains([]storeurl.Scheme{storeurl.NBD, storeurl.NBDUnix, storeurl.LVM}, u.Base().Scheme)
}

// openCopy opens this node's copy of a volume: the store, and the member on it.
func (w *worker) openCopy(ctx context.Context, want *desired, rec *fsmstorage.Volume) (*replica.Volume, error) {
	if err := w.clearCopy(rec, want.node); err != nil {
		return nil, err
	}
	if rec.Reaches() {
		// What this node knows of it is from before others served it.
		if err := os.Remove(w.replicaPath(rec.Config.UUID)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		octx, cancel := context.WithTimeout(ctx, openShared)
		defer cancel()
		store, err := w.openStore(octx, want.node, rec, nil)
		if err != nil {
			return nil, err
		}
		return w.join(ctx, want, rec, store, nil)
	}
	marker, err := w.openMarker(rec)
	if err != nil {
		return nil, err
	}
	store, err := w.openStore(ctx, want.node, rec, marker)
	if err != nil {
		return nil, errors.Join(err, marker.Close())
	}
	w.label(rec)
	return w.join(ctx, want, rec, store, marker)
}

// openMarker opens the sync marker of a volume in the node's own directory. Other stores have none.
func (w *worker) openMarker(rec *fsmstorage.Volume) (*file.SyncMarker, error) {
	if rec.Store != "" {
		return nil, nil
	}
	path := w.markerPath(rec.Config.UUID)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, fmt.Errorf("open sync marker: %w", err)
	}
	return file.OpenSyncMarker(path)
}

// openAtOnce is how many local copies are opened side by side: each waits for the disk several times.
const openAtOnce = 16

// openPatience is how long the loop waits for the next local copy to open.
const openPatience = 5 * time.Second

// openVolumes opens this node's copies of the volumes that a round has found shut, or begins to.
//
// No local copy hears who lives, and so none asks to serve, before all of them are open. Hosts are
// shown them after that: a new worker would take its first volumes back from the other nodes, which
// could serve them at once, and have them stand still until it has opened the last. A copy that
// waits for a network, or for a disk that hangs, is opened beside the loop and taken over by a later round.
func (w *worker) openVolumes(ctx context.Context, want *desired, shut []*volume) {
	slots, progress := make(chan struct{}, openAtOnce), make(chan struct{}, len(shut))
	patient, giveUp := context.WithCancel(ctx)
	defer giveUp()
	opening := 0
	for _, v := range shut {
		rec := v.looked.rec
		if v.opening != nil || remote(rec) && w.clock.Now() < v.retryAt {
			continue
		}
		c := make(chan opened, 1)
		v.opening = c
		if !remote(rec) {
			opening++
		}
		w.wg.Go(func() {
			if !remote(rec) {
				select {
				case slots <- struct{}{}:
					defer func() { <-slots }()
				case <-patient.Done():
				}
				defer func() { progress <- struct{}{} }()
			}
			rep, err := w.openCopy(ctx, want, rec)
			if c <- (opened{rep, err}); patient.Err() != nil || remote(rec) {
				w.stir(v.uuid)
			}
		})
	}
	for ; opening > 0 && patient.Err() == nil; opening-- {
		select {
		case <-progress:
		case <-time.After(openPatience):
			giveUp()
		}
	}
	giveUp()

	for _, v := range shut {
		select {
		case o := <-v.opening:
			v.opening, v.retryAt = nil, w.clock.Now().Add(retryStore)
			w.installStore(v, v.looked.rec, o.rep, o.err)
		default:
		}
	}
}

func (w *worker) installStore(v *volume, rec *fsmstorage.Volume, rep *replica.Volume, err error) {
	if err != nil && (v.err == nil || v.err.Error() != err.Error()) {
		w.log.Error("volume cannot be served", zap.String("volume", rec.Name), zap.Error(err))
	}
	v.err = err
	w.install(v, rep)
}
