// Package snap adds snapshots to a block device by copy-before-write. The device always holds the
// current data. Before a block is overwritten for the first time after a snapshot, its old contents
// are made durable in an undo log. Reads of the device therefore never depend on a snapshot, and a
// failure of the log costs snapshots but not the volume.
//
// The snapshots form a chain of layers, from the oldest to the newest. A block of a snapshot is in
// the first layer that has it, starting with the snapshot's own, and otherwise on the device.
// docs/formats/snapshots.md describes the files.
package snap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// BlockSize is the unit in which old data is preserved, in bytes.
const BlockSize = 4096

// ErrNotFound means that the device has no complete snapshot with the given ID.
var ErrNotFound = errors.New("snapshot not found")

// Options configures Open.
type Options struct {
	// Files stores the snapshots of this device.
	Files Files
	// Space is shared by all devices whose Files are on the same filesystem. nil = no limit.
	Space *Space
	// Allocates reports whether a write to a range of the inner device takes free space of Space.
	// nil = never.
	Allocates func(off, n int64) bool
	// Extra is the space beyond Space.Free that the inner device may use. Snapshots use it only for the map
	// entries of holes.
	Extra int64
	// Indexes makes EnableIndexes apply from the start.
	Indexes bool
	// OnChange, if not nil, is called after the list of snapshots has changed. It must not block.
	OnChange func()
	Logger   *zap.Logger // nil = none

	manual bool // for tests: only explicit calls of collect do the background work
}

// Device is a block device with snapshots. The lock order is collecting, indexWrites, appending, saving, mu.
type Device struct {
	block.Device
	o       Options
	starter block.ReadStarter // the inner device, if it implements ReadStarter

	chain atomic.Pointer[chain] // replaced under saving
	head  atomic.Pointer[head]  // replaced under appending; nil if nothing needs to be preserved

	barrier barrier
	queue   preserveQueue
	usage   usageCache
	layout  layoutCache

	priority atomic.Int32 // a Priority
	held     atomic.Bool  // a snapshot has the rank Held

	collecting sync.Mutex
	// appending is a lock that a cut can stop waiting for. It is held while a batch is preserved, and
	// guards prepared and retired.
	appending chan struct{}
	prepared  *head   // the head of the snapshot that waits for Cut
	retired   []*head // former heads whose logs are not sealed yet

	saving     sync.Mutex
	generation uint64 // of the last attempt to save the chain
	unsaved    bool   // the last attempt failed, so the files may hold another chain
	firstCopy  int    // index of the chain file to overwrite first; the other one is intact

	// mapWrites is held while a map is written, because a concurrent read can see half an entry.
	mapWrites sync.Mutex
	// indexWrites is held from the sync of a map until its index is written.
	indexWrites sync.Mutex
	indexing    atomic.Bool // see EnableIndexes

	mu       sync.Mutex
	lastFile uint32
	building map[uint32]bool // numbers of the files that are not in the chain yet
	ranks    map[uint64]Rank
	lost     map[uint64]string         // why a snapshot was given up; the key 0 stands for all others
	rotten   map[uint64]map[int64]bool // blocks in which reads of a snapshot have found damage
	indexes  map[uint32]*mapIndex      // by map
	indexed  map[uint32]bool           // by map: whether the index is complete, once that is known
	// repairedUpTo is the newest snapshot that MarkRepaired could not mark durably.
	repairedUpTo uint64

	life context.Context
	stop context.CancelFunc
	wake chan struct{}
	wg   sync.WaitGroup
}

// Open returns dev with the snapshots in o.Files. It does not fail, because it discards snapshots
// that it cannot recover. Close closes dev.
func Open(dev block.Device, o Options) *Device {
	d, _ := OpenWithRanks(dev, o, nil) // it fails only for a pinned snapshot
	return d
}

// OpenWithRanks is like Open, but the ranks apply from the start (see SetRanks). If a snapshot is
// Pinned or Held and the recovery lacks space, memory or file descriptors, it keeps the snapshots for
// another attempt, leaves dev open, and returns an error.
func OpenWithRanks(dev block.Device, o Options, ranks map[uint64]Rank) (*Device, error) {
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	if o.OnChange == nil {
		o.OnChange = func() {}
	}
	if o.Space == nil {
		o.Space = &Space{}
	}
	if o.Allocates == nil {
		o.Allocates = func(int64, int64) bool { return false }
	}
	d := &Device{Device: dev, o: o, appending: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		building: map[uint32]bool{}, lost: map[uint64]string{}, rotten: map[uint64]map[int64]bool{},
		indexes: map[uint32]*mapIndex{}, indexed: map[uint32]bool{}}
	d.indexing.Store(o.Indexes)
	d.SetRanks(ranks)
	d.starter, _ = dev.(block.ReadStarter)
	d.life, d.stop = context.WithCancel(context.Background())
	d.barrier.idle = make(chan struct{}, 1)
	d.chain.Store(&chain{})
	if err := d.recover(); err != nil {
		if shortage(err) && (d.held.Load() || slices.Contains(slices.Collect(maps.Values(ranks)), Pinned)) {
			d.stop()
			return nil, fmt.Errorf("recover the snapshots that a hold, a clone or a rollback protects: %w", err)
		}
		d.Discard("the snapshot files cannot be recovered: " + err.Error())
	}
	if !o.manual {
		d.wg.Go(d.collectInBackground)
	}
	o.Space.add(d)
	return d, nil
}

// recover loads the chain, and replays the logs that were not sealed.
func (d *Device) recover() error {
	names, err := d.o.Files.List()
	if err != nil || len(names) == 0 {
		return err
	}
	for _, name := range names {
		d.lastFile = max(d.lastFile, fileNumber(name))
	}
	c, err := d.loadChain()
	if err != nil {
		return err
	}
	for i := range c.Layers {
		l := &c.Layers[i]
		if l.State == pending {
			l.State = removed // older snapshots still need the blocks that it has preserved
		}
		if err := d.replay(l); err != nil {
			return err
		}
	}
	for name := range c.files() {
		d.lastFile = max(d.lastFile, fileNumber(name))
	}
	if err := d.update(func(next *chain) error { *next = *c; return nil }); err != nil {
		return err
	}
	d.head.Store(c.newHead())
	if invariants.Enabled {
		d.assertHead()
	}
	d.collectSoon()
	return nil
}

// Discard gives up all snapshots. The reason is returned by WhyLost.
func (d *Device) Discard(why string) {
	d.appending <- struct{}{}
	defer func() { <-d.appending }()
	d.saving.Lock()
	defer d.saving.Unlock()
	if d.chain.Load().closed {
		return
	}
	d.mu.Lock()
	d.lost[0] = why
	d.mu.Unlock()

	had := len(d.chain.Swap(&chain{}).Layers)
	err := d.saveChain(&chain{})
	if had > 0 || err != nil {
		d.o.Logger.Error("discarded all snapshots of this replica", zap.String("reason", why), zap.Error(err))
	}
	// Only now may writes pass, because the snapshots would otherwise reappear after a crash with
	// wrong contents. If even that has failed, the volume comes first, and collect keeps trying.
	d.replaceHead(nil)
	d.collectSoon()
	d.o.OnChange()
}

// Inner returns the device that holds the current data (block.Wrapper).
func (d *Device) Inner() block.Device { return d.Device }

// Resize grows the inner device. Existing snapshots keep their sizes.
func (d *Device) Resize(size int64) error {
	r, ok := d.Device.(block.Resizer)
	if !ok {
		return errors.New("resize: the backing store cannot be resized")
	}
	return r.Resize(size)
}

// Close seals the logs and closes the inner device.
func (d *Device) Close() error {
	d.Push()
	release, _ := d.barrier.hold(context.Background())
	defer release()
	if d.life.Err() != nil {
		return fmt.Errorf("close: %w", block.ErrClosed)
	}
	d.o.Space.remove(d)
	d.stop()
	d.wg.Wait()

	d.collecting.Lock()
	defer d.collecting.Unlock()
	d.appending <- struct{}{}
	d.replaceHead(nil)
	d.retirePrepared()
	<-d.appending
	if err := d.checkpoint(); err != nil {
		d.o.Logger.Warn("cannot seal the snapshot logs; the next start replays them", zap.Error(err))
	}
	d.saving.Lock()
	d.chain.Store(&chain{closed: true})
	d.saving.Unlock()
	return d.Device.Close()
}
