package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// one gives the only group that the arguments name.
func (r *run) one() (string, error) {
	if len(r.args) != 1 {
		return "", usagef("name one volume group")
	}
	vg, _ := split(r.args[0])
	return vg, nil
}

// tags are changed as --addtag and --deltag say.
func (r *run) retag(tags *[]string) error {
	for _, t := range r.opts["addtag"] {
		for _, t := range list(t) {
			t = strings.TrimPrefix(t, "@")
			if strings.Trim(t, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_+.-/=!:&#") != "" ||
				t == "" {
				return usagef("--addtag %s: use letters, digits and _ + . - / = ! : & #", t)
			}
			if !slices.Contains(*tags, t) {
				*tags = append(*tags, t)
			}
		}
	}
	for _, t := range r.opts["deltag"] {
		for _, t := range list(t) {
			*tags = slices.DeleteFunc(*tags, func(x string) bool { return x == strings.TrimPrefix(t, "@") })
		}
	}
	return nil
}

// policy reads --alloc.
func (r *run) policy(to *string) error {
	if !r.has("alloc") {
		return nil
	}
	if !slices.Contains(meta.Policies, r.opt("alloc")) {
		return usagef("--alloc %s: one of %s", r.opt("alloc"), strings.Join(meta.Policies, ", "))
	}
	*to = r.opt("alloc")
	if *to == meta.Inherit {
		*to = ""
	}
	return nil
}

// settings are those that vgcreate and vgchange share.
func (r *run) settings(g *meta.Group) error {
	if r.has("maxlogicalvolumes") || r.has("maxphysicalvolumes") {
		if err := g.Resizeable(); err != nil {
			return err
		}
	}
	lv, err := r.number("maxlogicalvolumes", g.MaxLV)
	if err != nil {
		return err
	}
	pv, err := r.number("maxphysicalvolumes", g.MaxPV)
	if err != nil {
		return err
	}
	if lv != 0 && lv < uint64(len(g.LVs)) || pv != 0 && pv < uint64(len(g.PVs)) {
		return fmt.Errorf("group %s has %d volumes on %d physical volumes: a limit cannot be lower", g.Name,
			len(g.LVs), len(g.PVs))
	}
	g.MaxLV, g.MaxPV = lv, pv
	if r.has("systemid") {
		g.SystemID = r.opt("systemid")
	}
	return errors.Join(r.policy(&g.Policy), r.retag(&g.Tags))
}

func vgcreate(r *run) error {
	if len(r.args) < 2 {
		return usagef("name the new volume group, and its physical volumes")
	}
	clustered, err := r.flag("clustered", false)
	if err != nil {
		return err
	}
	extent := uint64(4 << 20)
	if r.has("physicalextentsize") {
		if extent, err = parseSize(r.opt("physicalextentsize"), 'm'); err != nil {
			return err
		}
	}
	if meta.CheckExtentSize(extent/meta.SectorSize) != nil {
		return fmt.Errorf("--physicalextentsize %s: a power of 2, or a multiple of 128k", r.opt("physicalextentsize"))
	}
	g, err := meta.New(r.args[0], newID(), extent/meta.SectorSize)
	if err != nil {
		return err
	}
	fill := r.settings
	shared := clustered || r.has("shared")
	if shared {
		if fill, err = r.shareNew(g.Name, fill); err != nil {
			return err
		}
	}
	if err := fill(g); err != nil {
		return err
	}
	err = r.labelNew(r.args[1:], func(try func(*groups.Inventory, *groups.Group) error) error {
		inv, err := r.scan(false)
		if err != nil {
			return err
		}
		if err = inv.Vacant(g.Name); err == nil {
			err = try(inv, &groups.Group{Group: g})
		}
		return errors.Join(err, inv.Close())
	})
	if err != nil {
		return err
	}
	if err := r.host.Create(r.ctx, g.Name, g.ID, extent/meta.SectorSize, r.args[1:], fill); err != nil {
		return err
	}
	r.printf("Volume group %q successfully created", g.Name)
	if shared {
		return r.startNew(g.Name, g.ID)
	}
	return nil
}

// labelNew makes physical volumes of devices that are none. Before it writes anything it sees
// whether all can join the group: with gives the one to try it with.
func (r *run) labelNew(devices []string, with func(try func(*groups.Inventory, *groups.Group) error) error) error {
	n, err := r.layout()
	if err != nil {
		return err
	}
	for _, d := range devices {
		if err := r.spareDisk(r.host.Search, d, n.Force); err != nil {
			return err
		}
	}
	var fresh []string
	err = with(func(inv *groups.Inventory, g *groups.Group) (err error) {
		fresh, err = r.host.Trial(inv, g, devices, n, r.mayLose)
		return err
	})
	if err != nil {
		return err
	}
	for _, d := range fresh {
		if err := r.label(d, n); err != nil {
			return err
		}
	}
	return nil
}

// errTried ends a change that was only to be tried.
var errTried = errors.New("nothing is changed")

func vgextend(r *run) error {
	if len(r.args) < 2 {
		return usagef("name the volume group, and its new physical volumes")
	}
	vg, _ := split(r.args[0])
	err := r.labelNew(r.args[1:], func(try func(*groups.Inventory, *groups.Group) error) error {
		err := r.host.Edit(r.ctx, vg, groups.What{Global: true}, func(c *groups.Change) error {
			return cmp.Or(try(c.All, c.Group), errTried)
		})
		if errors.Is(err, errTried) {
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	err = r.host.Edit(r.ctx, vg, groups.What{Global: true}, func(c *groups.Change) error {
		for _, d := range r.args[1:] {
			p := c.All.PV(d)
			if p == nil {
				return fmt.Errorf("%s is not a physical volume", d)
			}
			if err := c.Join(p); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.printf("Volume group %q successfully extended", vg)
	return nil
}

func vgreduce(r *run) error {
	if len(r.args) == 0 {
		return usagef("name the volume group")
	}
	vg, _ := split(r.args[0])
	if r.has("removemissing") {
		return r.removeMissing(vg)
	}
	if len(r.args) < 2 && !r.has("all") {
		return usagef("name the physical volumes to remove, or say --all")
	}
	var out []string
	err := r.host.Edit(r.ctx, vg, groups.What{Global: true}, func(c *groups.Change) error {
		l := r.args[1:]
		if r.has("all") {
			l = nil
			for _, p := range c.PVs {
				l = append(l, p.Path)
			}
		}
		for _, d := range l {
			p := c.All.PV(d)
			if p == nil || p.Group != c.Group {
				return fmt.Errorf("physical volume %q is not in volume group %q", d, vg)
			}
			if err := c.Leave(p); err != nil {
				if r.has("all") && errors.Is(err, meta.ErrInUse) {
					r.errorf("Physical volume %q still in use", p.Path)
					r.failed = true
					continue
				}
				return err
			}
			out = append(out, p.Path)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, d := range out {
		r.printf("Removed %q from volume group %q", d, vg)
	}
	return nil
}

// removeMissing gives up physical volumes whose devices are gone. With --force also the
// volumes that lay on them.
func (r *run) removeMissing(vg string) error {
	missing := false
	err := r.host.Edit(r.ctx, vg, groups.What{Global: true, Missing: true}, func(c *groups.Change) error {
		g := c.Group.Group
		for _, m := range c.Missing {
			missing = true
			for {
				uses, err := g.Uses()
				if err != nil {
					return err
				}
				i := slices.IndexFunc(uses, func(u meta.Use) bool { return u.PV.ID == m.ID })
				if i < 0 {
					break
				}
				if len(r.opts["force"]) == 0 {
					return fmt.Errorf("volume %s lies on the missing %s (%s): bring it back, or lose the volume with vgreduce --removemissing --force %s",
						uses[i].LV.Name, m.Device, m.ID, vg)
				}
				// What writes to it would write over the next volume there.
				if err := r.unused(c.Group, uses[i].LV, fmt.Sprintf(helpVolume, vg, uses[i].LV.Name)); err != nil {
					return err
				}
				if err := g.Delete(uses[i].LV); err != nil {
					return err
				}
				r.warn("volume %s is removed: it lay on the missing %s", uses[i].LV.Name, m.Device)
			}
			if err := g.Remove(g.PV(string(m.ID))); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if !missing {
		r.printf("Volume group %q is already consistent.", vg)
		return nil
	}
	r.printf("Wrote out consistent volume group %s.", vg)
	return nil
}

func vgremove(r *run) error {
	r.removes = true
	if len(r.args) == 0 {
		return usagef("name a volume group")
	}
	return r.each(func(a string) error {
		vg, _ := split(a)
		err := r.host.Remove(r.ctx, vg, func(g *groups.Group) error {
			for _, v := range g.LVs {
				if err := r.unused(g, v, fmt.Sprintf(helpGroup, vg)); err != nil {
					return err
				}
			}
			if n := visible(g); n > 0 &&
				!r.confirm("Do you really want to remove volume group %q containing %d logical volumes", vg, n) {
				return fmt.Errorf("volume group %q not removed", vg)
			}
			return nil
		})
		if err != nil {
			return err
		}
		r.printf("Volume group %q successfully removed", vg)
		return nil
	})
}

func vgrename(r *run) error {
	if len(r.args) != 2 {
		return usagef("name the volume group, and its new name")
	}
	from, _ := split(r.args[0])
	to, _ := split(r.args[1])
	if err := meta.CheckName(to); err != nil {
		return err
	}
	err := r.host.Edit(r.ctx, from, groups.What{Global: true, Exported: true}, func(c *groups.Change) error {
		if _, err := c.All.Group(to); !errors.Is(err, groups.ErrNotFound) {
			return fmt.Errorf("new volume group %q already exists", to)
		}
		for _, v := range c.LVs {
			if err := r.unused(c.Group, v, "lvm2's vgrename renames its device, too"); err != nil {
				return err
			}
		}
		c.Group.Group.Name = to
		return nil
	})
	if err != nil {
		return err
	}
	r.printf("Volume group %q successfully renamed to %q", from, to)
	return nil
}

func vgchange(r *run) error {
	if r.has("activate") {
		return r.activate()
	}
	vg, err := r.one()
	if err != nil {
		return err
	}
	if !r.any("addtag", "deltag", "alloc", "resizeable", "maxlogicalvolumes", "maxphysicalvolumes", "systemid") {
		return usagef("say what to change")
	}
	err = r.host.Edit(r.ctx, vg, groups.What{}, func(c *groups.Change) error {
		g := c.Group.Group
		if r.has("resizeable") {
			yes, err := r.flag("resizeable", true)
			if err != nil {
				return err
			}
			if yes == g.Is(meta.Resizeable) {
				return fmt.Errorf("volume group %q is already %s", vg,
					map[bool]string{true: "resizeable", false: "not resizeable"}[yes])
			}
			g.Status = slices.DeleteFunc(g.Status, func(s string) bool { return s == meta.Resizeable })
			if yes {
				g.Status = append([]string{meta.Resizeable}, g.Status...)
			}
		}
		if p := r.opt("alloc"); p != "" && p == orWord(g.Policy, meta.Normal) {
			return fmt.Errorf("volume group allocation policy is already %s", p)
		}
		was := g.SystemID
		if err := r.settings(g); err != nil {
			return err
		}
		if g.SystemID != "" && g.SystemID != was && g.SystemID != r.host.SystemID &&
			!r.confirm("WARNING: volume group %q will become inaccessible from this machine. Give it the system ID %q", vg, g.SystemID) {
			return fmt.Errorf("volume group %q not changed", vg)
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.printf("Volume group %q successfully changed", vg)
	return nil
}

// activate answers -a: device-mapper is lvm2's.
func (r *run) activate() error {
	if !strings.HasSuffix(r.opt("activate"), "n") {
		return errors.New("device-mapper is driven by lvm2 alone: activate volumes with it, or serve one as a LUN from the store lvm:VG/LV")
	}
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	for _, g := range inv.Groups {
		named := len(r.args) == 0
		for _, v := range g.LVs {
			if len(r.args) > 0 && !slices.ContainsFunc(r.args,
				func(a string) bool { return namesVolume(a, &row{g: g, lv: v}) }) {
				continue
			}
			if named = true; r.state(v) == 'a' {
				return errors.Join(fmt.Errorf("volume %s/%s is active: Blockhouse does not drive device-mapper, lvm2 does", g.Name, v.Name), inv.Close())
			}
		}
		if named && r.face.Noun == "vg" {
			r.printf("0 logical volume(s) in volume group %q now active", g.Name)
		}
	}
	for _, a := range r.args {
		if !r.known(inv, r.face.Noun, a) {
			r.failed = true
		}
	}
	return inv.Close()
}

func vgck(r *run) error {
	inv, err := r.scan(true)
	if err != nil {
		return err
	}
	for _, g := range inv.Groups {
		if len(r.args) > 0 && !slices.ContainsFunc(r.args, func(a string) bool { return namesGroup(a, &row{g: g}) }) {
			continue
		}
		if g.Is(meta.Exported) {
			if len(r.args) > 0 {
				r.complain(errExported(g.Name))
				r.failed = true
			}
			continue
		}
		r.tellState(g)
		bad := g.Err != nil || len(g.Stale)+len(g.Damaged)+len(g.Missing) > 0 || g.Shrunk() != nil
		if err := g.Group.Check(); err != nil {
			r.complain(err)
			bad = true
		}
		if bad && !r.has("updatemetadata") {
			r.failed = true
		}
	}
	for _, a := range r.args {
		if !r.known(inv, "vg", a) {
			r.failed = true
		}
	}
	if len(r.args) == 0 {
		for _, g := range inv.Groups {
			r.args = append(r.args, g.Name)
		}
	}
	if err := inv.Close(); err != nil || !r.has("updatemetadata") || r.failed {
		return err
	}
	return r.each(func(a string) error {
		vg, _ := split(a)
		return r.host.Edit(r.ctx, vg, groups.What{Repair: true, Always: true},
			func(*groups.Change) error { return nil })
	})
}

// backupFile is where the backup of a group lies.
func (r *run) backupFile(vg string) string {
	if r.has("file") {
		return strings.ReplaceAll(r.opt("file"), "%s", vg)
	}
	return r.backups.Path(vg)
}

func vgcfgbackup(r *run) error {
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	for _, g := range inv.Groups {
		if len(r.args) > 0 && !slices.ContainsFunc(r.args, func(a string) bool { return namesGroup(a, &row{g: g}) }) {
			continue
		}
		if g.Err != nil {
			return errors.Join(g.Err, inv.Close())
		}
		path := r.backupFile(g.Name)
		if err := writeBackup(path, g.Backup(r.origin())); err != nil {
			return errors.Join(err, inv.Close())
		}
		r.printf("Volume group %q successfully backed up.", g.Name)
	}
	for _, a := range r.args {
		if !r.known(inv, "vg", a) {
			r.failed = true
		}
	}
	return inv.Close()
}

func (r *run) listBackups(vg string) error {
	l, err := r.backups.List(vg)
	if r.has("file") {
		var s backup.Saved
		s, err = backup.Describe(r.opt("file"))
		l = []backup.Saved{s}
	}
	if err != nil {
		return err
	}
	if len(l) == 0 {
		r.printf("No archives found in %s.", r.backups.Archive)
	}
	for _, s := range l {
		r.printf(" \n  File:\t\t%s\n  VG name:    \t%s\n  Description:\t%s\n  Backup Time:\t%s\n", s.Path, vg,
			s.Description, s.Time.Format(time.ANSIC))
	}
	return nil
}

func vgcfgrestore(r *run) error {
	vg, err := r.one()
	if err != nil {
		return err
	}
	if r.has("list") {
		return r.listBackups(vg)
	}
	path := r.backupFile(vg)
	g, err := readBackup(path)
	if err != nil {
		return err
	}
	if g.Name != vg {
		return fmt.Errorf("%s is of volume group %s, not of %s", path, g.Name, vg)
	}
	for _, v := range g.LVs {
		if r.state(v) == 'a' {
			return fmt.Errorf("volume %s/%s is active on this host: lvm2's vgchange -an %s makes it inactive", vg,
				v.Name, vg)
		}
	}
	err = r.host.Restore(r.ctx, g, func(now *groups.Group) error {
		var lost []string
		for _, v := range now.LVs {
			if err := r.unused(now, v, fmt.Sprintf(helpGroup, vg)); err != nil {
				return err
			}
			if !slices.ContainsFunc(g.LVs, func(w *meta.LV) bool { return w.ID == v.ID }) {
				lost = append(lost, v.Name)
			}
		}
		if len(lost) > 0 && !r.confirm("The backup does not have %s, which will be lost. Restore volume group %q",
			strings.Join(lost, ", "), vg) {
			return fmt.Errorf("volume group %q not restored", vg)
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.printf("Restored volume group %s.", vg)
	return nil
}
