package lvm

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// printSection prints a title followed by name-value lines, with the names padded to width.
func (r *run) printSection(title string, width int, lines [][2]string) {
	r.printf("--- %s ---", title)
	for _, l := range lines {
		r.printf("%-*s%s", width, l[0], l[1])
	}
	r.printf(" ")
}

func pvdisplay(r *run) error {
	if r.has("columns") {
		return pvs(r)
	}
	return r.show(ofPV, namesDevice, func(x *row) {
		if r.has("short") {
			free := x.pvFree()
			r.printf("Device %q has a capacity of %s", x.device(), r.displayUnits.long(free))
			return
		}
		if x.m == nil {
			r.printf("%q is a new physical volume of %q", x.pv.Path, r.displayUnits.long(x.pv.Label.Size))
			if r.has("colon") {
				r.printf("%s::%d:-1:0:0:-1:0:0:0:0:%s", x.pv.Path, x.pv.Size/meta.SectorSize, x.id())
				return
			}
			r.printSection("NEW Physical volume", 22, [][2]string{{"PV Name", x.pv.Path}, {"VG Name", ""},
				{"PV Size", r.displayUnits.long(x.pv.Label.Size)},
				{"Allocatable", "NO"}, {"PE Size", r.displayUnits.long(0)}, {"Total PE", "0"}, {"Free PE", "0"},
				{"Allocated PE", "0"}, {"PV UUID", x.pv.Label.ID.String()}})
			if r.has("maps") {
				r.printf(" ")
			}
			return
		}
		total := x.m.DevSize * meta.SectorSize
		used := x.use.taken[x.m]
		if r.has("colon") {
			status := bit(x.m.Is(meta.Allocatable), 8)
			r.printf("%s:%s:%d:-1:%d:%d:-1:%d:%d:%d:%d:%s", x.device(), x.g.Name, x.m.DevSize,
				status|bit(x.g.Is(meta.Exported), 2), status,
				x.extent()>>10, x.m.Extents, x.m.Extents-used, used, x.id())
			return
		}
		allocatable := "NO"
		if x.m.Is(meta.Allocatable) {
			allocatable = "yes "
			if used == x.m.Extents {
				allocatable = "yes (but full)"
			}
		}
		r.printSection("Physical volume", 22, [][2]string{{"PV Name", x.device()}, {"VG Name", x.g.Name},
			{"PV Size", fmt.Sprintf("%s / not usable %s", r.displayUnits.long(total),
				r.displayUnits.long(total-x.m.Extents*x.extent()))},
			{"Allocatable", allocatable},
			{"PE Size", r.displayUnits.long(x.extent())}, {"Total PE", fmt.Sprint(x.m.Extents)},
			{"Free PE", fmt.Sprint(x.m.Extents - used)},
			{"Allocated PE", fmt.Sprint(used)}, {"PV UUID", x.m.ID.String()}})
		if r.has("maps") {
			x.printExtents()
		}
	})
}

func vgdisplay(r *run) error {
	if r.has("columns") {
		return vgs(r)
	}
	return r.show(ofVG, namesGroup, func(x *row) {
		all, used := x.g.Extents(), x.use.all
		if r.has("short") {
			r.printf("%q %s [%s used / %s free]", x.g.Name, r.displayUnits.long(all*x.extent()),
				r.displayUnits.long(used*x.extent()), r.displayUnits.long((all-used)*x.extent()))
			return
		}
		access, status := "read", "NOT resizable"
		if x.g.Is(meta.Write) {
			access = "read/write"
		}
		if x.g.Is(meta.Resizeable) {
			status = "resizable"
		}
		if x.g.Is(meta.Exported) {
			status = "exported/" + status
		}
		open := 0
		for _, v := range x.g.LVs {
			if r.activeState(x.g.Group, v) == 'a' && r.isOpen(x.g.Group, v) {
				open++
			}
		}
		if r.has("colon") {
			bits := bit(x.g.Is(meta.Exported), 2) | bit(x.g.Is(meta.Resizeable), 4) | bit(x.g.Is(meta.Read),
				0x100) | bit(x.g.Is(meta.Write), 0x200)
			r.printf("%s:%s:%d:-1:%d:%d:%d:-1:%d:%d:%d:%d:%d:%d:%d:%d:%s", x.g.Name,
				map[bool]string{true: "r/w", false: "r"}[x.g.Is(meta.Write)], bits,
				x.g.MaxLV, countVisible(x.g), open, x.g.MaxPV, len(x.g.Group.PVs), len(x.g.PVs), all*x.extent()>>10,
				x.extent()>>10, all, used, all-used, x.g.ID)
			return
		}
		r.printSection("Volume group", 22, [][2]string{{"VG Name", x.g.Name}, {"System ID", x.g.SystemID},
			{"Format", x.g.Format},
			{"Metadata Areas", fmt.Sprint(mdas(x.g.PVs, false))}, {"Metadata Sequence No", fmt.Sprint(x.g.Seqno)},
			{"VG Access", access}, {"VG Status", status},
			{"MAX LV", fmt.Sprint(x.g.MaxLV)}, {"Cur LV", fmt.Sprint(countVisible(x.g))}, {"Open LV", fmt.Sprint(open)},
			{"Max PV", fmt.Sprint(x.g.MaxPV)}, {"Cur PV", fmt.Sprint(len(x.g.Group.PVs))},
			{"Act PV", fmt.Sprint(len(x.g.PVs))},
			{"VG Size", r.displayUnits.long(all * x.extent())}, {"PE Size", r.displayUnits.long(x.extent())},
			{"Total PE", fmt.Sprint(all)},
			{"Alloc PE / Size", fmt.Sprintf("%d / %s", used, r.displayUnits.long(used*x.extent()))},
			{"Free  PE / Size", fmt.Sprintf("%d / %s", all-used, r.displayUnits.long((all-used)*x.extent()))},
			{"VG UUID", x.g.ID.String()}})
		if r.has("verbose") {
			x.printMembers()
		}
	})
}

func lvdisplay(r *run) error {
	if r.has("columns") {
		return lvs(r)
	}
	return r.show(ofLV, namesVolume, r.displayVolume)
}

func (r *run) displayVolume(x *row) {
	if r.has("colon") {
		active := r.activeState(x.vg(), x.lv) == 'a'
		r.printf("/dev/%s/%s:%s:%d:%d:-1:%d:%d:%d:-1:%d:%d:%s:%s", x.g.Name, x.lv.Name, x.g.Name,
			bit(x.lv.Is(meta.Read), 1)|bit(x.lv.Is(meta.Write), 2), bit(active, 1),
			bit(active && r.isOpen(x.vg(), x.lv), 1), x.lv.Extents()*x.g.ExtentSize, x.lv.Extents(),
			bit(x.lv.Policy == meta.Contiguous, 2), x.lv.ReadAhead(),
			x.kernelNumber(0).text, x.kernelNumber(1).text)
		return
	}
	access, readAhead := "read only", "auto"
	if x.lv.Is(meta.Write) {
		access = "read/write"
	}
	if n := x.lv.ReadAhead(); n >= 0 {
		readAhead = fmt.Sprint(n)
	}
	lines := [][2]string{{"LV Path", "/dev/" + x.g.Name + "/" + x.lv.Name}, {"LV Name", x.lv.Name},
		{"VG Name", x.g.Name}, {"LV UUID", x.lv.ID.String()},
		{"LV Write Access", access}}
	if x.lv.Created != 0 {
		f, _ := (&report{run: r, kind: "lv"}).field("lv_time")
		lines = append(lines, [2]string{"LV Creation host, time", x.lv.Host + ", " + f.get(x).text})
	}
	switch x.activeState(x.vg(), x.lv) {
	case 'a':
		open := map[bool]string{true: "1", false: "0"}[x.isOpen(x.vg(), x.lv)]
		lines = append(lines, [2]string{"LV Status", "available"}, [2]string{"# open", open})
	case '-':
		lines = append(lines, [2]string{"LV Status", "NOT available"})
	}
	r.printSection("Logical volume", 23, append(lines,
		[][2]string{{"LV Size", r.displayUnits.long(x.lv.Extents() * x.extent())},
			{"Current LE", fmt.Sprint(x.lv.Extents())},
			{"Segments", fmt.Sprint(len(x.lv.Segments))}, {"Allocation", orDefault(x.lv.Policy, meta.Inherit)},
			{"Read ahead sectors", readAhead}}...))
	if r.has("maps") {
		x.printSegments()
	}
}

// printMembers prints the logical and physical volumes of a group, as vgdisplay --verbose does.
func (r *row) printMembers() {
	p := &report{run: r.run, kind: "lv", of: ofLV, u: r.u}
	for _, x := range p.rows(&groups.Inventory{Groups: []*groups.Group{r.g}}, func(*row) bool { return true }) {
		r.displayVolume(x)
	}
	r.printf("--- Physical volumes ---")
	for _, m := range r.g.Group.PVs {
		r.printf("PV Name               %s     ", r.g.Device(m))
		r.printf("PV UUID               %s", m.ID)
		r.printf("PV Status             %sallocatable", map[bool]string{false: "NOT "}[m.Is(meta.Allocatable)])
		r.printf("Total PE / Free PE    %d / %d", m.Extents, m.Extents-r.use.taken[m])
		r.printf(" ")
	}
}

// bit returns n if yes is true, and 0 otherwise. LVM2 prints status flags as numbers.
func bit(yes bool, n int) int {
	if yes {
		return n
	}
	return 0
}

// printExtents prints how the extents of a physical volume are allocated.
func (r *row) printExtents() {
	r.printf("--- Physical Segments ---")
	p := &report{run: r.run, of: ofPVSeg}
	p.ofPVs(row{run: r.run, g: r.g, use: r.use}, func(x row) {
		if x.m != r.m {
			return
		}
		r.printf("Physical extent %d to %d:", x.part.Start, x.part.Start+x.part.Extents-1)
		if x.lv.Name == "" {
			r.printf("  FREE")
			return
		}
		r.printf("  Logical volume\t/dev/%s/%s", r.g.Name, x.lv.Name)
		r.printf("  Logical extents\t%d to %d", x.seg.Start, x.seg.Start+x.seg.Extents-1)
	})
	r.printf(" ")
}

// printSegments prints the segments of a logical volume and their locations.
func (r *row) printSegments() {
	r.printf("--- Segments ---")
	for i := range r.lv.Segments {
		s := &r.lv.Segments[i]
		r.printf("Logical extents %d to %d:", s.Start, s.Start+s.Extents-1)
		r.printf("  Type\t\t%s", typeOf(s))
		indent := "  "
		if len(s.Stripes) > 1 {
			r.printf("  Stripes\t\t%d", len(s.Stripes))
			r.printf("  Stripe size\t\t%s", r.displayUnits.long(s.StripeSize*meta.SectorSize))
			indent = "    "
		}
		for k, a := range s.Stripes {
			if len(s.Stripes) > 1 {
				r.printf("  Stripe %d:", k)
			}
			name := a.On
			if m := r.g.PV(a.On); m != nil {
				name = r.g.Device(m)
			}
			r.printf("%sPhysical volume\t%s", indent, name)
			r.printf("%sPhysical extents\t%d to %d", indent, a.Extent, a.Extent+s.Extents/uint64(len(s.Stripes))-1)
		}
		r.printf(" ")
	}
	r.printf(" ")
}
