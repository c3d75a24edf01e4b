package meta

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// New returns a group without physical volumes. extentSize is in sectors.
func New(name string, id ondisk.ID, extentSize uint64) (*Group, error) {
	if err := errors.Join(CheckName(name), CheckExtentSize(extentSize)); err != nil {
		return nil, err
	}
	return &Group{Name: name, ID: id, Format: "lvm2", Status: []string{Resizeable, Read, Write},
		ExtentSize: extentSize}, nil
}

// SetName renames the group.
func (g *Group) SetName(name string) error {
	if err := CheckName(name); err != nil {
		return err
	}
	for _, v := range g.LVs {
		if err := CheckPathLength(name, v.Name); err != nil {
			return err
		}
	}
	g.Name = name
	return nil
}

// Add adds a labeled device to the group. size is the size of the device in bytes.
func (g *Group) Add(l ondisk.Label, device string, size int64) (*PV, error) {
	if g.PV(string(l.ID)) != nil {
		return nil, fmt.Errorf("physical volume %s %w in volume group %s", l.ID, ErrExists, g.Name)
	}
	if g.MaxPV != 0 && uint64(len(g.PVs)) >= g.MaxPV {
		return nil,
			fmt.Errorf("volume group %s has reached its limit of %d physical volumes: "+
				"raise the limit with vgchange --maxphysicalvolumes", g.Name, len(g.PVs))
	}
	if len(l.Data) == 0 {
		return nil, fmt.Errorf("%w: physical volume %s has no data area", ErrMetadata, l.ID)
	}
	p := &PV{ID: l.ID, Device: device, Status: []string{Allocatable}, DevSize: uint64(size) / SectorSize,
		Start: l.Data[0].Offset / SectorSize}
	if len(l.Boot) > 0 {
		p.BootStart, p.BootSize = l.Boot[0].Offset/SectorSize, l.Boot[0].Size/SectorSize
	}
	if p.Extents = Room(l, p.DevSize) / g.ExtentSize; p.Extents == 0 {
		return nil, fmt.Errorf("%w: %s is too small for one extent of %d KiB", ErrNoSpace, device, g.ExtentSize/2)
	}
	for i := 0; ; i++ {
		if p.Key = "pv" + strconv.Itoa(i); g.PV(p.Key) == nil {
			break
		}
	}
	g.PVs = append(g.PVs, p)
	return p, nil
}

// Room returns the number of sectors available for extents on a device of the given size. It
// excludes a second metadata area, which follows the extents.
func Room(l ondisk.Label, sectors uint64) uint64 {
	start := l.Data[0].Offset
	end := sectors * SectorSize
	if l.Data[0].Size != 0 {
		end = min(end, start+l.Data[0].Size)
	}
	for _, a := range l.Metadata {
		if a.Offset >= start {
			end = min(end, a.Offset)
		}
	}
	if end <= start {
		return 0
	}
	return (end - start) / SectorSize
}

// Resize sets a physical volume's extent count to fit the new size of its device, in bytes.
func (g *Group) Resize(p *PV, l ondisk.Label, size int64) error {
	sectors := uint64(size) / SectorSize
	n := Room(l, sectors) / g.ExtentSize
	uses, err := g.Uses()
	if err != nil {
		return err
	}
	for _, u := range uses {
		if u.PV == p && u.Start+u.Extents > n {
			return fmt.Errorf("%w: logical volume %s uses extents beyond the first %d of %s, "+
				"which do not fit in the new size", ErrInUse, u.LV.Name, n, p.Device)
		}
	}
	if n == 0 {
		return fmt.Errorf("%w: %s would be too small for one extent of %d KiB", ErrNoSpace, p.Device, g.ExtentSize/2)
	}
	p.Extents, p.DevSize = n, sectors
	return nil
}

// Remove removes an unused physical volume from the group.
func (g *Group) Remove(p *PV) error {
	uses, err := g.Uses()
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(uses, func(u Use) bool { return u.PV == p }); i >= 0 {
		return fmt.Errorf("%w: logical volume %s has extents on %s", ErrInUse, uses[i].LV.Name, p.Device)
	}
	if len(g.PVs) == 1 {
		return fmt.Errorf("%w: %s is the last physical volume of volume group %s; remove the volume group with %s",
			ErrInUse, p.Device, g.Name, advice.Shell("vgremove %s", g.Name))
	}
	g.PVs = slices.DeleteFunc(g.PVs, func(q *PV) bool { return q == p })
	return nil
}

// Export marks the group as exported for a move to another host. If yes is false, it marks the
// group as imported again.
func (g *Group) Export(yes bool) {
	exported := func(s string) bool { return s == Exported }
	g.Status = slices.DeleteFunc(g.Status, exported)
	if yes {
		g.Status = slices.Insert(g.Status, 0, Exported)
	}
	for _, p := range g.PVs {
		p.Status = slices.DeleteFunc(p.Status, exported)
		if yes {
			p.Status = append(p.Status, Exported)
		}
	}
}

// Create adds a volume. The caller sets the name, ID and tags of v, and Create fills in the rest.
func (g *Group) Create(v *LV, r Request) error {
	if err := CheckVolumeName(v.Name); err != nil {
		return err
	}
	switch {
	case g.LV(v.Name) != nil:
		return fmt.Errorf("logical volume %s %w in volume group %s", v.Name, ErrExists, g.Name)
	case g.MaxLV != 0 && uint64(g.VisibleVolumes()) >= g.MaxLV:
		return fmt.Errorf("volume group %s has reached its limit of %d logical volumes: "+
			"raise the limit with vgchange --logicalvolume", g.Name, g.VisibleVolumes())
	}
	if err := CheckPathLength(g.Name, v.Name); err != nil {
		return err
	}
	segments, err := g.Allocate(v, r)
	if err != nil {
		return err
	}
	v.Segments = segments
	v.Status = []string{Read, Write, Visible}
	if g.Shared() {
		v.Status, v.Flags, v.LockArgs = []string{Read, Visible}, append(v.Flags, WriteLocked), g.LockType
	}
	g.LVs = append(g.LVs, v)
	return nil
}

// mutable returns an error if only lvm2 can resize, move, rename or remove the volume.
func (g *Group) mutable(v *LV) error { return g.standalone(v) }

// standalone returns an error unless v is an ordinary volume that is stored directly on physical
// volumes and that no other volume refers to, except through the settings named in except.
func (g *Group) standalone(v *LV, except ...string) error {
	if by, setting := g.reference(v, except); by != "" {
		return fmt.Errorf("logical volume %s is %w by logical volume %s as its %s", v.Name, ErrInUse, by, setting)
	}
	for _, s := range v.Segments {
		if s.Type != Striped {
			return fmt.Errorf("logical volume %s has segment type %s: %w; use lvm2", v.Name, s.Type, ErrForeign)
		}
		if slices.ContainsFunc(s.Stripes, func(a Stripe) bool { return g.PV(a.On) == nil }) || v.Is("LOCKED") {
			return fmt.Errorf("logical volume %s is %w by an unfinished pvmove or lvconvert of lvm2", v.Name, ErrInUse)
		}
	}
	if !v.Is(Visible) {
		return fmt.Errorf("logical volume %s is internal to lvm2: changing it is %w", v.Name, ErrForeign)
	}
	return nil
}

// Mappable returns an error unless the volume's extents hold exactly its data, so that it can be
// read and written without device-mapper. That is not the case for a snapshot, its origin or a
// component of another volume.
func (g *Group) Mappable(v *LV) error {
	var except []string
	if !v.Is(Write) && !slices.ContainsFunc(g.LVs, func(link *LV) bool { return link.mergesInto(v) }) {
		except = []string{"origin", "external_origin"} // snapshots only read it
	}
	if err := g.standalone(v, except...); err != nil {
		return err
	}
	return g.checkStripes(v.Name, v.Segments)
}

// mergesInto reports whether v is the internal link volume of a snapshot that is being merged into
// origin.
func (v *LV) mergesInto(origin *LV) bool {
	return slices.ContainsFunc(v.Segments, func(s Segment) bool {
		of, _ := s.Setting("origin")
		_, merging := s.Setting("merging_store")
		return merging && of.Str == origin.Name
	})
}

// checkStripes returns an error if the last chunk of a stripe would reach past the stripe's
// extents.
func (g *Group) checkStripes(volume string, segments []Segment) error {
	for _, s := range segments {
		if length := s.extentsPerArea() * g.ExtentSize; len(s.Stripes) > 1 &&
			(s.StripeSize == 0 || length%s.StripeSize != 0) {
			return fmt.Errorf("logical volume %s: the stripe length of %d KiB is not a multiple of the stripe "+
				"size of %d KiB", volume, length/2, s.StripeSize/2)
		}
	}
	return nil
}

// SameIn reports whether another version of the group has the volume v at the same location and
// under the same conditions.
func (g *Group) SameIn(other *Group, v *LV) bool {
	w := other.LV(v.Name)
	if w == nil || w.ID != v.ID || w.Is(Write) != v.Is(Write) || other.Mappable(w) != nil || g.Mappable(v) != nil ||
		other.Name != g.Name || other.SystemID != g.SystemID || other.LockType != g.LockType ||
		other.LockArgs != g.LockArgs ||
		other.ExtentSize != g.ExtentSize || !slices.Equal(other.Status, g.Status) {
		return false
	}
	return slices.EqualFunc(v.Segments, w.Segments, func(a, b Segment) bool {
		return a.Extents == b.Extents && a.StripeSize == b.StripeSize &&
			slices.EqualFunc(a.Stripes, b.Stripes, func(x, y Stripe) bool {
				p, q := g.PV(x.On), other.PV(y.On)
				return x.Extent == y.Extent && p.ID == q.ID && p.Start == q.Start
			})
	})
}

// VisibleVolumes returns the number of volumes that count toward MaxLV.
func (g *Group) VisibleVolumes() (n int) {
	for _, v := range g.LVs {
		if v.Is(Visible) {
			n++
		}
	}
	return n
}

// Extend grows a volume. If the request sets no stripe count, the striping of the last segment is
// used.
func (g *Group) Extend(v *LV, r Request) error {
	if err := g.mutable(v); err != nil {
		return err
	}
	last := v.Segments[len(v.Segments)-1]
	if r.Stripes == 0 {
		r.Stripes, r.StripeSize = len(last.Stripes), last.StripeSize
	}
	segments, err := g.Allocate(v, r)
	if err == nil {
		v.Segments = segments
	}
	return err
}

// Reduce shrinks a volume to its first n extents.
func (g *Group) Reduce(v *LV, n uint64) error {
	if err := g.mutable(v); err != nil {
		return err
	}
	if n == 0 || n >= v.Extents() {
		return fmt.Errorf("logical volume %s has %d extents and cannot be reduced to %d", v.Name, v.Extents(), n)
	}
	left := slices.Clone(v.Segments)
	for left[len(left)-1].Start >= n {
		left = left[:len(left)-1]
	}
	last := &left[len(left)-1]
	last.Extents = n - last.Start
	if k := uint64(len(last.Stripes)); last.Extents%k != 0 {
		return fmt.Errorf("the last remaining segment of logical volume %s has %d stripes, "+
			"so the volume cannot be reduced to %d extents", v.Name, k, n)
	}
	if err := g.checkStripes(v.Name, left); err != nil {
		return err
	}
	v.Segments = left
	return nil
}

// Delete removes a volume.
func (g *Group) Delete(v *LV) error {
	if err := g.mutable(v); err != nil {
		return err
	}
	g.LVs = slices.DeleteFunc(g.LVs, func(w *LV) bool { return w == v })
	return nil
}

// ReadOnly marks the volume as read-only.
func (v *LV) ReadOnly() {
	writes := func(s string) bool { return s == Write || s == WriteLocked }
	v.Status, v.Flags = slices.DeleteFunc(v.Status, writes), slices.DeleteFunc(v.Flags, writes)
}

// MakeWritable undoes ReadOnly.
func (g *Group) MakeWritable(v *LV) {
	v.ReadOnly()
	if g.Shared() {
		v.Flags = append(v.Flags, WriteLocked)
	} else {
		v.Status = slices.Insert(v.Status, min(1, len(v.Status)), Write)
	}
}

// SetFlag adds a word to a list of flags, or removes it.
func SetFlag(flags *[]string, word string, on bool) {
	if !on {
		*flags = slices.DeleteFunc(*flags, func(s string) bool { return s == word })
	} else if !slices.Contains(*flags, word) {
		*flags = append(*flags, word)
	}
}

// SetMissing marks the physical volume as having been missing during a change, or clears the mark.
func (v *PV) SetMissing(missing bool) {
	SetFlag(&v.Status, Missing, false)
	SetFlag(&v.Flags, Missing, missing)
}

// SetReadAhead sets the volume's read-ahead in sectors. A negative value means auto.
func (v *LV) SetReadAhead(sectors int64) {
	v.rest = slices.DeleteFunc(slices.Clone(v.rest), func(n text.Node) bool { return n.Name == "read_ahead" })
	switch {
	case sectors == 0: // the metadata stores "none" as -1 and omits "auto"
		v.rest = append(v.rest, text.Node{Name: "read_ahead", Value: text.Number(-1)})
	case sectors > 0:
		v.rest = append(v.rest, text.Node{Name: "read_ahead", Value: text.Number(sectors)})
	}
}

// Rename renames a volume.
func (g *Group) Rename(v *LV, name string) error {
	if err := errors.Join(g.mutable(v), CheckVolumeName(name), CheckPathLength(g.Name, name)); err != nil {
		return err
	}
	if g.LV(name) != nil {
		return fmt.Errorf("logical volume %s %w in volume group %s", name, ErrExists, g.Name)
	}
	v.Name = name
	return nil
}
