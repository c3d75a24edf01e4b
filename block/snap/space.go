package snap

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
)

// Rank determines the order in which a full disk evicts snapshots. The lowest rank goes first, and
// within a rank the lowest ID.
type Rank int

// The ranks of snapshots.
const (
	Expendable Rank = iota - 1
	Normal          // the default
	Valuable
	// Pinned snapshots hold the only copy of some volume's data. They are never evicted, and a write
	// that lacks the resources to preserve their blocks fails with block.ErrNoSpace.
	Pinned
)

// SetRanks sets the ranks of the snapshots, by ID. The device keeps the map.
func (d *Device) SetRanks(ranks map[uint64]Rank) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ranks = ranks
}

func (d *Device) rank(id uint64) Rank {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ranks[id]
}

func (d *Device) hasPinned() bool {
	return slices.ContainsFunc(d.chain.Load().Layers, func(l layer) bool { return l.State == complete && d.rank(l.ID) == Pinned })
}

// Space evicts the snapshots of all devices on a filesystem when that filesystem is full.
type Space struct {
	// Free returns the number of bytes that may still be allocated. nil = no limit.
	Free func() int64
	// Margin is the free space that KeepMargin restores. New snapshots and imports need twice as
	// much, so that they do not cause evictions.
	Margin int64

	reclaims atomic.Uint64 // increases whenever a snapshot is evicted or a file is deleted
	evicting sync.Mutex

	mu      sync.Mutex
	devices map[*Device]bool
}

func (s *Space) add(d *Device) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.devices == nil {
		s.devices = map[*Device]bool{}
	}
	s.devices[d] = true
}

func (s *Space) remove(d *Device) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.devices, d)
}

func (s *Space) free() int64 {
	if s.Free == nil {
		return math.MaxInt64
	}
	return s.Free()
}

// Admit returns an error unless n more bytes of snapshots fit well above the margin.
func (s *Space) Admit(n int64) error {
	if missing := n + 2*s.Margin - s.free(); missing > 0 {
		return fmt.Errorf("%w: snapshots need %d MiB more free space", block.ErrNoSpace, missing>>20+1)
	}
	return nil
}

// KeepMargin evicts snapshots until the margin is free. Call it regularly, so that writes rarely
// have to wait for an eviction.
func (s *Space) KeepMargin() { s.reclaim(s.Margin) }

// reclaimedSince makes space for a write of n bytes that has failed, and reports whether anything
// was freed since reclaims had the value before.
func (s *Space) reclaimedSince(before uint64, n int64) bool {
	const metadata = 1 << 20 // a filesystem refuses writes before its last block is used
	s.reclaim(n + metadata)
	return s.reclaims.Load() != before
}

func (s *Space) reclaim(need int64) {
	for s.reclaimOnce(need) {
	}
}

// reclaimOnce evicts at most one snapshot, and reports whether it has done so.
func (s *Space) reclaimOnce(need int64) bool {
	if s.free() >= need {
		return false
	}
	s.evicting.Lock()
	defer s.evicting.Unlock()
	s.mu.Lock()
	devices := slices.Collect(maps.Keys(s.devices))
	s.mu.Unlock()

	type candidate struct {
		d    *Device
		id   uint64
		rank Rank
	}
	var candidates []candidate
	for _, d := range devices {
		if d.hasGarbage() {
			_ = d.collect() // the device's own goroutine retries and logs
			// Some filesystems count a deleted file's space as free only after the next commit.
			_ = d.o.Files.Sync()
		}
		for _, l := range d.chain.Load().Layers {
			if rank := d.rank(l.ID); l.State != removed && rank != Pinned {
				candidates = append(candidates, candidate{d, l.ID, rank})
			}
		}
	}
	if len(candidates) == 0 || s.free() >= need {
		return false
	}
	victim := slices.MinFunc(candidates, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.id, b.id))
	})
	if !victim.d.evict(victim.id) {
		return false
	}
	s.reclaims.Add(1)
	return true
}

// hasGarbage reports whether collect has space to free, or is running.
func (d *Device) hasGarbage() bool {
	if d.chain.Load().reclaiming() || len(d.wake) > 0 || !d.collecting.TryLock() {
		return true
	}
	d.collecting.Unlock()
	return false
}

func (c *chain) reclaiming() bool {
	return slices.ContainsFunc(c.Layers, func(l layer) bool { return l.State == removed })
}

// evict removes a snapshot for lack of space, and reports whether it could.
func (d *Device) evict(id uint64) bool {
	const why = "the disk was full"
	d.mu.Lock()
	d.lost[id] = why
	d.mu.Unlock()
	d.o.Logger.Warn("evicting a snapshot because the disk is nearly full", zap.Uint64("snapshot", id))
	if err := d.Remove(id); err != nil {
		if d.hasPinned() || d.life.Err() != nil {
			return false
		}
		d.Discard(why) // a copy-on-write filesystem needs space even to overwrite the chain
	}
	return true
}
