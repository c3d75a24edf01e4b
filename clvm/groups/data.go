package groups

import (
	"errors"
	"fmt"
	"io"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// Data gives access to the content of a linear or striped volume during a change.
type Data struct {
	change *Change
	volume *meta.LV
}

// Data returns the content of a volume of the group.
func (c *Change) Data(v *meta.LV) Data { return Data{c, v} }

// Size returns the size of the volume in bytes.
func (d Data) Size() int64 { return int64(d.volume.Extents() * d.change.ExtentSize * meta.SectorSize) }

// ReadAt implements io.ReaderAt.
func (d Data) ReadAt(p []byte, off int64) (int, error) {
	err := d.each(off, int64(len(p)), func(disk *disks.Disk, done, at, n int64) error {
		_, err := disk.ReadAt(p[done:done+n], at)
		return err
	})
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

// Zero plans to fill a range with zeros before the change is committed. The change fails if the
// range was already allocated before the change.
func (d Data) Zero(off, n int64) error {
	return d.each(off, n, func(disk *disks.Disk, _, at,
		n int64) error {
		return errors.Join(disk.Zero(at, n), disk.Flush())
	})
}

// each calls f for every piece of a range that is contiguous on a disk. done is relative to off,
// and at is the offset on the disk.
func (d Data) each(off, n int64, f func(disk *disks.Disk, done, at, n int64) error) error {
	g := d.change.Group.Group
	unit := int64(g.ExtentSize * meta.SectorSize)
	done := int64(0)
	for _, s := range d.volume.Segments {
		start, size, stripes := int64(s.Start)*unit, int64(s.Extents)*unit, int64(len(s.Stripes))
		chunk := size
		if stripes > 1 {
			chunk = int64(s.StripeSize) * meta.SectorSize
		}
		for pos := off + done - start; done < n && pos < size; pos = off + done - start {
			if stripes == 0 {
				return fmt.Errorf("logical volume %s has segment type %s: %w", d.volume.Name, s.Type, meta.ErrForeign)
			}
			stripe := s.Stripes[pos/chunk%stripes]
			disk, first, err := d.change.locate(meta.Run{PV: g.PV(stripe.On), Start: stripe.Extent})
			if err != nil {
				return err
			}
			piece := min(n-done, chunk-pos%chunk)
			if err := f(disk, done, first+pos/chunk/stripes*chunk+pos%chunk, piece); err != nil {
				return err
			}
			done += piece
		}
	}
	if done < n {
		return io.EOF
	}
	return nil
}

// locate returns the disk of a run of extents and the run's offset on it.
func (c *Change) locate(r meta.Run) (*disks.Disk, int64, error) {
	for _, p := range c.PVs {
		if r.PV != nil && p.Label.ID == r.PV.ID {
			off, _ := span(c.Group.Group, r)
			return p.Disk, off, nil
		}
	}
	return nil, 0, fmt.Errorf("volume group %s: %w", c.Name, ErrMissing)
}
