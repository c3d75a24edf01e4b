package lvm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// report is a listing that a command is about to print.
type report struct {
	*run
	// kind is the command's object type: vg, pv or lv. Field names without a prefix refer to it.
	kind  string
	of    level
	u     units
	cols  []*field
	sort  []order
	where condition
	look  style
	// compact lists the columns that are omitted if they are empty.
	compact []*field
	// selected lists the fields of --select.
	selected []*field
	// others lists the devices without a label, which pvs --all shows.
	others []*groups.PV
}

type order struct {
	f    *field
	down bool
}

// defaults holds a listing's default columns, its columns for --segments and for -v, and its sort
// order.
type defaults struct {
	of                      level
	cols, segs, more, order string
}

// field looks up a column by name. The prefix and the underscores may be omitted.
func (p *report) field(name string) (*field, error) {
	plain := func(s string) string { return strings.ReplaceAll(strings.ToLower(s), "_", "") }
	for _, prefix := range []string{"", p.kind + "_"} {
		for i := range fields {
			if plain(fields[i].name) == plain(prefix+name) {
				return &fields[i], nil
			}
		}
	}
	return nil, errUnknownField(name)
}

func errUnknownField(name string) error {
	return fmt.Errorf("unrecognised field: %s (-o help lists all fields)", name)
}

// choose parses -o, -O, -S and --units.
func (p *report) choose(d defaults) (err error) {
	cols, setting, suffix := d.cols, "report/"+p.section()+"s", ""
	if p.face.Name == "fullreport" {
		suffix = "_full"
	}
	d.order = p.conf.Str(setting+"_sort"+suffix, d.order)
	if p.has("verbose") && d.more != "" {
		cols, suffix = d.more, "_verbose"
	}
	if p.has("segments") {
		cols = d.segs
	}
	if p.cols, err = p.columns(p.conf.Str(setting+"_cols"+suffix, cols)); err != nil {
		return err
	}
	if p.compact, err = p.columns(p.conf.Str("report/compact_output_cols", "")); err != nil {
		return err
	}
	for _, o := range p.opts["options"] {
		rest, more := strings.CutPrefix(o, "+")
		rest, less := strings.CutPrefix(rest, "-")
		rest, compact := strings.CutPrefix(rest, "#")
		l, err := p.columns(rest)
		switch {
		case err != nil:
			return err
		case compact:
			p.compact = append(p.compact, l...)
		case more:
			p.cols = append(p.cols, l...)
		case less:
			p.cols = slices.DeleteFunc(p.cols, func(f *field) bool { return slices.Contains(l, f) })
		default:
			p.cols = l
		}
	}
	for w := range strings.SplitSeq(orDefault(p.opt("sort"), d.order), ",") {
		w, down := strings.CutPrefix(strings.TrimPrefix(w, "+"), "-")
		f, err := p.field(w)
		if err != nil {
			return err
		}
		p.sort = append(p.sort, order{f, down})
	}
	if p.conf.Bool("report/compact_output", false) {
		p.compact = p.cols
	}
	p.look = p.style()
	if err := p.chooseRows(); err != nil {
		return err
	}
	return p.chooseLevel()
}

// chooseRows parses -S and --units, which the display commands accept too.
func (p *report) chooseRows() (err error) {
	if s := p.opt("select"); s != "" {
		if p.where, p.selected, err = p.condition(s); err != nil {
			return fmt.Errorf("--select %s: %w", s, err)
		}
	}
	p.u, err = parseUnits(orDefault(p.opt("units"), p.conf.Str("global/units", "r")))
	p.u.bare = p.has("nosuffix") || !p.conf.Bool("global/suffix", true)
	return err
}

func (p *report) columns(s string) (out []*field, err error) {
	for _, name := range list(s) {
		if name == "all" {
			for _, l := range p.allFields() {
				for i := range l {
					out = append(out, &l[i])
				}
			}
			continue
		}
		if of, ok := levels[name]; ok {
			for i := range fields {
				if f := &fields[i]; f.of == of {
					out = append(out, f)
				}
			}
			continue
		}
		f, err := p.field(name)
		if err != nil {
			return nil, err
		}
		out = append(out, f)
	}
	return out, nil
}

var levels = map[string]level{"lv_all": ofLV, "pv_all": ofPV, "vg_all": ofVG, "seg_all": ofSeg, "pvseg_all": ofPVSeg}

// allFields returns the fields that "-o all" selects.
func (p *report) allFields() [][]field {
	segments := p.has("segments")
	switch {
	case p.kind == "vg":
		return [][]field{groupFields}
	case p.kind == "pv" && segments:
		return [][]field{diskFields[:labelFields], extentFields}
	case p.kind == "pv":
		return [][]field{diskFields}
	case segments:
		kernel := slices.IndexFunc(volumeFields, func(f field) bool { return f.name == "lv_kernel_major" })
		return [][]field{volumeFields[:kernel], groupFields, segmentFields}
	}
	return [][]field{volumeFields, groupFields}
}

// chooseLevel determines the level of the rows from the fields in use.
func (p *report) chooseLevel() error {
	has := [ofPVSeg + 1]bool{}
	has[p.of] = true
	for _, f := range slices.Concat(p.cols, p.selected) {
		has[f.of] = true
	}
	for _, o := range p.sort {
		has[o.f.of] = true
	}
	switch {
	case has[ofPVSeg] || p.of == ofPV && (has[ofLV] || has[ofSeg]):
		p.of = ofPVSeg
	case has[ofPV] && (has[ofLV] || has[ofSeg]):
		return fmt.Errorf("cannot combine physical volume and logical volume fields in this report: " +
			"use pvs -o+lv_name or lvs -o+devices")
	case has[ofSeg]:
		p.of = ofSeg
	case has[ofLV]:
		p.of = ofLV
	case has[ofPV]:
		p.of = ofPV
	}
	return nil
}

// rows returns the rows that want accepts, for the groups and the orphan physical volumes in inv.
func (p *report) rows(inv *groups.Inventory, want func(*row) bool) []*row {
	var out []*row
	add := func(r row) {
		r.run, r.u = p.run, p.u
		if want(&r) {
			out = append(out, &r)
		}
	}
	for _, g := range inv.Groups {
		if !p.listsGroup(g) {
			continue
		}
		base := row{g: g, use: usageOf(g)}
		switch p.of {
		case ofVG:
			add(base)
		case ofPV, ofPVSeg:
			p.ofPVs(base, add)
		case ofLV, ofSeg:
			for _, v := range g.LVs {
				r := base
				r.lv = v
				if g.Is(meta.Exported) || r.role().link || r.hidden() && !p.has("all") {
					continue
				}
				if p.of == ofLV {
					add(r)
					continue
				}
				for i := range v.Segments {
					r.seg = &v.Segments[i]
					add(r)
				}
			}
		}
	}
	if p.kind == "pv" {
		for _, v := range inv.PVs {
			if v.Group == nil {
				add(orphanRow(v))
			}
		}
		for _, v := range p.others {
			add(orphanRow(v))
		}
	}
	return out
}

func orphanRow(p *groups.PV) row {
	return row{pv: p, lv: &meta.LV{Status: []string{meta.Visible}}, seg: &meta.Segment{Type: freeSegment}}
}

// listsGroup reports whether a group is listed on this host.
func (r *run) listsGroup(g *groups.Group) bool { return r.host.Owns(g.Group) || r.has("foreign") }

func (p *report) ofPVs(base row, add func(row)) {
	var uses []meta.Use
	if p.of == ofPVSeg {
		uses, _ = base.g.Uses()
	}
	for _, m := range base.g.Group.PVs {
		r := base
		r.m = m
		for _, v := range base.g.PVs {
			if v.Member == m {
				r.pv = v
			}
		}
		if p.of == ofPV {
			add(r)
			continue
		}
		// Add the allocated ranges and the free ranges between them, in order.
		at := uint64(0)
		part := func(start, n uint64, v *meta.LV) {
			r.part, r.lv, r.seg = meta.Use{Start: start, Extents: n}, v, &meta.Segment{}
			if v == nil {
				r.lv, r.seg = &meta.LV{Status: []string{meta.Visible}}, &meta.Segment{Type: freeSegment, Extents: n}
			} else {
				r.seg = segmentAt(v, m.Key, start)
			}
			add(r)
		}
		for _, u := range uses {
			if u.PV != m {
				continue
			}
			if u.Start > at {
				part(at, u.Start-at, nil)
			}
			part(u.Start, u.Extents, u.LV)
			at = u.Start + u.Extents
		}
		if at < m.Extents {
			part(at, m.Extents-at, nil)
		}
	}
}

func segmentAt(v *meta.LV, key string, extent uint64) *meta.Segment {
	for i := range v.Segments {
		if slices.Contains(v.Segments[i].Stripes, meta.Stripe{On: key, Extent: extent}) {
			return &v.Segments[i]
		}
	}
	return &meta.Segment{}
}

// table filters and sorts the rows and formats their cells.
func (p *report) table(rows []*row) [][]string {
	if p.where != nil {
		rows = slices.DeleteFunc(rows, func(r *row) bool { return !p.where(r) })
	}
	keys := map[*row][]cell{}
	for _, r := range rows {
		for _, o := range p.sort {
			keys[r] = append(keys[r], o.f.get(r))
		}
	}
	slices.SortStableFunc(rows, func(a, b *row) int {
		for i, o := range p.sort {
			x, y := keys[a][i], keys[b][i]
			c := cmp.Compare(x.number, y.number)
			if c == 0 {
				c = strings.Compare(strings.Trim(x.text, "[]"), strings.Trim(y.text, "[]"))
			}
			if o.down {
				c = -c
			}
			if c != 0 {
				return c
			}
		}
		return 0
	})
	table := make([][]string, len(rows))
	for i, r := range rows {
		for _, f := range p.cols {
			table[i] = append(table[i], printable.Line(p.text(f, r)))
		}
	}
	return table
}

// text formats a cell according to the settings.
func (p *report) text(f *field, r *row) string {
	text := f.get(r).text
	switch {
	case p.look.binary && yesOrNo(f.name):
		return binary(text)
	case among(listFields, f.name) && p.look.format != "json_std":
		return strings.ReplaceAll(text, ",", p.conf.Str("report/list_item_separator", ","))
	case text == unknownDevice && p.conf.Bool("report/two_word_unknown_device", false):
		return "unknown device"
	case among("lv_name data_lv metadata_lv origin pool_lv", f.name) && !p.conf.Bool("report/mark_hidden_devices", true):
		return strings.Trim(text, "[]")
	}
	return text
}

// helpFields implements -o help.
func (p *report) helpFields() {
	for _, f := range fields {
		p.printf("  %-24s %s", f.name, f.head)
	}
}
