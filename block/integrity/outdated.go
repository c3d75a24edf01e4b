package integrity

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A replica that is out of sync may have the version of a unit in doubt that matches its entry. That
// version is the right one if the unit has rotted. However, a durable write (FUA) normally leaves its
// entry in the page cache, so after a power loss the entry may describe data that such a write has
// replaced.
//
// While the entries are exact, a durable write also makes its entry durable. Each entry then describes
// contents that the unit may have after a power loss, so a matching version can replace data that does
// not match (SAFETY §1.51). A flag in the first sector of intents records this across a crash.

// SetExact requests that the entries be exact, which costs each durable write a second sync. It does
// not block. Earlier releases do not clear the flag, so do not return to such a release afterward.
func (d *Device) SetExact(on bool) {
	if d.wantExact.Swap(on) != on {
		select {
		case d.exactChanged <- struct{}{}:
		default:
		}
	}
}

// Exact reports whether the entries are exact and the file records that.
func (d *Device) Exact() bool { return d.exact.Load() }

// applyExact makes the flag follow SetExact. The flag does not change while regions are in doubt,
// because it must describe the time of their crash.
func (d *Device) applyExact(ctx context.Context) error {
	on := d.wantExact.Load() && !d.o.Holds
	d.st.Lock()
	doubts := len(d.st.doubt)
	d.st.Unlock()
	if on == d.exact.Load() && on == d.syncsEntries.Load() || doubts > 0 {
		return nil
	}
	if err := d.enter(ctx, 0, 0, true); err != nil {
		return err
	}
	defer d.life.RUnlock()
	d.syncsEntries.Store(true)
	d.exact.Store(false)
	if on {
		if err := d.side.Flush(background); err != nil {
			return d.fail(err)
		}
	}
	d.io.Lock()
	defer d.io.Unlock()
	d.st.Lock()
	d.st.bits[0].setExact(on)
	d.st.bits[0].seal()
	s := *d.st.bits[0]
	d.st.Unlock()
	if err := d.side.WriteAt(background, s[:], intentsAt, block.FUA); err != nil {
		return err
	}
	d.exact.Store(on)
	d.syncsEntries.Store(on)
	return nil
}

// watchExact runs applyExact after each request, and again at each tick.
func (d *Device) watchExact(ctx context.Context) {
	for failed := false; ; {
		tick, cancel := context.WithTimeout(ctx, d.o.Tick)
		select {
		case <-tick.Done():
		case <-d.exactChanged:
		}
		if cancel(); ctx.Err() != nil {
			return
		}
		err := d.applyExact(ctx)
		if err != nil && !failed && ctx.Err() == nil {
			d.o.Logger.Warn("cannot change whether durable writes sync their checksums", zap.Error(err))
		}
		failed = err != nil
	}
}

// needsEntrySync reports whether a write that has just stored its entries must make them durable.
func (d *Device) needsEntrySync(fl block.Flags) bool {
	return d.syncsEntries.Load() && (fl&block.FUA != 0 || !d.info.Load().Caps.WriteCache) &&
		!mutation.Off(mutation.ChecksumsAreExact)
}

// syncEntries is the last step of a write with the flags fl.
func (d *Device) syncEntries(fl block.Flags) error {
	if !d.needsEntrySync(fl) {
		return nil
	}
	if err := d.side.Flush(background); err != nil {
		return d.fail(err)
	}
	return nil
}

// Unverified returns the units in a range for which Offer needs another replica's version. These are
// the units in doubt that a block.Vouched read has refused, and the accepted units.
func (d *Device) Unverified(off, n int64) (out []block.Extent) {
	accepted := d.unverified.summarize().Blocks > 0
	u, k, _, _ := d.span(off, n)
	d.st.Lock()
	defer d.st.Unlock()
	for end := u + k; u < end && (accepted || len(d.st.refused) > 0); u++ {
		a, listed := d.unverified.get(u)
		if listed && a.keptLen == 0 || !listed && d.st.refused[u*unit/region][u] {
			out = append(out, block.Extent{Off: u * unit, Len: min(unit, d.g.Load().size-u*unit), Mapped: true})
		}
	}
	return out
}

// Offer passes the version p that an out-of-sync replica has of the unit at off. It matters only if p
// matches the entry from before the crash and the unit does not. If the entries are exact and the unit
// was not accepted yet, p repairs the unit. Otherwise either version may be the right one, so the unit
// is accepted and p is kept. After an error, the other replica must not be overwritten.
func (d *Device) Offer(ctx context.Context, p []byte, off int64) error {
	if err := d.enter(ctx, off, int64(len(p)), true); err != nil {
		return err
	}
	defer d.life.RUnlock()
	if off%unit != 0 || int64(len(p)) != min(unit, d.g.Load().size-off) || len(p) == 0 {
		return fmt.Errorf("offer [%d,+%d): %w", off, len(p), block.ErrMisaligned)
	}
	u := off / unit
	unlock := d.lock(u, 1, true)
	defer unlock()
	buf := block.Get(len(p))
	defer buf.Free()
	entry, err := d.entryFor(ctx, u)
	if err == nil {
		err = d.data.ReadAt(ctx, buf.B, off)
	}
	if errors.Is(err, block.ErrMedium) {
		return nil // the resync cannot copy the unit either
	} else if err != nil {
		return err
	}

	d.judging.Lock()
	defer d.judging.Unlock()
	d.st.Lock()
	_, doubt := d.st.doubt[off/region]
	doubt = doubt && !d.st.damaged.contains(u) && d.st.failed[off/region][u] == nil
	d.st.Unlock()
	has, offered := sum(buf.B), sum(p)
	if doubt && has != entry && offered == entry {
		if _, served := d.unverified.get(u); !served && d.exact.Load() {
			d.o.Logger.Info("block repaired from a replica that is out of sync", zap.Int64("offset", off))
			copy(buf.B, p)
			return d.data.WriteAt(background, buf.B, off, block.FUA)
		}
		if err := d.accept([]acceptedUnit{{unit: u, expected: entry, accepted: has}}); err != nil {
			return err
		}
	}
	a, listed := d.unverified.get(u)
	// Zeroes prove nothing, because a new replica has them in every block.
	if !listed || a.keptLen > 0 || has != a.accepted || offered != a.expected || offered == 0 ||
		mutation.Off(mutation.ChecksumsKeepBoth) {
		return nil
	}
	if err := d.unverified.keep(a, p); err != nil {
		return fmt.Errorf("keep another replica's version of an unverified block: %w", err)
	}
	d.o.Logger.Error("cannot determine the correct version of a block; keeping both", zap.Int64("offset", off))
	d.o.OnUnverified()
	return nil
}
