package storage

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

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
		store, err := w.openStore(octx, want.node, rec)
		if err != nil {
			return nil, err
		}
		return w.join(ctx, want, rec, store)
	}
	store, err := w.openStore(ctx, want.node, rec)
	if err != nil {
		return nil, err
	}
	w.label(rec)
	return w.join(ctx, want, rec, store)
}

// openAtOnce is how many local copies are opened side by side: each waits for the disk several times.
const openAtOnce = 16

// openVolumes opens this node's copies of the volumes that a round has found shut, or begins to.
//
// No local copy hears who lives, and so none asks to serve, before all of them are open. Hosts are
// shown them after that: a new worker would take its first volumes back from the other nodes, which
// could serve them at once, and have them stand still until it has opened the last.
func (w *worker) openVolumes(ctx context.Context, want *desired, shut []*volume) {
	local := make([]opened, len(shut))
	var g errgroup.Group
	g.SetLimit(openAtOnce)
	for i, v := range shut {
		if rec := v.looked.rec; !remote(rec) {
			g.Go(func() error {
				local[i].rep, local[i].err = w.openCopy(ctx, want, rec)
				return nil
			})
		}
	}
	_ = g.Wait() // each has its own error

	for i, v := range shut {
		if rec := v.looked.rec; remote(rec) {
			w.openRemote(ctx, want, v, rec)
		} else {
			w.installStore(v, rec, local[i].rep, local[i].err)
		}
	}
}

// openRemote begins to open a copy, or takes it over when that is done: what waits for a network
// runs beside the loop, which must not.
func (w *worker) openRemote(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) {
	if v.opening == nil {
		if w.clock.Now() < v.retryAt {
			return
		}
		c := make(chan opened, 1)
		v.opening = c
		w.wg.Go(func() {
			rep, err := w.openCopy(ctx, want, rec)
			c <- opened{rep, err}
			w.stir(v.uuid)
		})
	}
	select {
	case o := <-v.opening:
		v.opening, v.retryAt = nil, w.clock.Now().Add(retryStore)
		w.installStore(v, rec, o.rep, o.err)
	default:
	}
}

func (w *worker) installStore(v *volume, rec *fsmstorage.Volume, rep *replica.Volume, err error) {
	if err != nil && (v.err == nil || v.err.Error() != err.Error()) {
		w.log.Error("volume cannot be served", zap.String("volume", rec.Name), zap.Error(err))
	}
	v.err = err
	w.install(v, rep)
}
