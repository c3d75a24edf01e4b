package replica

import (
	"cmp"
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

const (
	// maxTogether is the largest number of pieces that are submitted together.
	maxTogether = 32
	// quickBatch is far below a replica's timeout. Even a hole costs a sync if the store has checksums
	// or no write cache, so a batch grows only while batches complete in this time.
	quickBatch = 100 * time.Millisecond
)

// deallocate runs an Unmap, or a Zero that may unmap, in pieces of core.MaxLen. Every piece is
// replicated. The pieces that are holes in the local store cost the disks almost nothing, so they
// are submitted together and share the updates of the activity log. The other pieces run one at a
// time, because freeing their blocks all at once could exceed a replica's timeout. For the same
// reason, concurrent calls take turns.
func (d *device) deallocate(ctx context.Context, k core.Kind, off, n int64, fl block.Flags) error {
	if n <= core.MaxLen {
		if k == core.Zero {
			return d.each(k, nil, off, n, fl) // hosts use short ones like writes
		}
		return d.alone(k, core.Range{Off: off, Len: n}, fl)
	}
	for end := off + n; off < end; {
		pieces := max(d.batch.Load(), 1)
		if d.v.o.ClusterFormat() < core.FormatWithHoles {
			pieces = 1 // an older secondary evicts extents too slowly for more
		}
		span := core.Range{Off: off, Len: min(pieces*core.MaxLen, end-off)}
		off += span.Len
		unallocated, err := holes(ctx, d.store, span.Off, span.Len)
		if err != nil {
			unallocated = nil // the pieces report the error, if it matters
		}
		empty, allocated := splitByAllocation(span, unallocated)
		if err := d.together(k, empty, fl); err != nil {
			return err
		}
		for _, r := range allocated {
			if err := d.alone(k, r, fl); err != nil {
				return err
			}
		}
	}
	return nil
}

// splitByAllocation cuts span into pieces of core.MaxLen, and returns those that lie within one of
// the sorted holes, and the others.
func splitByAllocation(span core.Range, holes []core.Range) (empty, allocated []core.Range) {
	for off, end := span.Off, span.Off+span.Len; off < end; off += core.MaxLen {
		piece := core.Range{Off: off, Len: min(core.MaxLen, end-off)}
		for len(holes) > 0 && holes[0].Off+holes[0].Len < off+piece.Len {
			holes = holes[1:]
		}
		if len(holes) > 0 && holes[0].Off <= off {
			empty = append(empty, piece)
		} else {
			allocated = append(allocated, piece)
		}
	}
	return empty, allocated
}

// alone runs one operation without data while no other step of deallocate is in progress.
func (d *device) alone(k core.Kind, r core.Range, fl block.Flags) error {
	d.deallocating.Lock()
	defer d.deallocating.Unlock()
	return d.each(k, nil, r.Off, r.Len, fl)
}

// together runs one operation without data for each range. It waits for all of them, and returns
// the first error.
func (d *device) together(k core.Kind, ranges []core.Range, fl block.Flags) (err error) {
	if len(ranges) == 0 {
		return nil
	}
	d.deallocating.Lock()
	defer d.deallocating.Unlock()
	began, done := time.Now(), make(results, len(ranges))
	for _, r := range ranges {
		d.v.start(k, nil, r.Off, r.Len, fl, done)
	}
	d.v.push()
	for range ranges {
		err = cmp.Or(err, <-done)
	}
	if took, n := time.Since(began), int64(len(ranges)); took > quickBatch {
		d.batch.Store(n / 2)
	} else if 2*n > d.batch.Load() {
		d.batch.Store(min(2*n, maxTogether))
	}
	return err
}

// results is a block.Ender that collects the results of operations. It needs capacity for all of
// them.
type results chan error

// Ended implements block.Ender.
func (r results) Ended(err error, _ env.Boot) { r <- err }

// Told implements block.Ender.
func (results) Told() {}
