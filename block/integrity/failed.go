package integrity

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"
)

// After a failed write, each affected unit may hold old or new data, and an old or new entry. Until
// it has read such a unit again, the device remembers which contents are acceptable besides those
// that match the entry. The region keeps its intent bit for that long, so after a crash it is
// simply in doubt.

// outcome describes what failed writes may have left in a unit.
type outcome struct {
	sums []uint32 // checksums of the data that they tried to write
	// anything is set if the checksum is unpredictable, either because a write verified the unit
	// and then changed only some of its sectors, or because the store was asked to deallocate the
	// unit.
	anything bool
	// unreadable is set if a scan could not read the unit.
	unreadable bool
}

// allows reports whether the failed writes explain data with this checksum. A unit that is known to
// be damaged must have been rewritten completely.
func (o *outcome) allows(sum uint32, damaged bool) bool {
	return o != nil && (slices.Contains(o.sums, sum) || o.anything && !damaged)
}

// maxFailedRegions limits the memory for failed writes on a disk that cannot be read either. A unit
// beyond the limit counts as damaged unless it still matches its entry.
const maxFailedRegions = 1024

// writeFailed records a failed write of [off, off+n). tried returns the checksum that a unit would
// have had after the write, and is nil if that is unknown. The caller holds the unit locks.
func (d *Device) writeFailed(off, n int64, tried func(u int64) uint32) {
	size := d.g.Load().size
	d.st.Lock()
	defer d.st.Unlock()
	d.st.doubts++
	for u := off / unit; u*unit < off+n; u++ {
		r := u * unit / region
		if d.st.failed[r] == nil {
			if len(d.st.failed) >= maxFailedRegions {
				continue
			}
			d.st.failed[r] = map[int64]*outcome{}
		}
		var o outcome // a new value, because judge reads the old one without the lock
		if old := d.st.failed[r][u]; old != nil {
			o = *old
		}
		if partial := u*unit < off || min((u+1)*unit, size) > off+n; partial || tried == nil {
			o.anything = true
		} else if s := tried(u); !slices.Contains(o.sums, s) {
			o.sums = append(slices.Clip(o.sums), s)
		}
		d.st.failed[r][u] = &o
	}
}

// getsAnotherRead reports whether a unit that a scan could not read stays uncertain until the next
// scan. A unit gets one such retry if it may legitimately differ from its entry, because its data
// would be lost once it is listed as damaged.
func (d *Device) getsAnotherRead(u int64) bool {
	d.st.Lock()
	defer d.st.Unlock()
	r := u * unit / region
	_, doubt := d.st.doubt[r]
	var o outcome
	if old := d.st.failed[r][u]; old != nil {
		o = *old
	} else if !doubt {
		return false
	}
	if o.unreadable {
		return false
	}
	if d.st.failed[r] == nil {
		d.st.failed[r] = map[int64]*outcome{}
	}
	o.unreadable, o.anything = true, o.anything || doubt
	d.st.failed[r][u] = &o
	return true
}

// adoptFailed sets the entry of unit u to the checksum of p, the data left by a failed write. If
// the entry cannot be written, the unit stays uncertain. The caller holds the unit lock.
func (d *Device) adoptFailed(u int64, p []byte) {
	err := d.put(u, p)
	if err == nil {
		d.adopted.Add(1)
		d.st.Lock()
		if h := d.st.hot[u*unit/region]; h != nil {
			h.gen = d.st.gen // the intent stays until the entry is durable
		}
		d.st.Unlock()
		err = d.recordRewritten(u, 1)
	}
	if err != nil {
		d.o.Logger.Warn("cannot write the checksum of a block after a failed write", zap.Int64("offset", u*unit),
			zap.Error(err))
	}
}

// forgetFailed clears the uncertain state of the units [u, u+n). The caller holds the unit locks.
func (d *Device) forgetFailed(u, n int64) {
	d.st.Lock()
	defer d.st.Unlock()
	d.forgetFailedLocked(u, n)
}

func (d *Device) forgetFailedLocked(u, n int64) {
	for k := u; k < u+n && len(d.st.failed) > 0; k++ {
		r := k * unit / region
		if delete(d.st.failed[r], k); len(d.st.failed[r]) == 0 {
			delete(d.st.failed, r)
		}
	}
}

// settleFailed reads the units that failed writes have left uncertain.
func (d *Device) settleFailed(ctx context.Context) {
	d.st.Lock()
	pieces := map[int64]bool{}
	for _, units := range d.st.failed {
		for u := range units {
			pieces[u*unit/piece*piece] = true
		}
	}
	d.st.Unlock()
	for _, off := range slices.Sorted(maps.Keys(pieces)) {
		_, _ = d.scan(ctx, off, min(piece, d.g.Load().size-off)) // the next round tries again
	}
}

// forgetMatching clears the uncertain state of the units in p that check has resolved, which is all
// except those whose new entry could not be written. p begins at unit u. The caller holds the unit
// locks.
func (d *Device) forgetMatching(ctx context.Context, u int64, p []byte) error {
	d.st.Lock()
	uncertain := d.st.failed[u*unit/region] != nil
	d.st.Unlock()
	if !uncertain {
		return nil
	}
	n := (int64(len(p)) + unit - 1) / unit
	return d.entries(ctx, u, n, false, func(e []byte) bool {
		d.st.Lock()
		defer d.st.Unlock()
		for k := range n {
			has, left := sum(unitOf(p, k)), d.st.failed[u*unit/region][u+k]
			if entryOf(e, k) == has || !left.allows(has, d.st.damaged.contains(u+k)) {
				d.forgetFailedLocked(u+k, 1)
			}
		}
		return false
	})
}
