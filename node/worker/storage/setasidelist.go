package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volumedir"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// setAsideState is what the worker knows about its volume directory and the set-aside replicas in it.
type setAsideState struct {
	mu  sync.Mutex
	all map[string]ipc.SetAside // by ID

	// orders holds the deadline (env.Boot) for each volume whose local replica has lost a dispute.
	orders sync.Map
	// leftovers holds the volumes whose replicas keepLeftovers must examine. Only the loop uses it.
	leftovers map[string]bool
	// unlisted holds the sorted leftovers that wait for their volume to continue.
	unlisted atomic.Pointer[[]string]
	// changing serializes the changes to set-aside replicas.
	changing sync.Mutex
	// claiming serializes claimDirectory, and unmounted holds its last refusal.
	claiming  sync.Mutex
	unmounted atomic.Pointer[string]
}

func (a *setAsideState) update(change func(all map[string]ipc.SetAside)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.all == nil {
		a.all = map[string]ipc.SetAside{}
	}
	change(a.all)
}

// has reports whether a set-aside replica has the given ID.
func (a *setAsideState) has(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, ok := a.all[id]
	return ok
}

// list returns the set-aside replicas, oldest first.
func (a *setAsideState) list() []ipc.SetAside {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.SortedFunc(maps.Values(a.all), func(x, y ipc.SetAside) int {
		return cmp.Or(x.Time.Compare(y.Time), strings.Compare(x.ID, y.ID))
	})
}

// claimDirectory returns an error if the disk of the volume directory is not mounted (SAFETY §1.50).
func (w *worker) claimDirectory() error {
	w.aside.claiming.Lock()
	defer w.aside.claiming.Unlock()
	err := volumedir.Dir{Path: w.cfg.VolumeDir(), DataDir: w.cfg.DataDir}.Claim()
	if errors.Is(err, volumedir.ErrUnmounted) {
		w.aside.unmounted.Store(new(err.Error()))
		return err
	}
	if err != nil { // a full disk must not keep the replicas closed
		w.log.Warn("cannot verify the identity of the volume directory", zap.Error(err))
	}
	w.aside.unmounted.Store(nil)
	return nil
}

// setAsideFeature reports the set-aside replicas and an unmounted volume directory.
type setAsideFeature struct {
	*worker
	loaded bool
}

// load reads the volume directory once its disk is mounted, and completes interrupted moves. No
// replica is opened while it runs for the first time.
func (w *setAsideFeature) load() {
	if w.loaded = w.claimDirectory() == nil; !w.loaded {
		return
	}
	files := w.files()
	entries, err := os.ReadDir(files.dir)
	w.aside.leftovers = map[string]bool{}
	for _, e := range entries {
		if id, ok := strings.CutSuffix(e.Name(), setAsideSuffix); ok && w.vols[id] == nil {
			err = errors.Join(err, w.finishSetAside(id))
		}
		if id, ok := strings.CutSuffix(e.Name(), filepath.Ext(files.replicaPath(""))); ok {
			w.aside.leftovers[id] = true
		}
	}
	entries, _ = os.ReadDir(filepath.Join(files.dir, setAsideDir)) // most nodes do not have the directory
	for _, e := range entries {
		switch s, readErr := readDescription(files.setAsideFiles(e.Name()).descriptionPath()); {
		case readErr == nil && s.ID == e.Name():
			w.aside.update(func(all map[string]ipc.SetAside) { all[s.ID] = s })
		case !errors.Is(readErr, fs.ErrNotExist):
			err = errors.Join(err, readErr)
		}
	}
	if err != nil {
		w.log.Error("cannot read all set-aside replicas", zap.Error(err))
	}
}

func (*setAsideFeature) configure(*desired, []netip.AddrPort, *target.Config) {}
func (*setAsideFeature) end()                                                 {}

func (w *setAsideFeature) act(_ context.Context, want *desired, gate string, _ error) bool {
	if !w.loaded || w.aside.unmounted.Load() != nil {
		if w.load(); w.loaded {
			w.link.Changed()
		}
	}
	if gate != "serving" {
		return false // without a lease, the state may be outdated
	}
	w.keepLeftovers(want)
	for _, s := range w.aside.list() {
		if !isRecorded(want, s.ID) || !w.aside.changing.TryLock() {
			continue
		}
		if err := w.removeSetAside(s); err != nil {
			w.log.Warn("cannot remove the directory of an adopted replica", zap.String("id", s.ID), zap.Error(err))
			w.aside.update(func(all map[string]ipc.SetAside) { delete(all, s.ID) })
		}
		w.aside.changing.Unlock()
	}
	return false
}

func isRecorded(want *desired, id string) bool {
	return want.storage.Volumes[id] != nil || want.storage.Deleted[id] != nil || want.storage.Gone[id] != nil
}

// These constants limit the size of a lease renewal.
const (
	maxReportedSetAside = 8
	maxReportedUnlisted = 256
)

func (w *setAsideFeature) report(d *ipc.StorageDetail) {
	all := w.aside.list()
	r := ipc.SetAsideReport{Count: len(all), Oldest: all[:min(len(all), maxReportedSetAside)]}
	if why := w.aside.unmounted.Load(); why != nil {
		r.Unmounted = *why
	}
	if ids := w.aside.unlisted.Load(); ids != nil {
		r.Unlisted = (*ids)[:min(len(*ids), maxReportedUnlisted)]
	}
	if r.Count > 0 || r.Unmounted != "" || len(r.Unlisted) > 0 {
		d.Said.Add(ipc.SetAsideFeature, r)
	}
}

// disputeTimeout is how long the loser of a dispute stays closed while it is still listed as in sync.
const disputeTimeout = 15 * time.Second

// lostDispute reports whether an operator has just chosen another replica of the volume.
func (w *worker) lostDispute(id string) bool {
	deadline, _ := w.aside.orders.Load(id)
	end, ok := deadline.(env.Boot)
	return ok && w.clock.Now() < end
}

// handleSetAsideQuery handles ipc.TSetAside.
func (w *worker) handleSetAsideQuery(q ipc.SetAsideRequest) (r ipc.SetAsideReply) {
	var err error
	switch q.Op {
	case ipc.SetAsideList:
	case ipc.SetAsideBegin:
		w.aside.orders.Store(q.ID, w.clock.Now().Add(disputeTimeout))
		w.checkVolume(q.ID)
	case ipc.SetAsideRelease:
		err = w.changeSetAside(q.ID, w.releaseSetAside)
	case ipc.SetAsideDiscard:
		err = w.changeSetAside(q.ID, w.discardSetAside)
	default:
		err = fmt.Errorf("unknown operation %q", q.Op)
	}
	if err != nil {
		r.Error = err.Error()
	}
	r.Replicas = w.aside.list()
	return r
}

func (w *worker) changeSetAside(id string, change func(ipc.SetAside) error) error {
	w.aside.changing.Lock()
	defer w.aside.changing.Unlock()
	w.mu.Lock()
	want := w.mu.want
	w.mu.Unlock()
	all := w.aside.list()
	i := slices.IndexFunc(all, func(s ipc.SetAside) bool { return s.ID == id })
	switch {
	case i < 0:
		return fmt.Errorf("set-aside replica %q not found", id)
	case want == nil:
		return errors.New("the storage worker has not received the cluster state yet")
	case isRecorded(want, id):
		return errors.New("the replica has already been adopted")
	}
	return change(all[i])
}
