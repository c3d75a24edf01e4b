package integrity

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
)

// errDoubt is returned to a block.Vouched read for a mismatch that a crash could explain.
var errDoubt = fmt.Errorf("%w, possibly because the block was being written during a crash", block.ErrChecksum)

// Up to these numbers of regions in doubt, a mismatch is repaired from another replica. The limits
// bound the comparison that precedes the replica's next use.
const (
	// maxCrashDoubts applies after a crash. It matches the default size of a replica's activity log.
	maxCrashDoubts = 128 << 30 / region
	// maxPresetDoubts applies to newly created checksums and to damaged intents.
	maxPresetDoubts = 8 << 30 / region
)

// Doubts returns the ranges that were in doubt when the store was opened (block.Doubter). It
// returns none if there are too many to compare with another replica.
func (d *Device) Doubts() []block.Extent { return slices.Clone(d.doubts) }

// retryDoubts is the number of ticks after which unresolved regions are read again.
const retryDoubts = 60

// awaitOutdated is the number of ticks after Open for which mismatches are left for Offer to repair.
const awaitOutdated = 120

// noteRefused records that a block.Vouched read has refused unit u.
func (d *Device) noteRefused(u int64) {
	d.st.Lock()
	defer d.st.Unlock()
	r := u * unit / region
	if d.st.refused[r] == nil {
		d.st.refused[r] = map[int64]bool{}
	}
	d.st.refused[r][u] = true
}

// watchDoubts runs resolveDoubts whenever there are new doubts. That can take minutes, during
// which runMaintenance must keep clearing bits.
func (d *Device) watchDoubts(ctx context.Context) {
	var tried uint64
	awaited := false
	for waited, ticks := 0, 0; ; waited, ticks = waited+1, ticks+1 {
		d.st.Lock()
		doubts, left := d.st.doubts, len(d.st.doubt)
		d.st.Unlock()
		awaits := left > 0 && ticks < awaitOutdated && d.exact.Load() && d.o.Awaited != nil && d.o.Awaited()
		if doubts != tried || waited >= retryDoubts || awaits != awaited {
			tried, waited, awaited = doubts, 0, awaits
			if awaits {
				d.resolveDoubts(block.Vouched(ctx))
			} else {
				d.resolveDoubts(ctx)
			}
		}
		if !pause(ctx, d.o.Tick) {
			return
		}
	}
}

// resolveDoubts reads the regions in doubt to make their checksums valid again.
func (d *Device) resolveDoubts(ctx context.Context) {
	if d.o.Elsewhere != nil && d.o.Elsewhere() {
		ctx = block.Vouched(ctx)
	}
	d.settleFailed(ctx)
	d.st.Lock()
	var rs []int64
	for r := range d.st.doubt {
		rs = append(rs, r)
	}
	d.st.Unlock()
	if len(rs) == 0 {
		return
	}
	slices.Sort(rs)
	before, left := d.adopted.Load(), 0
	for _, r := range rs {
		if err := d.resolveRegion(ctx, r); err != nil {
			if ctx.Err() != nil {
				return
			}
			left++
			if errors.Is(err, errDoubt) {
				d.o.Logger.Info("region remains unverified until it is compared with another replica",
					zap.Int64("offset", r*region))
				continue
			}
			d.o.Logger.Warn("cannot verify a region that was being written during a crash",
				zap.Int64("offset", r*region), zap.Error(err))
		}
	}
	if n := d.adopted.Load() - before; n > 0 || left == 0 {
		d.o.Logger.Warn("checksums rebuilt for regions that were being written during a crash",
			zap.Int("regions", len(rs)-left), zap.Uint64("taken_as_they_are", n))
	}
}

func (d *Device) resolveRegion(ctx context.Context, r int64) error {
	d.st.Lock()
	number, ok := d.st.doubt[r]
	d.st.Unlock()
	if !ok {
		return nil
	}
	for off := r * region; off < min((r+1)*region, d.g.Load().size); off += piece {
		began := time.Now()
		if _, err := d.scan(ctx, off, min(piece, d.g.Load().size-off)); err != nil {
			return err
		}
		// Leave half of the time for other I/O.
		if !pause(ctx, time.Since(began)) {
			return ctx.Err()
		}
	}
	d.st.Lock()
	defer d.st.Unlock()
	if d.st.doubt[r] == number { // otherwise the store has grown in the meantime
		delete(d.st.doubt, r)
		delete(d.st.refused, r)
		h := d.st.hot[r]
		if h == nil {
			h = &activeRegion{}
			d.st.hot[r] = h
		}
		// The recomputed entries become durable with the next flush.
		h.gen, h.tick = d.st.gen, d.st.tick
	}
	return nil
}

func pause(ctx context.Context, t time.Duration) bool {
	if t <= 0 {
		return ctx.Err() == nil
	}
	timer := time.NewTimer(t)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}
