package snap

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
)

// Layout describes which snapshots need the disk space of a device. Removing a snapshot frees only
// the blocks that no older snapshot needs, so the sizes in Status do not show what a removal gains.
type Layout struct {
	// IDs lists the snapshots in the order of the chain.
	IDs    []uint64 `json:"ids"`
	Shares []Share  `json:"shares,omitempty"`
}

// Share is disk space that becomes free once the snapshots IDs[First] to IDs[Last] are all removed.
type Share struct {
	First int   `json:"first,omitempty"`
	Last  int   `json:"last"`
	Bytes int64 `json:"bytes"`
}

// Freed returns the bytes that the removal of the given snapshots would free.
func (l Layout) Freed(ids []uint64) int64 { return total(l.sharesOf(ids)) }

// Victims returns the candidates that must be removed to free need bytes, or nil if not even all of
// them would. The candidates are sorted, least valuable first. Each victim is necessary, and the
// more valuable candidates are spared first.
func (l Layout) Victims(candidates []uint64, need int64) (ids []uint64) {
	for _, c := range victims(l.candidates(candidates), need) {
		ids = append(ids, c.id)
	}
	return ids
}

// sharesOf returns the shares that only the given snapshots need.
func (l Layout) sharesOf(ids []uint64) []Share {
	others := make([]int, len(l.IDs)+1) // the number of other snapshots before each index
	for i, id := range l.IDs {
		others[i+1] = others[i]
		if !slices.Contains(ids, id) {
			others[i+1]++
		}
	}
	return slices.DeleteFunc(slices.Clone(l.Shares), func(s Share) bool {
		return s.First < 0 || s.First > s.Last || s.Last >= len(l.IDs) || others[s.First] != others[s.Last+1]
	})
}

func total(shares []Share) (n int64) {
	for _, s := range shares {
		n += s.Bytes
	}
	return n
}

// candidate is a snapshot that may be evicted.
type candidate struct {
	id    uint64
	index int      // in Layout.IDs
	freed *[]Share // what the device's candidates free together, except those that were spared

	device *Device // set only by Space
	rank   Rank    // set only by Space
}

func (l Layout) candidates(ids []uint64) (out []candidate) {
	freed := l.sharesOf(ids)
	for _, id := range ids {
		if i := slices.Index(l.IDs, id); i >= 0 {
			out = append(out, candidate{id: id, index: i, freed: &freed})
		}
	}
	return out
}

// victims implements Layout.Victims for the candidates of any number of devices.
func victims(candidates []candidate, need int64) (out []candidate) {
	surplus, counted := -need, map[*[]Share]bool{}
	for _, c := range candidates {
		if !counted[c.freed] {
			surplus, counted[c.freed] = surplus+total(*c.freed), true
		}
	}
	if surplus < 0 {
		return nil
	}
	for _, c := range slices.Backward(candidates) {
		rest := slices.DeleteFunc(slices.Clone(*c.freed), func(s Share) bool { return s.First <= c.index && c.index <= s.Last })
		if kept := total(*c.freed) - total(rest); kept <= surplus {
			surplus, *c.freed = surplus-kept, rest
		} else {
			out = append(out, c)
		}
	}
	slices.Reverse(out)
	return out
}

const (
	// maxShares limits the size of a Layout, in addition to one share for each snapshot.
	maxShares = 512
	// layoutWindow is the number of blocks for which all maps are compared at a time.
	layoutWindow = 4 << 20
	// A measurement that took longer than slowMeasurement is reused for measurementReuse times as long.
	slowMeasurement  = 50 * time.Millisecond
	measurementReuse = 20
)

// layoutCache holds the last measurement of a device.
type layoutCache struct {
	sync.Mutex
	chain  *chain
	used   int64 // Status.Used
	expiry time.Time
	layout Layout // only the shares that the oldest snapshot does not need
}

// Layout returns the layout of the snapshots. It may have to read all their maps. Space that it has
// not measured counts as needed by all older snapshots, so it does not overstate what a removal frees.
func (d *Device) Layout(ctx context.Context) Layout {
	cache := &d.layout
	cache.Lock()
	defer cache.Unlock()
	c := d.chain.Load()
	status, _ := d.Status()
	var l Layout
	for _, s := range status.Snapshots {
		l.IDs = append(l.IDs, s.ID)
	}
	if cache.chain == nil || !c.sameLayers(cache.chain) || cache.used != status.Used && time.Now().After(cache.expiry) {
		began := time.Now()
		shares, err := d.measure(ctx, c, status.Snapshots)
		cache.chain, cache.used, cache.expiry, cache.layout = c, status.Used, began, Layout{l.IDs, shares}
		if took := time.Since(began); took > slowMeasurement {
			cache.expiry = began.Add(measurementReuse * took)
		}
		switch {
		case !c.sameLayers(d.chain.Load()) || ctx.Err() != nil:
			cache.chain, cache.layout = nil, Layout{}
		case err != nil:
			d.o.Logger.Warn("cannot measure the space that the snapshots share", zap.Error(err))
		}
	}
	if slices.Equal(cache.layout.IDs, l.IDs) {
		l.Shares = slices.Clone(cache.layout.Shares)
	}
	for _, s := range l.Shares {
		status.Snapshots[s.Last].Used -= s.Bytes
	}
	for i, s := range status.Snapshots {
		if s.Used > 0 {
			l.Shares = append(l.Shares, Share{Last: i, Bytes: s.Used})
		}
	}
	return l
}

// measure returns the largest shares that the oldest snapshot does not need. A snapshot's entry for a
// block is needed by the older snapshots back to the previous entry for that block. The space of a
// layer's headers and map is spread over its entries.
func (d *Device) measure(ctx context.Context, c *chain, snapshots []Snapshot) ([]Share, error) {
	var blocks int64
	var ids []uint64
	for _, l := range c.Layers {
		blocks = max(blocks, blocksIn(l.Size))
		if l.State != removed {
			ids = append(ids, l.ID)
		}
	}
	if len(ids) < 2 || !slices.EqualFunc(ids, snapshots, func(id uint64, s Snapshot) bool { return id == s.ID }) {
		return nil, nil
	}
	weights, layerWeights := map[Share]int64{}, make([]int64, len(ids))
	first := make([]uint16, min(blocks, layoutWindow)) // the oldest snapshot that needs a block's next entry
	for from := int64(0); from < blocks; from += layoutWindow {
		clear(first)
		seen := 0 // the number of snapshots up to the current layer
		for _, l := range c.Layers {
			if l.State != removed {
				seen++
			}
			err := d.scanMap(l.Map, from, min(from+layoutWindow, blocks), func(records []record) error {
				for _, r := range records {
					weight := int64(entrySize)
					if r.hasData() {
						weight += BlockSize
					}
					if l.State != removed {
						weights[Share{First: int(first[r.block-from]), Last: seen - 1}] += weight
						layerWeights[seen-1] += weight
					}
					first[r.block-from] = uint16(seen)
				}
				return errors.Join(ctx.Err(), d.life.Err())
			})
			if err != nil {
				return nil, err
			}
		}
	}
	maps.DeleteFunc(weights, func(s Share, _ int64) bool { return s.First == 0 })
	var shares []Share
	for s, weight := range weights {
		s.Bytes = int64(float64(snapshots[s.Last].Used) * (float64(weight) / float64(layerWeights[s.Last])))
		shares = append(shares, s)
	}
	slices.SortFunc(shares, func(a, b Share) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Last, b.Last), cmp.Compare(a.First, b.First))
	})
	return shares[:min(len(shares), maxShares)], nil
}
