package lvm

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const (
	lvColumns = "lv_name,vg_name,lv_attr,lv_size,pool_lv,origin,data_percent,metadata_percent,move_pv,mirror_log,copy_percent,convert_lv"
	vgColumns = "vg_name,pv_count,lv_count,snap_count,vg_attr,vg_size,vg_free"
	pvColumns = "pv_name,vg_name,pv_fmt,pv_attr,pv_size,pv_free"

	moreOfLV = "lv_name,vg_name,seg_count,lv_attr,lv_size,lv_major,lv_minor,lv_kernel_major,lv_kernel_minor,pool_lv,origin," +
		"data_percent,metadata_percent,move_pv,copy_percent,mirror_log,convert_lv,lv_uuid,lv_profile"
	moreOfVG = "vg_name,vg_attr,vg_extent_size,pv_count,lv_count,snap_count,vg_size,vg_free,vg_uuid,vg_profile"
)

// listing prints a report of the objects that the arguments name.
func (r *run) listing(kind string, d defaults, named func(arg string, x *row) bool) (err error) {
	p := &report{run: r, kind: kind, of: d.of}
	p.run = r.forSection(p.section(), p.section())
	if slices.ContainsFunc(r.opts["options"], func(s string) bool { return s == "help" || s == "?" }) {
		p.helpFields()
		return nil
	}
	if err := p.choose(d); err != nil {
		return err
	}
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	defer func() {
		cerr := inv.Close()
		if err == nil {
			err = cerr
		}
	}()
	for _, g := range inv.Groups {
		r.warnAboutGroup(g)
	}

	if kind == "pv" && r.has("all") {
		if p.others, err = r.unlabeled(inv); err != nil {
			return err
		}
	}

	found := make([]bool, len(r.args))
	rows := p.rows(inv, func(x *row) bool {
		if len(r.args) == 0 {
			return true
		}
		any := false
		for i, a := range r.args {
			if named(a, x) {
				found[i], any = true, true
			}
		}
		return any
	})
	for i, a := range r.args {
		if !found[i] && !r.checkArgument(inv, kind, a) {
			r.failed = true
		}
	}
	return p.print(rows)
}

// unlabeled returns the devices that could become physical volumes. The devices are already closed.
func (r *run) unlabeled(inv *groups.Inventory) (others []*groups.PV, err error) {
	found, err := r.host.Search.Find()
	for _, f := range found {
		if f.IDs != nil || inv.PV(f.Path) != nil {
			continue
		}
		// the scan has already warned about unreadable devices
		if d, unreadable := f.Open(disks.Read); unreadable == nil {
			others, err = append(others, &groups.PV{Disk: d}), errors.Join(err, d.Close())
		}
	}
	return others, err
}

// warnAboutGroup warns about problems of a group that a listing cannot show.
func (r *run) warnAboutGroup(g *groups.Group) {
	if g.Err != nil {
		r.warn("volume group %s: %v", g.Name, g.Err)
	}
	for _, m := range g.Missing {
		r.warn("the device of physical volume %s (%s) in volume group %s is missing", m.ID, m.Device, g.Name)
	}
	if err := g.Shrunk(); err != nil {
		r.warn("%v", err)
	}
	for _, c := range g.Stale {
		r.warn("%s has outdated metadata of volume group %s; the next change updates it, "+
			"or run %s", c.Device, g.Name, advice.Shell("vgck --updatemetadata %s", g.Name))
	}
	for _, p := range g.PVs {
		if p.Twin != "" {
			r.warn("%s and %s have the same physical volume UUID, so volume group %s cannot be changed",
				p.Path, p.Twin, g.Name)
		}
	}
}

// checkArgument reports whether an argument that produced no rows still names a valid object. If it
// does not, known prints an error.
func (r *run) checkArgument(inv *groups.Inventory, kind, a string) bool {
	if strings.HasPrefix(a, "@") {
		_, err := parseTag(a)
		if err != nil {
			r.printError(err)
		}
		return err == nil
	}
	if kind == "pv" {
		r.errorf("Failed to find physical volume %q.", a)
		return false
	}
	s, err := groupSelector(a)
	if kind == "lv" {
		s, err = r.volumeSelector(a)
	}
	var g *groups.Group
	if err == nil {
		g, err = inv.Group(s.vg)
	}
	switch {
	case err != nil:
		r.printError(err)
	case !r.listsGroup(g):
		r.errorf("Cannot access VG %s with system ID %s with local system ID %q.", g.Name, g.SystemID, r.host.SystemID)
	case kind == "lv" && g.Is(meta.Exported):
		r.printError(errExported(s.vg))
	case s.lv != "" && g.LV(s.lv) == nil:
		r.printError(errNoVolume(s.vg, s.lv))
	default:
		return true
	}
	return false
}

func tagged(arg string, tags []string) bool {
	t, ok := strings.CutPrefix(arg, "@")
	return ok && slices.Contains(tags, t)
}

func namesGroup(arg string, x *row) bool {
	s, err := groupSelector(arg)
	return err == nil && x.g != nil && s.isGroup(x.g)
}

func namesVolume(arg string, x *row) bool {
	s, err := x.volumeSelector(arg)
	return err == nil && (s.isGroup(x.g) && (s.lv == "" || x.lv != nil && s.lv == x.lv.Name) ||
		x.lv != nil && tagged(arg, x.lv.Tags))
}

func namesDevice(arg string, x *row) bool {
	if x.m != nil && tagged(arg, x.m.Tags) {
		return true
	}
	return x.pv != nil && (disks.Same(x.pv.Path, arg) || arg != "" && x.pv.Label.ID.String() == arg)
}

func lvs(r *run) error {
	return r.listing("lv", defaults{ofLV, lvColumns, "lv_name,vg_name,lv_attr,stripes,segtype,seg_size", moreOfLV,
		"vg_name,lv_name"}, namesVolume)
}

func vgs(r *run) error {
	return r.listing("vg", defaults{ofVG, vgColumns, vgColumns, moreOfVG, "vg_name"}, namesGroup)
}

func pvs(r *run) error {
	return r.listing("pv", defaults{ofPV, pvColumns, pvColumns + ",pvseg_start,pvseg_size", pvColumns +
		",dev_size,pv_uuid", "pv_name"}, namesDevice)
}

// show implements the display commands. It calls one for each selected object, to print a block for
// it.
func (r *run) show(of level, named func(string, *row) bool, one func(*row)) error {
	kind := map[level]string{ofPV: "pv", ofVG: "vg", ofLV: "lv"}[of]
	p := &report{run: r, kind: kind, of: of}
	if err := cmp.Or(r.requires("options sort separator noheadings nameprefixes rows", "columns"),
		p.chooseRows()); err != nil {
		return err
	}
	if slices.ContainsFunc(p.selected, func(f *field) bool { return f.of != of && f.of != ofVG }) {
		return usagef("--select: %s can select only by its own fields, unless --columns is given", r.face.Name)
	}
	r.displayUnits = p.u
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	for _, g := range inv.Groups {
		r.warnAboutGroup(g)
	}
	found := make([]bool, len(r.args))
	for _, x := range p.rows(inv, func(*row) bool { return true }) {
		any := len(r.args) == 0
		for i, a := range r.args {
			if named(a, x) {
				found[i], any = true, true
			}
		}
		if any && (p.where == nil || p.where(x)) {
			one(x)
		}
	}
	for i, a := range r.args {
		if !found[i] && !r.checkArgument(inv, kind, a) {
			r.failed = true
		}
	}
	return inv.Close()
}

// rejectArguments returns an error if there are arguments, because the scan commands always cover
// all objects.
func (r *run) rejectArguments() error {
	if len(r.args) > 0 {
		return usagef("unexpected argument %s: use %ss to list specific objects", r.args[0], r.face.Noun)
	}
	return nil
}

func lvscan(r *run) error {
	if err := r.rejectArguments(); err != nil {
		return err
	}
	return r.show(ofLV, namesVolume, func(x *row) {
		state := "inactive"
		if x.activeState(x.vg(), x.lv) == 'a' {
			state = "ACTIVE  "
		}
		r.printf("%-17s '/dev/%s/%s' [%s] %s", state, x.g.Name, x.lv.Name, humanSize(x.lv.Extents()*x.extent()),
			orDefault(x.lv.Policy, meta.Inherit))
	})
}

func vgscan(r *run) error {
	if err := r.rejectArguments(); err != nil {
		return err
	}
	return r.show(ofVG, namesGroup, func(x *row) {
		exported := ""
		if x.g.Is(meta.Exported) {
			exported = "exported "
		}
		r.printf("Found %svolume group %q using metadata type lvm2", exported, x.g.Name)
	})
}

func pvscan(r *run) error {
	if err := r.rejectArguments(); err != nil {
		return err
	}
	type sum struct {
		n     int
		bytes uint64
	}
	var used, free sum
	var lines [][3]string
	var ids []string
	width := 0
	if r.has("novolumegroup") {
		r.warn("only considering physical volumes in no volume group")
	}
	if r.has("exported") {
		r.warn("only considering physical volumes of exported volume group(s)")
	}
	err := r.show(ofPV, namesDevice, func(x *row) {
		name := x.device()
		width = max(width, len(name))
		if r.has("novolumegroup") && x.m != nil || r.has("exported") && (x.m == nil || !x.g.Is(meta.Exported)) {
			return
		}
		ids = append(ids, x.id())
		if x.m == nil {
			free.n, free.bytes = free.n+1, free.bytes+x.pv.Label.Size
			lines = append(lines, [3]string{name, "", humanSize(x.pv.Label.Size)})
			return
		}
		all, taken := x.m.Extents*x.extent(), x.use.taken[x.m]*x.extent()
		used.n, used.bytes = used.n+1, used.bytes+all
		lines = append(lines, [3]string{name, "VG " + x.g.Name, humanSize(all) + " / " + humanSize(all-taken) + " free"})
	})
	for i, l := range lines {
		switch {
		case r.has("short"):
			r.printf("%s", l[0])
		case r.has("uuid"):
			r.printf("PV %-*s with UUID %s    %-18s lvm2 [%s]", width, l[0], ids[i], l[1], l[2])
		default:
			r.printf("PV %-*s   %-18s lvm2 [%s]", width, l[0], l[1], l[2])
		}
	}
	if err != nil {
		return err
	}
	if used.n+free.n == 0 {
		r.printf("No matching physical volumes found")
		return nil
	}
	r.printf("Total: %d [%s] / in use: %d [%s] / in no VG: %d [%s]", used.n+free.n, humanSize(used.bytes+free.bytes),
		used.n, humanSize(used.bytes), free.n, humanSize(free.bytes))
	return nil
}
