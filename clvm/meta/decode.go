package meta

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/clvm/text"
)

// reader extracts values from a section and records the first type error.
type reader struct {
	where string
	err   error
}

func (r *reader) fail(n *text.Node, want string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s: %s is not %s", ErrMetadata, r.where, n.Name, want)
	}
}

func (r *reader) str(n *text.Node, to *string) {
	if n.Value.Kind != text.String {
		r.fail(n, "a string")
	}
	*to = n.Value.Str
}

func (r *reader) id(n *text.Node, to *ondisk.ID) {
	id, err := ondisk.ParseID(n.Value.Str)
	if err != nil {
		r.fail(n, "a UUID")
	}
	*to = id
}

func (r *reader) num(n *text.Node, to *uint64) {
	if n.Value.Kind != text.Int || n.Value.Int < 0 {
		r.fail(n, "a number")
	}
	*to = uint64(n.Value.Int)
}

func (r *reader) list(n *text.Node, to *[]string) {
	if n.Value.Kind == text.String { // LVM2 accepts a single string as a list of one
		*to = []string{n.Value.Str}
		return
	}
	if n.Value.Kind != text.List {
		r.fail(n, "a list")
		return
	}
	for _, v := range n.Value.List {
		if v.Kind != text.String {
			r.fail(n, "a list of strings")
		}
		*to = append(*to, v.Str)
	}
}

// requireID records an error if the object being read has no UUID.
func (r *reader) requireID(id ondisk.ID) {
	if id == "" && r.err == nil {
		r.err = fmt.Errorf("%w: %s has no id", ErrMetadata, r.where)
	}
}

func (r *reader) section(n *text.Node) bool {
	if n.Value.Kind != text.None {
		r.fail(n, "a section")
		return false
	}
	return true
}

// Parse parses the metadata text of a group. The result may still be inconsistent, which Check
// detects.
func Parse(s string) (*Group, error) {
	tree, err := text.Parse(s)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMetadata, err)
	}
	return Decode(tree)
}

// Decode converts the parse tree of a metadata text to a group.
func Decode(tree text.Section) (*Group, error) {
	var found *text.Node
	for i := range tree {
		if tree[i].Value.Kind != text.None {
			continue
		}
		if found != nil {
			return nil, fmt.Errorf("%w: found two volume groups, %s and %s, expected one",
				ErrMetadata, found.Name, tree[i].Name)
		}
		found = &tree[i]
	}
	if found == nil {
		return nil, fmt.Errorf("%w: no volume group found", ErrMetadata)
	}
	return decodeGroup(found)
}

func decodeGroup(node *text.Node) (*Group, error) {
	g := &Group{Name: node.Name}
	r := &reader{where: "volume group " + g.Name}
	var pvs, lvs text.Section
	for i := range node.Nodes {
		n := &node.Nodes[i]
		switch n.Name {
		case "id":
			r.id(n, &g.ID)
		case "seqno":
			r.num(n, &g.Seqno)
		case "format":
			r.str(n, &g.Format)
		case "status":
			r.list(n, &g.Status)
		case "flags":
			r.list(n, &g.Flags)
		case "tags":
			r.list(n, &g.Tags)
		case "system_id":
			r.str(n, &g.SystemID)
		case "lock_type":
			r.str(n, &g.LockType)
		case "lock_args":
			r.str(n, &g.LockArgs)
		case "extent_size":
			r.num(n, &g.ExtentSize)
		case "max_lv":
			r.num(n, &g.MaxLV)
		case "max_pv":
			r.num(n, &g.MaxPV)
		case "allocation_policy":
			r.str(n, &g.Policy)
		case "profile":
			r.str(n, &g.Profile)
		case "metadata_copies":
			g.MetadataCopies = n.Value.Int
		case "physical_volumes":
			if r.section(n) {
				pvs = n.Nodes
			}
		case "logical_volumes":
			if r.section(n) {
				lvs = n.Nodes
			}
		default:
			g.rest = append(g.rest, *n)
		}
	}
	r.requireID(g.ID)
	for i := range pvs {
		if r.section(&pvs[i]) {
			g.PVs = append(g.PVs, decodePV(r, &pvs[i]))
		}
	}
	for i := range lvs {
		if r.section(&lvs[i]) {
			g.LVs = append(g.LVs, decodeLV(r, &lvs[i]))
		}
	}
	if r.err != nil {
		return nil, r.err
	}
	return g, nil
}

// nextID is a Blockhouse extension. LVM2 ignores this setting and does not preserve it.
const nextID = "next_id"

func decodePV(r *reader, node *text.Node) *PV {
	p := &PV{Key: node.Name}
	r.where = "physical volume " + p.Key
	for i := range node.Nodes {
		n := &node.Nodes[i]
		switch n.Name {
		case "id":
			r.id(n, &p.ID)
		case nextID:
			r.id(n, &p.Next)
		case "device":
			r.str(n, &p.Device)
		case "device_id_type":
			r.str(n, &p.DeviceIDType)
		case "device_id":
			r.str(n, &p.DeviceID)
		case "status":
			r.list(n, &p.Status)
		case "flags":
			r.list(n, &p.Flags)
		case "tags":
			r.list(n, &p.Tags)
		case "dev_size":
			r.num(n, &p.DevSize)
		case "pe_start":
			r.num(n, &p.Start)
		case "pe_count":
			r.num(n, &p.Extents)
		case "ba_start":
			r.num(n, &p.BootStart)
		case "ba_size":
			r.num(n, &p.BootSize)
		default:
			p.rest = append(p.rest, *n)
		}
	}
	r.requireID(p.ID)
	return p
}

func decodeLV(r *reader, node *text.Node) *LV {
	v := &LV{Name: node.Name}
	r.where = "logical volume " + v.Name
	var count, created uint64
	for i := range node.Nodes {
		n := &node.Nodes[i]
		switch n.Name {
		case "id":
			r.id(n, &v.ID)
		case "status":
			r.list(n, &v.Status)
		case "flags":
			r.list(n, &v.Flags)
		case "tags":
			r.list(n, &v.Tags)
		case "creation_time":
			r.num(n, &created)
		case "creation_host":
			r.str(n, &v.Host)
		case "lock_args":
			r.str(n, &v.LockArgs)
		case "allocation_policy":
			r.str(n, &v.Policy)
		case "profile":
			r.str(n, &v.Profile)
		case "segment_count":
			r.num(n, &count)
		default:
			if n.Value.Kind == text.None && n.Name == "segment"+strconv.Itoa(len(v.Segments)+1) {
				v.Segments = append(v.Segments, decodeSegment(r, n))
				continue
			}
			v.rest = append(v.rest, *n)
		}
	}
	r.requireID(v.ID)
	v.Created = int64(created)
	if int(count) != len(v.Segments) && r.err == nil {
		r.err = fmt.Errorf("%w: logical volume %s declares %d segments but has %d", ErrMetadata, v.Name, count,
			len(v.Segments))
	}
	return v
}

func decodeSegment(r *reader, node *text.Node) Segment {
	var s Segment
	var count uint64
	s.rest = make(text.Section, 0, 2)
	for i := range node.Nodes {
		n := &node.Nodes[i]
		switch n.Name {
		case "start_extent":
			r.num(n, &s.Start)
		case "extent_count":
			r.num(n, &s.Extents)
		case "type":
			r.str(n, &s.Type)
			s.Type, s.typeFlags = splitType(s.Type)
		case "tags":
			r.list(n, &s.Tags)
		default:
			s.rest = append(s.rest, *n)
		}
	}
	if s.Type != Striped {
		return s
	}
	other := s.rest
	s.rest = nil
	for i := range other {
		n := &other[i]
		switch n.Name {
		case "stripe_count":
			r.num(n, &count)
		case "stripe_size":
			r.num(n, &s.StripeSize)
		case "stripes":
			var ok bool
			if s.Stripes, ok = stripes(n.Value); !ok {
				r.fail(n, "a list of names and extents")
			}
		default:
			s.rest = append(s.rest, *n)
		}
	}
	if int(count) != len(s.Stripes) && r.err == nil {
		r.err = fmt.Errorf("%w: %s: a segment declares %d stripes but has %d", ErrMetadata, r.where, count,
			len(s.Stripes))
	}
	return s
}

// segmentFlags are the flags that lvm2 appends to the type of a segment.
var segmentFlags = []string{"RESHAPE", "RESHAPE_DATA_OFFSET", "RESHAPE_DELTA_DISKS_PLUS", "RESHAPE_DELTA_DISKS_MINUS",
	"REMOVE_AFTER_RESHAPE", "METADATA_FORMAT", "CROP_METADATA", "CACHE_USES_CACHEVOL"}

// splitType separates the type of a segment from its flags. A type with an unknown flag is not
// split, and therefore counts as an unknown type.
func splitType(s string) (kind, flags string) {
	words := strings.Split(s, "+")
	if slices.ContainsFunc(words[1:], func(w string) bool { return !slices.Contains(segmentFlags, w) }) {
		return s, ""
	}
	return words[0], s[len(words[0]):]
}
