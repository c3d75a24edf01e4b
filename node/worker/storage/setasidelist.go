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

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// setAsideDeps is what the set-aside replicas need from the worker.
type setAsideDeps struct {
	*process
	keys  *replicaKeys
	stack func() deviceStack
	// freeSpace returns the bytes that a rebuild may write.
	freeSpace func() int64
	// latestState returns the newest state from the control process, or nil.
	latestState func() *desired
	// isTracked reports whether the worker's loop has a volume. Only that loop may call it.
	isTracked func(uuid string) bool
}

// setAsideStore decides which replicas of the volume directory are set aside, moves them, and keeps their list.
type setAsideStore struct {
	setAsideDeps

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
	// claiming serializes claimDirectory, and unmounted holds its last refusal. covered is set if cover has refused.
	claiming  sync.Mutex
	cover     volumedir.CoverGuard
	covered   atomic.Bool
	unmounted atomic.Pointer[string]
}

func (sa *setAsideStore) update(change func(all map[string]ipc.SetAside)) {
	sa.mu.Lock()
	defer sa.mu.Unlock()
	if sa.all == nil {
		sa.all = map[string]ipc.SetAside{}
	}
	change(sa.all)
}

// has reports whether a set-aside replica has the given ID.
func (sa *setAsideStore) has(id string) bool {
	sa.mu.Lock()
	defer sa.mu.Unlock()
	_, ok := sa.all[id]
	return ok
}

// list returns the set-aside replicas, oldest first.
func (sa *setAsideStore) list() []ipc.SetAside {
	sa.mu.Lock()
	defer sa.mu.Unlock()
	return slices.SortedFunc(maps.Values(sa.all), func(x, y ipc.SetAside) int {
		return cmp.Or(x.Time.Compare(y.Time), strings.Compare(x.ID, y.ID))
	})
}

// claimDirectory returns an error if the disk of the volume directory is not mounted, or hides replicas (SAFETY §1.50).
func (sa *setAsideStore) claimDirectory() error {
	sa.claiming.Lock()
	defer sa.claiming.Unlock()
	dir := volumedir.Dir{Path: sa.cfg.VolumeDir(), DataDir: sa.cfg.DataDir}
	err := sa.cover.Check(dir, filepath.Ext(sa.files().storePath("")))
	covered := err != nil
	sa.covered.Store(covered)
	if !covered {
		err = dir.Claim()
	}
	if covered || errors.Is(err, volumedir.ErrUnmounted) {
		sa.unmounted.Store(new(err.Error()))
		return err
	}
	if err != nil { // a full disk must not keep the replicas closed
		sa.log.Warn("cannot verify the identity of the volume directory", zap.Error(err))
	}
	sa.unmounted.Store(nil)
	return nil
}

// setAsideFeature reports the set-aside replicas and an unmounted volume directory.
type setAsideFeature struct {
	*setAsideStore
	format func() uint32 // format returns the active cluster format.
	loaded bool
}

// load reads the volume directory once its disk is mounted, and completes interrupted moves. No
// replica is opened while it runs for the first time.
func (sf *setAsideFeature) load() {
	if sf.loaded = sf.claimDirectory() == nil; !sf.loaded {
		return
	}
	files := sf.files()
	entries, err := os.ReadDir(files.dir)
	sf.leftovers = map[string]bool{}
	for _, e := range entries {
		if id, ok := strings.CutSuffix(e.Name(), setAsideSuffix); ok && !sf.isTracked(id) {
			err = errors.Join(err, sf.finishSetAside(id))
		}
		if id, ok := strings.CutSuffix(e.Name(), filepath.Ext(files.replicaPath(""))); ok {
			sf.leftovers[id] = true
		}
	}
	entries, _ = os.ReadDir(filepath.Join(files.dir, setAsideDir)) // most nodes do not have the directory
	for _, e := range entries {
		switch s, readErr := readDescription(files.setAsideFiles(e.Name()).descriptionPath()); {
		case readErr == nil && s.ID == e.Name():
			sf.update(func(all map[string]ipc.SetAside) { all[s.ID] = s })
		case !errors.Is(readErr, fs.ErrNotExist):
			err = errors.Join(err, readErr)
		}
	}
	if err != nil {
		sf.log.Error("cannot read all set-aside replicas", zap.Error(err))
	}
}

func (*setAsideFeature) configure(*desired, []netip.AddrPort, *target.Config) {}
func (*setAsideFeature) end()                                                 {}

func (sf *setAsideFeature) act(_ context.Context, want *desired, gate string, _ error) bool {
	if !sf.loaded || sf.unmounted.Load() != nil {
		if sf.load(); sf.loaded {
			sf.link.Changed()
		}
	}
	if gate != "serving" {
		return false // without a lease, the state may be outdated
	}
	sf.keepLeftovers(want)
	for _, s := range sf.list() {
		if !isRecorded(want, s.ID) || !sf.changing.TryLock() {
			continue
		}
		if err := sf.removeSetAside(s); err != nil {
			sf.log.Warn("cannot remove the directory of an adopted replica", zap.String("id", s.ID), zap.Error(err))
			sf.update(func(all map[string]ipc.SetAside) { delete(all, s.ID) })
		}
		sf.changing.Unlock()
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

func (sf *setAsideFeature) report(d *ipc.StorageDetail) {
	all := sf.list()
	r := ipc.SetAsideReport{Count: len(all), Oldest: all[:min(len(all), maxReportedSetAside)]}
	if why := sf.unmounted.Load(); why != nil {
		r.Unmounted, r.Covered = *why, sf.covered.Load() && sf.format() >= clusterformat.DiskTests
	}
	if ids := sf.unlisted.Load(); ids != nil {
		r.Unlisted = (*ids)[:min(len(*ids), maxReportedUnlisted)]
	}
	if r.Count > 0 || r.Unmounted != "" || len(r.Unlisted) > 0 {
		d.Said.Add(ipc.SetAsideFeature, r)
	}
}

// disputeTimeout is how long the loser of a dispute stays closed while it is still listed as in sync.
const disputeTimeout = 15 * time.Second

// lostDispute reports whether an operator has just chosen another replica of the volume.
func (sa *setAsideStore) lostDispute(id string) bool {
	deadline, _ := sa.orders.Load(id)
	end, ok := deadline.(env.Boot)
	return ok && sa.clock.Now() < end
}

// handleSetAsideQuery handles ipc.TSetAside.
func (sa *setAsideStore) handleSetAsideQuery(q ipc.SetAsideRequest) (r ipc.SetAsideReply) {
	var err error
	switch q.Op {
	case ipc.SetAsideList:
	case ipc.SetAsideBegin:
		sa.orders.Store(q.ID, sa.clock.Now().Add(disputeTimeout))
		sa.checkVolume(q.ID)
	case ipc.SetAsideRelease:
		err = sa.changeSetAside(q.ID, sa.releaseSetAside)
	case ipc.SetAsideDiscard:
		err = sa.changeSetAside(q.ID, sa.discardSetAside)
	default:
		err = fmt.Errorf("unknown operation %q", q.Op)
	}
	if err != nil {
		r.Error = err.Error()
	}
	r.Replicas = sa.list()
	return r
}

func (sa *setAsideStore) changeSetAside(id string, change func(ipc.SetAside) error) error {
	sa.changing.Lock()
	defer sa.changing.Unlock()
	want := sa.latestState()
	all := sa.list()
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
