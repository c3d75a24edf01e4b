package lvm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// row is one line of a report. It holds the objects from which the cells are computed.
type row struct {
	*run
	u    units
	g    *groups.Group
	pv   *groups.PV
	m    *meta.PV // the entry in g; set even if the device is missing
	lv   *meta.LV
	seg  *meta.Segment
	part meta.Use // the extent range of a pvseg row
	use  *usage
}

// usage holds the number of allocated extents on each physical volume.
type usage struct {
	taken map[*meta.PV]uint64
	all   uint64
	roles map[string]*role
	// unknown is true if the free extents cannot be determined because of an unknown segment type.
	unknown bool
}

func usageOf(g *groups.Group) *usage {
	u := &usage{taken: map[*meta.PV]uint64{}, roles: rolesOf(g)}
	l, err := g.Uses()
	if u.unknown = err != nil; u.unknown { // no extent can be allocated
		for _, p := range g.Group.PVs {
			u.taken[p] = p.Extents
			u.all += p.Extents
		}
		return u
	}
	for _, x := range l {
		u.taken[x.PV] += x.Extents
		u.all += x.Extents
	}
	return u
}

// cell is a value in a report. Numeric values are sorted and compared as numbers.
type cell struct {
	text   string
	number float64
}

// level is the type of object that a field describes. A report has one row per object of the most
// detailed level among its fields.
type level uint8

const (
	ofVG level = iota
	ofPV
	ofLV
	ofSeg
	ofPVSeg
)

type field struct {
	name, head string
	of         level
	right      bool // true for numbers and sizes
	get        func(*row) cell
}

func str(f func(*row) string) func(*row) cell { return func(r *row) cell { return cell{text: f(r)} } }

func num(f func(*row) uint64) func(*row) cell {
	return func(r *row) cell { n := f(r); return cell{strconv.FormatUint(n, 10), float64(n)} }
}

// size returns a getter that formats a number of bytes.
func size(f func(*row) uint64) func(*row) cell {
	return func(r *row) cell { n := f(r); return cell{r.u.size(n), float64(n)} }
}

func word(f func(*row) bool, yes string) func(*row) cell {
	return str(func(r *row) string {
		if f(r) {
			return yes
		}
		return ""
	})
}

func none(*row) cell { return cell{} }

func unknown(*row) cell { return cell{text: unknownValue} }

func minusOne(*row) cell { return signed(-1) }

func sorted(l []string) string {
	l = slices.Clone(l)
	slices.Sort(l)
	return strings.Join(l, ",")
}

// vg returns the row's group, or an empty group for an orphan physical volume.
func (r *row) vg() *meta.Group {
	if r.g == nil {
		return &meta.Group{}
	}
	return r.g.Group
}

func (r *row) extent() uint64 {
	if r.g == nil {
		return 0
	}
	return r.g.ExtentSize * meta.SectorSize
}

// fields lists the columns of reports, in the order of "-o all".
var fields = slices.Concat(volumeFields, diskFields, groupFields, segmentFields, extentFields)

func rangeOf(d string, from, n uint64) string { return fmt.Sprintf("%s:%d-%d", d, from, from+n-1) }

func orDefault(s, missing string) string {
	if s == "" {
		return missing
	}
	return s
}

func signed(n int64) cell { return cell{strconv.FormatInt(n, 10), float64(n)} }

// textOf, countOf, sizeOf and groupWord build getters for fields of the group. A row without a
// group gets an empty or zero value.
func textOf(f func(*groups.Group) string) func(*row) cell {
	return str(func(r *row) string {
		if r.g == nil {
			return ""
		}
		return f(r.g)
	})
}

func number(f func(*groups.Group) int) func(*row) uint64 {
	return func(r *row) uint64 {
		if r.g == nil {
			return 0
		}
		return uint64(f(r.g))
	}
}

func countOf(f func(*groups.Group) int) func(*row) cell { return num(number(f)) }

func sizeOf(f func(*groups.Group) int) func(*row) cell { return size(number(f)) }

func groupWord(f func(*groups.Group) bool, yes string) func(*row) cell {
	return word(func(r *row) bool { return r.g != nil && f(r.g) }, yes)
}

// ifCounted wraps a field that depends on which extents are free.
func ifCounted(get func(*row) cell) func(*row) cell {
	return func(r *row) cell {
		if r.use != nil && r.use.unknown {
			return cell{text: unknownValue}
		}
		return get(r)
	}
}

// unknownDevice is displayed as the name of a missing device.
const unknownDevice = "[unknown]"

// device returns the path of the physical volume.
func (r *row) device() string {
	if r.pv == nil {
		return unknownDevice
	}
	return r.pv.Path
}

func (r *row) number(part func(uint64) uint32) int64 {
	var st unix.Stat_t
	if r.pv == nil || unix.Stat(r.pv.Path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return -1
	}
	return int64(part(st.Rdev))
}

// id returns the UUID of the physical volume.
func (r *row) id() string {
	if r.pv != nil {
		return r.pv.Label.ID.String()
	}
	return r.m.ID.String()
}

func (r *row) pvFree() uint64 {
	if r.m == nil {
		return r.pv.Label.Size
	}
	return (r.m.Extents - r.use.taken[r.m]) * r.extent()
}

// stripes returns the number of devices across which the segment's data is spread.
func (r *row) stripes() uint64 {
	if r.seg.Type == freeSegment || r.seg.Type == "thin" {
		return 0
	}
	return uint64(max(1, len(r.seg.Stripes), len(r.role().on)))
}

// freeSegment is the segment type of unallocated extents.
const freeSegment = "free"

// label returns the label of the physical volume, or an empty label if its device is missing.
func (r *row) label() (l ondisk.Label) {
	if r.pv != nil {
		l = r.pv.Label
	}
	return l
}

func (r *row) boot() (a ondisk.Area) {
	if l := r.label().Boot; len(l) > 0 {
		a = l[0]
	}
	return a
}

// member returns the physical volume's entry in the group's metadata.
func (r *row) member() (m meta.PV) {
	if r.m != nil {
		m = *r.m
	}
	return m
}

func (r *row) mdaCopies() cell {
	switch {
	case r.g == nil, r.g.MetadataCopies == 0:
		return cell{text: "unmanaged"}
	case r.g.MetadataCopies < 0 || r.g.MetadataCopies >= 1<<32-1:
		return cell{text: "all"}
	}
	return signed(r.g.MetadataCopies)
}

// optionalSetting returns a numeric setting that only some segment types have, or an empty cell.
func (r *row) optionalSetting(key string) cell {
	v, ok := r.seg.Setting(key)
	if !ok {
		return cell{}
	}
	return signed(v.Int)
}

// numericSetting returns a numeric setting of the segment that has no struct field, or 0.
func (r *row) numericSetting(key string) uint64 {
	v, _ := r.seg.Setting(key)
	return uint64(max(0, v.Int))
}

func mdas(l []*groups.PV, used bool) (n uint64) {
	for _, p := range l {
		if p == nil {
			continue
		}
		for _, c := range p.Copies {
			if !used || c.Writes() {
				n++
			}
		}
	}
	return n
}

// mdaSize returns the size of the smallest metadata area.
func mdaSize(l []*groups.PV) (least uint64) {
	for _, p := range l {
		if p == nil {
			continue
		}
		for _, c := range p.Copies {
			if least == 0 || c.Area.Size < least {
				least = c.Area.Size
			}
		}
	}
	return least
}

// mdaFree returns how many bytes the metadata text can still grow in the fullest metadata area.
// Half of each area is reserved for the next version.
func mdaFree(l []*groups.PV) uint64 {
	least, any := uint64(0), false
	for _, p := range l {
		if p == nil {
			continue
		}
		for _, c := range p.Copies {
			room := c.Area.MaxText()
			free := (room - min(room, c.Header.Committed.Size)) / meta.SectorSize * meta.SectorSize
			if !any || free < least {
				least, any = free, true
			}
		}
	}
	return least
}

func typeOf(s *meta.Segment) string {
	if s.Type == meta.Striped && len(s.Stripes) == 1 {
		return "linear"
	}
	return s.Type
}

func segType(v *meta.LV) string {
	if len(v.Segments) == 0 {
		return ""
	}
	return typeOf(&v.Segments[0])
}

// setting returns the string that the first segment has under one of the keys.
func (r *row) setting(keys ...string) string {
	if len(r.lv.Segments) > 0 {
		for _, k := range keys {
			if v, ok := r.lv.Segments[0].Setting(k); ok {
				return v.Str
			}
		}
	}
	return ""
}

// segmentLocations formats the locations of the segment's data.
func (r *row) segmentLocations(separator string, one func(device string, from, n uint64) string) string {
	var out []string
	for _, name := range r.role().on {
		out = append(out, one(name, 0, r.seg.Extents))
	}
	for _, s := range r.seg.Stripes {
		name := s.On
		if m := r.g.PV(s.On); m != nil {
			name = r.g.Device(m)
		}
		out = append(out, one(name, s.Extent, r.seg.Extents/uint64(len(r.seg.Stripes))))
	}
	return strings.Join(out, separator)
}

func vgAttr(g *groups.Group) string {
	b := []byte("r---n-")
	if g.Is(meta.Write) {
		b[0] = 'w'
	}
	if g.Is(meta.Resizeable) {
		b[1] = 'z'
	}
	if g.Is(meta.Exported) {
		b[2] = 'x'
	}
	if len(g.Missing) > 0 {
		b[3] = 'p'
	}
	b[4] = policyLetter(g.Policy, meta.Normal)
	switch {
	case g.Is(meta.Clustered):
		b[5] = 'c'
	case g.Shared():
		b[5] = 's'
	}
	return string(b)
}

func policyLetter(policy, missing string) byte {
	return map[string]byte{meta.Contiguous: 'c', meta.Cling: 'l', meta.Normal: 'n', meta.Anywhere: 'a',
		meta.Inherit: 'i'}[orDefault(policy, missing)]
}

func (r *row) pvAttr() string {
	b := []byte("---")
	switch {
	case r.pv != nil && r.pv.Twin != "":
		b[0] = 'd'
	case r.m != nil && r.m.Is(meta.Allocatable):
		b[0] = 'a'
	case r.m != nil:
		b[0] = 'u'
	}
	if r.g != nil && r.g.Is(meta.Exported) {
		b[1] = 'x'
	}
	if r.pv == nil || r.m != nil && r.m.Is(meta.Missing) {
		b[2] = 'm'
	}
	return string(b)
}

// lvAttr returns the ten-character lv_attr field of lvs.
func (r *row) lvAttr() string {
	b := []byte("----------")
	t, x := segType(r.lv), r.role()
	switch {
	case x.letter != 0:
		b[0] = x.letter
	case t == "writecache":
		b[0] = 'C'
	case !r.lv.Is(meta.Visible):
		b[0] = 'e'
	}
	if x.target != 0 {
		b[6] = x.target
	}
	if r.pool().zero {
		b[7] = 'z'
	}
	if x.target == 'r' && r.activeState(r.vg(), r.lv) == 'X' {
		b[8] = 'X' // health
	}
	b[1] = 'r'
	if r.lv.Is(meta.Write) {
		b[1] = 'w'
	}
	b[2] = policyLetter(r.lv.Policy, meta.Inherit)
	if r.lv.Is("FIXED_MINOR") {
		b[3] = 'm'
	}
	b[4] = r.activeState(r.vg(), r.lv)
	if b[4] == 'X' {
		b[5] = 'X'
	} else if b[4] == 'a' && r.isOpen(r.vg(), r.lv) {
		b[5] = 'o'
	}
	if slices.ContainsFunc(r.lv.Segments, func(s meta.Segment) bool {
		return slices.ContainsFunc(s.Stripes, func(a meta.Stripe) bool { return r.lost(a.On) })
	}) {
		b[8] = 'p'
	}
	if r.lv.Is("ACTIVATION_SKIP") {
		b[9] = 'k'
	}
	return string(b)
}

func (r *row) lost(key string) bool {
	return slices.ContainsFunc(r.g.Missing, func(m *meta.PV) bool { return m.Key == key })
}

// mapperName returns a volume's device-mapper name, in which hyphens are doubled.
func mapperName(vg, lv string) string {
	return strings.ReplaceAll(vg, "-", "--") + "-" + strings.ReplaceAll(lv, "-", "--")
}
