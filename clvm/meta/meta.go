// Package meta models a volume group as its metadata describes it: the physical volumes, the
// logical volumes and their extents. It converts between a group and the parse tree of its text,
// checks a group more strictly than LVM2's vgck, and allocates extents.
//
// Unknown settings are preserved and written back. A group with an unknown segment type can be read
// but not changed, because its free extents cannot be determined.
//
// The package performs no I/O.
package meta

import (
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/clvm/text"
)

// SectorSize is the unit of sizes in the metadata, in bytes. It is independent of the device's
// sector size.
const SectorSize = 512

// Errors that callers branch on.
var (
	ErrMetadata = errors.New("damaged metadata")
	ErrNoSpace  = errors.New("not enough free extents")
	ErrExists   = errors.New("already exists")
	ErrNotFound = errors.New("not found")
	ErrInUse    = errors.New("in use")
	ErrForeign  = errors.New("not supported by Blockhouse")
	ErrName     = errors.New("invalid LVM2 name")
	ErrReadOnly = errors.New("the volume group is read-only")
)

// Group is a volume group.
type Group struct {
	Name   string
	ID     ondisk.ID
	Seqno  uint64 // incremented by each change
	Format string

	Status, Flags, Tags []string
	// SystemID identifies the only host that may use the group. If it is empty, any host may.
	SystemID string
	// LockType is the lock manager of a shared group: dlm or sanlock. LockArgs holds the arguments
	// for that lock manager.
	LockType, LockArgs string

	ExtentSize     uint64 // sectors
	MaxLV, MaxPV   uint64 // 0 = no limit
	Policy         string // allocation policy; empty = normal
	Profile        string
	MetadataCopies int64

	PVs []*PV
	LVs []*LV

	rest text.Section
}

// PV is a physical volume of a group.
type PV struct {
	Key string // name used in segments, such as pv0
	ID  ondisk.ID
	// Next is the pending new UUID, which the label may already carry. It is empty if there is
	// none.
	Next ondisk.ID
	// Device is the path at which the device was found when the metadata was written. It is only a
	// hint.
	Device                 string
	DeviceIDType, DeviceID string
	Status, Flags, Tags    []string
	DevSize                uint64 // sectors
	Start                  uint64 // offset of the first extent, in sectors
	Extents                uint64
	BootStart, BootSize    uint64 // sectors

	rest text.Section
}

// LV is a logical volume.
type LV struct {
	Name                string
	ID                  ondisk.ID
	Status, Flags, Tags []string
	Created             int64 // Unix time; 0 = unknown
	Host                string
	LockArgs            string
	Policy, Profile     string
	Segments            []Segment

	rest text.Section
}

// Segment is a range of a volume's extents with a single type and layout.
type Segment struct {
	Start, Extents uint64 // logical extents within the volume
	Type           string
	Tags           []string
	StripeSize     uint64 // sectors; used only with several stripes
	Stripes        []Stripe

	// typeFlags follow the type in the metadata, as in "cache-pool+METADATA_FORMAT".
	typeFlags string
	// rest holds all other settings. For types other than striped, that includes all type-specific
	// settings.
	rest text.Section
}

// Stripe is the start of a stripe's data: an extent of a physical volume.
type Stripe struct {
	On     string // PV.Key, or the name of an underlying logical volume
	Extent uint64
}

// Striped is the type of linear and striped segments.
const Striped = "striped"

// These words appear in Status and Flags.
const (
	Read        = "READ"
	Write       = "WRITE"
	Visible     = "VISIBLE"
	Resizeable  = "RESIZEABLE"
	Exported    = "EXPORTED"
	Allocatable = "ALLOCATABLE"
	Missing     = "MISSING"
	WriteLocked = "WRITE_LOCKED" // replaces WRITE in shared groups
	Clustered   = "CLUSTERED"    // used by clvmd
	// NoAutoActivate keeps "vgchange -aay", which runs at boot, from activating a volume or a group.
	NoAutoActivate = "NOAUTOACTIVATE"
	// ActivationSkip keeps lvm2 from activating a volume without --ignoreactivationskip.
	ActivationSkip = "ACTIVATION_SKIP"
)

// Shared reports whether the group is shared between hosts under a lock manager.
func (g *Group) Shared() bool {
	return g.LockType != "" && g.LockType != "none" || slices.Contains(g.Status, Clustered)
}

// Is reports whether the group has the given status or flag.
func (g *Group) Is(word string) bool { return has(g.Status, g.Flags, word) }

// Is reports whether the physical volume has the given status or flag.
func (v *PV) Is(word string) bool { return has(v.Status, v.Flags, word) }

// Is reports whether the logical volume has the given status or flag.
func (v *LV) Is(word string) bool { return has(v.Status, v.Flags, word) }

func has(status, flags []string, word string) bool {
	return slices.Contains(status, word) || slices.Contains(flags, word) ||
		word == Write && slices.Contains(flags, WriteLocked)
}

// PV returns the physical volume with the given key or UUID, or nil.
func (g *Group) PV(key string) *PV {
	for _, p := range g.PVs {
		if p.Key == key || string(p.ID) == key {
			return p
		}
	}
	return nil
}

// LV returns the logical volume with the given name, or nil.
func (g *Group) LV(name string) *LV {
	for _, v := range g.LVs {
		if v.Name == name {
			return v
		}
	}
	return nil
}

// Extents returns the number of extents in the volume.
func (v *LV) Extents() (n uint64) {
	for i := range v.Segments {
		n += v.Segments[i].Extents
	}
	return n
}

// Plain reports whether all segments of the volume are linear or striped.
func (v *LV) Plain() bool {
	return !slices.ContainsFunc(v.Segments, func(s Segment) bool { return s.Type != Striped })
}

// Extents returns the total number of extents of all physical volumes.
func (g *Group) Extents() (n uint64) {
	for _, p := range g.PVs {
		n += p.Extents
	}
	return n
}

// Clone returns a copy of the group that can be changed independently.
func (g *Group) Clone() *Group {
	c := *g
	c.Status, c.Flags, c.Tags = slices.Clone(g.Status), slices.Clone(g.Flags), slices.Clone(g.Tags)
	c.PVs, c.LVs = make([]*PV, len(g.PVs)), make([]*LV, len(g.LVs))
	for i, p := range g.PVs {
		q := *p
		q.Status, q.Flags, q.Tags = slices.Clone(p.Status), slices.Clone(p.Flags), slices.Clone(p.Tags)
		c.PVs[i] = &q
	}
	for i, v := range g.LVs {
		w := *v
		w.Status, w.Flags, w.Tags = slices.Clone(v.Status), slices.Clone(v.Flags), slices.Clone(v.Tags)
		w.Segments = slices.Clone(v.Segments)
		for k := range w.Segments {
			w.Segments[k].Stripes = slices.Clone(v.Segments[k].Stripes)
		}
		c.LVs[i] = &w
	}
	return &c
}

// areaKeys maps each known segment type to the name of the setting that lists its underlying areas.
// The name is empty for types that refer only to other logical volumes, or to nothing.
var areaKeys = map[string]string{
	Striped: "stripes", "mirror": "mirrors", "raid0": "raid0_lvs", "raid0_meta": "raid0_lvs", "raid1": "raids",
	"raid4": "raids",
	"raid5": "raids", "raid5_n": "raids", "raid5_la": "raids", "raid5_ra": "raids", "raid5_ls": "raids",
	"raid5_rs": "raids",
	"raid6":    "raids", "raid6_zr": "raids", "raid6_nr": "raids", "raid6_nc": "raids", "raid6_ls_6": "raids",
	"raid6_rs_6": "raids",
	"raid6_la_6": "raids", "raid6_ra_6": "raids", "raid6_n_6": "raids", "raid10": "raids", "raid10_near": "raids",
	"snapshot": "", "thin-pool": "", "thin": "", "cache-pool": "", "cache": "", "writecache": "", "integrity": "",
	"vdo-pool": "", "vdo": "", "error": "", "zero": "",
}

// Use is a run of extents on a physical volume that is allocated to a logical volume.
type Use struct {
	PV             *PV
	Start, Extents uint64
	LV             *LV
}

// Uses returns the allocated extents, sorted by physical volume and start.
func (g *Group) Uses() ([]Use, error) {
	keys := map[string]int{}
	for i, p := range g.PVs {
		keys[p.Key] = i
	}
	per := make([][]Use, len(g.PVs))
	for _, v := range g.LVs {
		for i := range v.Segments {
			s := &v.Segments[i]
			if _, known := areaKeys[s.Type]; !known {
				return nil, fmt.Errorf("%w: logical volume %s has a segment of type %q", ErrForeign, v.Name, s.Type)
			}
			for _, a := range s.areas() {
				if p, ok := keys[a.On]; ok {
					per[p] = append(per[p], Use{g.PVs[p], a.Extent, s.extentsPerArea(), v})
				}
			}
		}
	}
	var out []Use
	for _, l := range per {
		slices.SortFunc(l, func(a, b Use) int {
			switch {
			case a.Start < b.Start:
				return -1
			case a.Start > b.Start:
				return 1
			}
			return 0
		})
		out = append(out, l...)
	}
	return out, nil
}

// extentsPerArea returns the number of extents that the segment occupies on each of its areas.
func (s *Segment) extentsPerArea() uint64 {
	if s.Type == Striped && len(s.Stripes) > 0 {
		return s.Extents / uint64(len(s.Stripes))
	}
	return s.Extents
}

// areas returns Stripes, or the equivalent list for other segment types.
func (s *Segment) areas() []Stripe {
	key := areaKeys[s.Type]
	if s.Type == Striped || key == "" {
		return s.Stripes
	}
	n := s.rest.Find(key)
	if n == nil {
		return nil
	}
	l, _ := stripes(n.Value)
	return l
}

// stripes parses a list of names, each optionally followed by an extent number.
func stripes(v text.Value) (out []Stripe, ok bool) {
	for i := 0; i < len(v.List); i++ {
		if v.List[i].Kind != text.String {
			return nil, false
		}
		s := Stripe{On: v.List[i].Str}
		if i+1 < len(v.List) && v.List[i+1].Kind == text.Int && v.List[i+1].Int >= 0 {
			i++
			s.Extent = uint64(v.List[i].Int)
		}
		out = append(out, s)
	}
	return out, true
}

// UsedBy returns the name of a volume that is built on v, or "".
func (g *Group) UsedBy(v *LV) string {
	user, _ := g.reference(v, nil)
	return user
}

// reference returns another volume that refers to v, and the setting that holds the reference. It
// skips the settings named in except.
func (g *Group) reference(v *LV, except []string) (user, setting string) {
	// if so, a stripe with this name refers to the PV
	isPV := slices.ContainsFunc(g.PVs, func(p *PV) bool { return p.Key == v.Name })
	for _, other := range g.LVs {
		if other == v {
			continue
		}
		for i := range other.Segments {
			s := &other.Segments[i]
			if !isPV && slices.ContainsFunc(s.Stripes, func(a Stripe) bool { return a.On == v.Name }) {
				return other.Name, "stripes"
			}
			for _, n := range s.rest {
				if !slices.Contains(except, n.Name) && !slices.Contains(keywordSettings, n.Name) && names(n, v.Name) {
					return other.Name, n.Name
				}
			}
		}
	}
	return "", ""
}

// keywordSettings are the settings of segments whose strings are not names of volumes.
var keywordSettings = []string{"discards", "policy", "policy_settings", "cache_mode", "mode", "internal_hash",
	"write_policy"}

// names reports whether name occurs as a string anywhere in the node.
func names(n text.Node, name string) bool {
	var in func(v text.Value) bool
	in = func(v text.Value) bool {
		return v.Kind == text.String && v.Str == name || slices.ContainsFunc(v.List, in)
	}
	return in(n.Value) || slices.ContainsFunc(n.Nodes, func(n text.Node) bool { return names(n, name) })
}

// Setting returns a setting of the segment that has no struct field of its own.
func (s *Segment) Setting(name string) (text.Value, bool) {
	if n := s.rest.Find(name); n != nil {
		return n.Value, true
	}
	return text.Value{}, false
}

// ReadAhead returns the volume's read-ahead in sectors, or -1 for auto.
func (v *LV) ReadAhead() int64 {
	if n := v.rest.Find("read_ahead"); n != nil && n.Value.Kind == text.Int && n.Value.Int != 0 {
		return max(n.Value.Int, 0) // the metadata stores "none" as -1
	}
	return -1
}

// Number returns the device number setting "major" or "minor", or -1 if it is not set.
func (v *LV) Number(name string) int64 {
	if n := v.rest.Find(name); n != nil && n.Value.Kind == text.Int {
		return n.Value.Int
	}
	return -1
}
