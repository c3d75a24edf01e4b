package integrity

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// scan verifies one piece, and returns how many of its units are damaged or unreadable. The others
// are no longer uncertain or listed as damaged afterwards.
func (d *Device) scan(ctx context.Context, off, n int64) (bad int, err error) {
	if err := d.enter(ctx, off, 0, false); err != nil {
		return 0, err
	}
	defer d.life.RUnlock()
	u, k, _, _ := d.span(off, n)
	unlock := d.lock(u, k, false)
	defer unlock()
	switch empty, err := d.isEmpty(ctx, off, n); {
	case err != nil:
		return 0, err
	case empty:
		d.verified.Add(uint64(k))
		d.forgetFailed(u, k)
		_, err := d.unlist([]run{{first: u, end: u + k}})
		return 0, err
	}

	buf := block.Get(int(n))
	defer buf.Free()
	if err = d.data.ReadAt(ctx, buf.B, off); errors.Is(err, block.ErrMedium) {
		return d.scanUnits(ctx, u, buf.B, err)
	} else if err != nil {
		return 0, err
	}
	return d.verify(ctx, u, buf.B)
}

// isEmpty reports whether a piece is a hole whose entries are zero, which needs no reading.
func (d *Device) isEmpty(ctx context.Context, off, n int64) (empty bool, err error) {
	if !d.data.Info().Caps.UnmapZeroes {
		return false, nil
	}
	es, err := d.data.Extents(ctx, off, n)
	if err != nil || len(es) != 1 || es[0].Mapped {
		return false, err
	}
	u, k, _, _ := d.span(off, n)
	err = d.entries(ctx, u, k, false, func(e []byte) bool {
		empty = !slices.ContainsFunc(e, func(b byte) bool { return b != 0 })
		return false
	})
	return empty, err
}

// scanUnits scans a piece unit by unit, after reading it into p has failed with cause. A bad sector
// is listed as damaged, so that it does not keep its region in doubt. If no unit is readable, the
// whole disk may be offline, so no damage is recorded.
func (d *Device) scanUnits(ctx context.Context, u int64, p []byte, cause error) (bad int, err error) {
	var unreadable []int64
	units := (int64(len(p)) + unit - 1) / unit
	for k := range units {
		if d.data.ReadAt(ctx, unitOf(p, k), (u+k)*unit) != nil {
			unreadable = append(unreadable, u+k)
			continue
		}
		damaged, err := d.verify(ctx, u+k, unitOf(p, k))
		bad += damaged
		if err != nil {
			return bad, err
		}
	}
	d.st.Lock()
	_, doubt := d.st.doubt[u*unit/region]
	d.st.Unlock()
	compared := doubt && !d.vague && block.WantsVouched(ctx) // another replica will settle the region
	if int64(len(unreadable)) == units || ctx.Err() != nil || compared {
		return 0, cause
	}
	for _, k := range unreadable {
		if !d.getsAnotherRead(k) {
			d.recordDamage(k)
			d.forgetFailed(k, 1)
		}
	}
	d.saveDamagedOrWarn()
	return bad + len(unreadable), nil
}

// verify is the part of scan for the units in p, which begins at unit u.
func (d *Device) verify(ctx context.Context, u int64, p []byte) (bad int, err error) {
	bad, err = d.check(ctx, u, p)
	if err != nil && (!errors.Is(err, block.ErrChecksum) || errors.Is(err, errDoubt)) {
		return bad, err
	}
	if err := d.forgetMatching(ctx, u, p); err != nil {
		return bad, err
	}

	n := (int64(len(p)) + unit - 1) / unit
	d.st.Lock()
	listed := d.st.damaged.overlaps(u, u+n)
	d.st.Unlock()
	if !listed {
		return bad, nil
	}
	var intact []run
	if err := d.entries(ctx, u, n, false, func(e []byte) bool {
		for k := range n {
			switch last := len(intact) - 1; {
			case entryOf(e, k) != sum(unitOf(p, k)):
			case last >= 0 && intact[last].end == u+k:
				intact[last].end++
			default:
				intact = append(intact, run{first: u + k, end: u + k + 1})
			}
		}
		return false
	}); err != nil {
		return bad, err
	}
	_, err = d.unlist(intact)
	return bad, err
}

// watchMerged runs scanMerged at startup, and again after repairs, which free space in the list.
func (d *Device) watchMerged(ctx context.Context) {
	for {
		d.scanMerged(ctx)
		select {
		case <-ctx.Done():
			return
		case <-d.repaired:
		}
	}
}

// scanMerged reads the merged runs to report their damaged units and to remove the intact ones from
// the list.
func (d *Device) scanMerged(ctx context.Context) {
	d.st.Lock()
	runs := slices.DeleteFunc(slices.Clone(d.st.damaged), func(r run) bool { return !r.merged })
	d.st.Unlock()
	ctx = block.Vouched(ctx) // regions in doubt are left to settle
	for _, r := range runs {
		for off := r.first * unit / piece * piece; off < r.end*unit; off += piece {
			began := time.Now()
			_, _ = d.scan(ctx, off, min(piece, d.g.Load().size-off)) // unreadable units stay listed
			if !pause(ctx, time.Since(began)) {
				return
			}
		}
	}
}
