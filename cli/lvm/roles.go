package lvm

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// role describes how a volume relates to the other volumes of its group. Volumes created by
// Blockhouse have no role.
type role struct {
	letter, target byte // the first and the seventh character of lv_attr
	zero           bool // the eighth character of lv_attr
	layout, words  string
	// link is true for the internal volume that ties a snapshot to its origin. It is never shown.
	link bool
	// snapshot is true for a snapshot, which is shown even though it has no VISIBLE flag.
	snapshot bool
	origin   string
	on       []string // the volumes that hold the data
	segment  *meta.Segment
	thin     uint64 // number of thin volumes in a pool
}

func listed(s *meta.Segment, key string) (out []string) {
	v, _ := s.Setting(key)
	for _, x := range append(v.List, v) {
		if x.Str != "" {
			out = append(out, x.Str)
		}
	}
	return out
}

// rolesOf returns the roles of a group's volumes, by volume name.
func rolesOf(g *groups.Group) map[string]*role {
	all := map[string]*role{}
	of := func(name string) *role {
		if all[name] == nil {
			all[name] = &role{}
		}
		return all[name]
	}
	part := func(name string, letter, target byte, words string) {
		r := of(name)
		r.letter, r.target, r.words = letter, target, words
	}
	for _, v := range g.LVs {
		if len(v.Segments) == 0 || v.Plain() {
			continue
		}
		s := &v.Segments[0]
		self := of(v.Name)
		self.segment = s
		switch {
		case s.Type == "snapshot":
			self.link = true
			origin := strings.Join(listed(s, "origin"), "")
			part(origin, 'o', 's', "public,origin,thickorigin")
			for _, cow := range listed(s, "cow_store") {
				part(cow, 's', 's', "public,snapshot,thicksnapshot")
				of(cow).snapshot, of(cow).origin, of(cow).segment = true, origin, s
			}
		case strings.HasPrefix(s.Type, "raid"):
			self.letter, self.target, self.layout = 'r', 'r', "raid,"+s.Type
			for _, name := range append(listed(s, "raids"), listed(s, "raid0_lvs")...) {
				if strings.Contains(name, "_rmeta") {
					part(name, 'e', 'r', "private,raid,metadata")
					continue
				}
				part(name, 'I', 'r', "private,raid,image")
				self.on = append(self.on, name)
			}
		case s.Type == "mirror":
			self.letter, self.target, self.on = 'm', 'm', listed(s, "mirrors")
			for _, name := range self.on {
				part(name, 'I', 'm', "private,mirror,image")
			}
		case s.Type == "thin-pool":
			self.letter, self.target, self.layout, self.words, self.on = 't', 't', "thin,pool", "private",
				listed(s, "pool")
			for _, name := range self.on {
				part(name, 'T', 0, "private,thin,pool,data")
			}
			for _, name := range listed(s, "metadata") {
				part(name, 'e', 0, "private,thin,pool,metadata")
			}
			zero, _ := s.Setting("zero_new_blocks")
			self.zero = zero.Int != 0
		case s.Type == "cache":
			self.letter, self.target, self.on = 'C', 'C', listed(s, "origin")
			for _, name := range self.on {
				part(name, 'o', 'C', "private,cache,origin,cacheorigin")
			}
		case s.Type == "cache-pool":
			self.letter, self.target, self.layout, self.words, self.on = 'C', 'C', "cache,pool", "private", listed(s, "data")
			for _, name := range self.on {
				part(name, 'C', 0, "private,cache,pool,data")
			}
			for _, name := range listed(s, "metadata") {
				part(name, 'e', 0, "private,cache,pool,metadata")
			}
		case s.Type == "thin":
			self.letter, self.target, self.layout = 'V', 't', "thin,sparse"
			for _, pool := range listed(s, "thin_pool") {
				of(pool).thin++
			}
		}
	}
	return all
}

// role returns the role of the row's volume.
func (r *row) role() role {
	if r.use == nil || r.lv == nil || r.use.roles[r.lv.Name] == nil {
		return role{}
	}
	return *r.use.roles[r.lv.Name]
}

// pool returns the role of the thin pool that contains the volume, or otherwise the volume's own
// role.
func (r *row) pool() role {
	x := r.role()
	if x.segment != nil && x.segment.Type == "thin" {
		for _, name := range listed(x.segment, "thin_pool") {
			if p := r.use.roles[name]; p != nil {
				return *p
			}
		}
	}
	return x
}

// hidden reports whether the volume is hidden, that is, listed only with --all.
func (r *row) hidden() bool { return !r.lv.Is(meta.Visible) && !r.role().snapshot }

// inPool returns a setting of the volume's thin pool.
func (r *row) inPool(key string) string {
	if p := r.pool(); p.segment != nil && p.segment.Type == "thin-pool" {
		v, _ := p.segment.Setting(key)
		return v.Str
	}
	return ""
}

// poolPart returns the data or the metadata volume of a pool.
func (r *row) poolPart(keys ...string) string {
	if !strings.HasSuffix(segType(r.lv), "-pool") {
		return ""
	}
	return r.bracketIfHidden(r.setting(keys...))
}

// bracketIfHidden puts the name of a hidden volume in brackets.
func (r *row) bracketIfHidden(name string) string {
	if name == "" {
		return ""
	}
	if v := r.g.LV(name); v != nil && !v.Is(meta.Visible) {
		return "[" + name + "]"
	}
	return name
}

// countVisible returns the number of a group's volumes that are not hidden.
func countVisible(g *groups.Group) (n int) {
	var roles map[string]*role
	if slices.ContainsFunc(g.LVs, func(v *meta.LV) bool { return !v.Plain() }) {
		roles = rolesOf(g)
	}
	for _, v := range g.LVs {
		if x := roles[v.Name]; v.Is(meta.Visible) || x != nil && x.snapshot {
			n++
		}
	}
	return n
}
