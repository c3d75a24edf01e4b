package integrity

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/block"
)

// Extents returns the extents of the data. A hole whose checksum entry is not zero is reported as
// mapped, because the filesystem has lost that block and only a read reports the damage.
func (d *Device) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if err := d.enter(ctx, off, n, false); err != nil {
		return nil, err
	}
	defer d.life.RUnlock()
	es, err := d.data.Extents(ctx, off, n)
	if err != nil || !d.data.Info().Caps.UnmapZeroes {
		return es, err
	}
	var out []block.Extent
	add := func(from, to int64, mapped bool) {
		if last := len(out) - 1; last >= 0 && out[last].Mapped == mapped {
			out[last].Len += to - from
		} else {
			out = append(out, block.Extent{Off: from, Len: to - from, Mapped: mapped})
		}
	}
	for _, e := range es {
		if e.Mapped {
			add(e.Off, e.Off+e.Len, true)
		} else if err := d.verifyHole(ctx, e.Off, e.Off+e.Len, add); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// holeStep is how much of a hole is verified at a time. Its entries take 1 MiB.
const holeStep = 1 << 30

// verifyHole calls add for consecutive parts of the hole [off, end). Parts whose entries are not
// zero are passed as mapped.
func (d *Device) verifyHole(ctx context.Context, off, end int64, add func(from, to int64, mapped bool)) error {
	for off < end {
		to := min(end, off+holeStep)
		u, k, _, _ := d.span(off, to-off)
		at := d.g.Load().entryAt(u) / sector * sector
		es, err := d.side.Extents(ctx, at, (d.g.Load().entryAt(u+k-1)/sector+1)*sector-at)
		switch {
		case err != nil:
			return err
		case !slices.ContainsFunc(es, func(e block.Extent) bool { return e.Mapped }):
			add(off, to, false)
		default:
			if err := d.entries(ctx, u, k, false, func(e []byte) bool {
				for i := range k {
					add(max(off, (u+i)*unit), min(to, (u+i+1)*unit), entryOf(e, i) != 0)
				}
				return false
			}); err != nil {
				return err
			}
		}
		off = to
	}
	return nil
}
