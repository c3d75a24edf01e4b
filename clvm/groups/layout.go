package groups

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// NewPV describes a new physical volume. Sizes are in bytes, and the defaults are lvm2's.
type NewPV struct {
	ID    ondisk.ID
	Areas int // Areas is the number of metadata areas: 0, 1 or 2.
	// AreaSize is the minimum size of a metadata area. The default is 1020 KiB.
	AreaSize uint64
	BootSize uint64 // BootSize is the size of the bootloader area.
	// Align is the alignment of the first extent. The default depends on the device.
	Align uint64
	Force bool // Force allows a device that belongs to a volume group.

	AlignOffset uint64  // AlignOffset shifts the first extent.
	Size        uint64  // Size limits the physical volume to the start of its device.
	LabelSector *uint64 // LabelSector is the sector of the label, from 0 to 3. The default is 1.
	Ignored     bool    // Ignored keeps the metadata areas out of use.
	KeepHead    bool    // KeepHead preserves the sectors next to the label.
	// Backup is a backup of the group that had a physical volume with this ID. The extents keep
	// their previous position.
	Backup *meta.Group
}

const (
	firstArea    = 4096
	defaultAlign = 1 << 20
	minArea      = 32 << 10
)

// aligned completes the alignment from lvm.conf and from the topology of the device.
func (n NewPV) aligned(s *disks.Search, device string) NewPV {
	t := s.Topology(device)
	if n.AlignOffset == 0 && s.Conf.Bool("devices/data_alignment_offset_detection", true) {
		n.AlignOffset = t.AlignmentOffset
	}
	if n.Align = cmp.Or(n.Align, uint64(s.Conf.Int("devices/data_alignment", 0))<<10); n.Align != 0 {
		return n
	}
	n.Align = cmp.Or(uint64(s.Conf.Int("devices/default_data_alignment", 1))<<20, defaultAlign)
	if !s.Conf.Bool("devices/md_chunk_alignment", true) {
		t.Stripe = 0
	}
	if !s.Conf.Bool("devices/data_alignment_detection", true) {
		t.Minimum, t.Optimal = 0, 0
	}
	for _, preferred := range []uint64{t.Stripe, t.Minimum, t.Optimal} {
		if preferred != 0 && n.Align%preferred != 0 {
			n.Align = preferred
		}
	}
	return n
}

// label returns the layout for a device of the given size. n.Align must be set.
func (n NewPV) label(size uint64) (ondisk.Label, error) {
	if n.Size > size {
		return ondisk.Label{}, fmt.Errorf("the device has %d bytes, so its physical volume cannot have %d bytes",
			size, n.Size)
	}
	if n.AlignOffset > n.Align {
		return ondisk.Label{}, errors.New("the data alignment offset must not exceed the data alignment")
	}
	l := ondisk.Label{Sector: 1, ID: n.ID, Size: cmp.Or(n.Size, size), Version: 2}
	if n.LabelSector != nil {
		l.Sector = *n.LabelSector
	}
	up := func(v uint64) uint64 { return (v + n.Align - 1) / n.Align * n.Align }
	area := cmp.Or(n.AreaSize, defaultAlign-firstArea)

	// The device starts with the first metadata area, the bootloader area and the extents.
	areaEnd := n.Align + n.AlignOffset
	if n.Areas > 0 {
		areaEnd = up(firstArea+area) + n.AlignOffset
	}
	boot := ondisk.Area{Offset: areaEnd, Size: up(n.BootSize)}
	start := boot.Offset + boot.Size
	end := start
	if n.Backup != nil {
		m := n.Backup.PV(string(n.ID))
		if m == nil {
			return l, fmt.Errorf("the backup has no physical volume with the UUID %s", n.ID)
		}
		boot = ondisk.Area{Offset: m.BootStart * meta.SectorSize, Size: m.BootSize * meta.SectorSize}
		start = m.Start * meta.SectorSize
		end = start + m.Extents*n.Backup.ExtentSize*meta.SectorSize
		areaEnd = min(areaEnd, start, cmp.Or(boot.Offset, start))
	}
	if end > l.Size || start >= l.Size {
		return l, fmt.Errorf("%d bytes is too small for this physical volume: it needs more than %d bytes", l.Size, end)
	}
	l.Data = []ondisk.Area{{Offset: start}}
	if boot.Size > 0 {
		l.Boot = []ondisk.Area{boot}
	}
	if n.Areas > 0 {
		l.Metadata = append(l.Metadata, ondisk.Area{Offset: firstArea, Size: areaEnd - min(areaEnd, firstArea)})
	}
	if n.Areas > 1 { // the second area fills the end of the device
		at := max(end, l.Size-min(area, l.Size))
		if down := at / n.Align * n.Align; down >= end {
			at = down
		}
		l.Metadata = append(l.Metadata, ondisk.Area{Offset: at, Size: l.Size - at})
	}
	for _, a := range l.Metadata {
		if a.Size < minArea {
			return l, fmt.Errorf("a metadata area of %d bytes is too small: the minimum is %d bytes", a.Size, minArea)
		}
	}
	return l, nil
}
