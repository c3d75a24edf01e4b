package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func vgcreate(r *run) error {
	if len(r.args) < 2 {
		return usagef("specify the name of the new volume group and at least one physical volume")
	}
	name, err := newGroupName(r.args[0])
	if err := cmp.Or(err, r.unsupported("profile"), r.exclusive("shared", "locktype")); err != nil {
		return err
	}
	extent, err := r.bytes("physicalextentsize", 'm', uint64(r.conf.Int("allocation/physical_extent_size", 4096))<<10)
	if err != nil {
		return err
	}
	if meta.CheckExtentSize(extent/meta.SectorSize) != nil {
		return fmt.Errorf("invalid extent size of %d bytes: it must be a power of 2, or a multiple of 128k", extent)
	}
	g, err := meta.New(name, groups.NewID(), extent/meta.SectorSize)
	if err != nil {
		return err
	}
	n, err := r.layout()
	if err := cmp.Or(err, r.groupSettings(g)); err != nil {
		return err
	}
	shared := r.flag("clustered", false) || r.has("shared") || r.opt("locktype") == "dlm"
	switch {
	case shared:
		err = r.shareNew(g)
	case r.has("systemid"):
		g.SystemID, err = r.systemID()
	default:
		g.SystemID, err = r.host.SystemID, r.needSystemID()
	}
	if err != nil {
		return err
	}

	var fresh []string
	err = r.host.CreateWith(r.ctx, g, r.args[1:], func(c *groups.Change) (err error) {
		fresh, err = c.Admit(r.args[1:], n, r.wipeSignatures)
		return err
	})
	if err != nil {
		return err
	}
	r.noteCreated(fresh)
	r.notef("Volume group %q successfully created", g.Name)
	if shared && !r.host.Test {
		return r.startNew(g.Name, g.ID)
	}
	return nil
}

// needSystemID returns an error if a group would be left open to every host even though lvm.conf
// configures a system ID.
func (r *run) needSystemID() error {
	if r.host.NoSystemID == nil {
		return nil
	}
	return fmt.Errorf("this host has no system ID: %w\n"+
		"next: correct lvm.conf, or add --config 'global/system_id_source=\"none\"'", r.host.NoSystemID)
}

func (r *run) noteCreated(devices []string) {
	for _, d := range devices {
		r.notef("Physical volume %q successfully created.", d)
	}
}

func vgextend(r *run) error {
	if len(r.args) < 2 {
		return usagef("specify a volume group and at least one physical volume to add")
	}
	vg, err := groupName(r.args[0])
	if err != nil {
		return err
	}
	n, err := r.layout()
	if err != nil {
		return err
	}
	var fresh []string
	devices, restore := r.args[1:], r.has("restoremissing")
	err = r.host.EditWith(r.ctx, vg, devices, groups.What{Global: true, Missing: restore},
		func(c *groups.Change) (err error) {
			if restore {
				return restoreMissing(c, devices)
			}
			fresh, err = c.Admit(devices, n, r.wipeSignatures)
			return err
		})
	if err != nil {
		return err
	}
	r.noteCreated(fresh)
	r.notef("Volume group %q successfully extended", vg)
	return nil
}

// restoreMissing restores physical volumes that were missing while the group changed.
func restoreMissing(c *groups.Change, devices []string) error {
	for _, d := range devices {
		p := c.All.PV(d)
		if p == nil || p.Group != c.Group || !c.PV(string(p.Label.ID)).Is(meta.Missing) {
			return fmt.Errorf("physical volume %s was not missing in volume group %s", d, c.Name)
		}
		c.PV(string(p.Label.ID)).SetMissing(false)
	}
	return nil
}

func vgreduce(r *run) error {
	if len(r.args) == 0 {
		return usagef("specify a volume group")
	}
	vg, err := groupName(r.args[0])
	if err := cmp.Or(err, r.exclusive("all", "removemissing"), r.requires("mirrorsonly", "removemissing")); err != nil {
		return err
	}
	switch named := len(r.args) > 1; {
	case named == r.any("all removemissing"):
		return usagef("specify the physical volumes to remove, or --all, or --removemissing")
	case r.has("removemissing"):
		return r.removeMissing(vg)
	}
	var removed []string
	err = r.host.Edit(r.ctx, vg, groups.What{Global: true}, func(c *groups.Change) error {
		devices := r.args[1:]
		for _, m := range c.Group.Group.PVs {
			if r.has("all") {
				devices = append(devices, c.Device(m))
			}
		}
		for _, d := range devices {
			p := c.All.PV(d)
			if p == nil || p.Group != c.Group {
				return fmt.Errorf("physical volume %q is not in volume group %q", d, vg)
			}
			switch err := c.Leave(p); {
			case r.has("all") && errors.Is(err, meta.ErrInUse):
				r.errorf("Physical volume %q still in use", p.Path)
				r.failed = true
			case err != nil:
				return err
			default:
				removed = append(removed, p.Path)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, d := range removed {
		r.notef("Removed %q from volume group %q", d, vg)
	}
	return nil
}

// removeMissing removes the physical volumes whose devices are gone. With --force it also removes
// the logical volumes that had extents on them.
func (r *run) removeMissing(vg string) error {
	var missing bool
	var lost []string
	err := r.host.Edit(r.ctx, vg, groups.What{Global: true, Missing: true}, func(c *groups.Change) error {
		g := c.Group.Group
		if missing = len(c.Missing) > 0; !missing {
			// A physical volume may have returned and still be marked as missing.
			return c.Changeable(false)
		}
		uses, err := g.Uses()
		if err != nil {
			return err
		}
		for _, u := range uses {
			if !slices.ContainsFunc(c.Missing, func(m *meta.PV) bool { return m.ID == u.PV.ID }) ||
				slices.Contains(lost, u.LV.Name) {
				continue
			}
			if !r.has("force") || r.has("mirrorsonly") {
				return fmt.Errorf("logical volume %s has extents on the missing device %s (%s): "+
					"reconnect the device, or delete the logical volume with %s",
					u.LV.Name, u.PV.Device, u.PV.ID, advice.Shell("vgreduce --removemissing --force %s", vg))
			}
			// A process that still writes to the volume would overwrite the next volume that gets
			// its extents.
			if err := cmp.Or(r.checkUnused(c.Group, u.LV, helpVolume(vg, u.LV.Name)),
				g.Delete(u.LV)); err != nil {
				return err
			}
			lost = append(lost, u.LV.Name)
		}
		for _, m := range c.Missing {
			if err := g.Remove(g.PV(string(m.ID))); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, name := range lost {
		r.warn("removed logical volume %s because it had extents on a missing physical volume", name)
	}
	if missing {
		r.notef("Wrote out consistent volume group %s.", vg)
	} else {
		r.notef("Volume group %q is already consistent.", vg)
	}
	return nil
}

func vgremove(r *run) error {
	r.removes = true
	t, err := r.targets(ofVG)
	if err != nil {
		return err
	}
	if t.empty() {
		return usagef("specify a volume group")
	}
	return t.eachGroup(notExported, func(vg string) error {
		err := r.host.Remove(r.ctx, vg, func(g *groups.Group) error {
			if err := t.verify(g); err != nil {
				return err
			}
			if err := r.checkAllUnused(g, helpGroup(vg)); err != nil {
				return err
			}
			if n := countVisible(g); n > 0 &&
				!r.confirm("Do you really want to remove volume group %q containing %d logical volumes", vg, n) {
				return fmt.Errorf("volume group %q not removed", vg)
			}
			return nil
		})
		if err == nil {
			r.notef("Volume group %q successfully removed", vg)
		}
		return err
	})
}

// maxRenamed is the length of the longest name that lvm2's vgrename accepts.
const maxRenamed = 121

func vgrename(r *run) error {
	if len(r.args) != 2 {
		return usagef("specify the volume group and its new name")
	}
	from, err := groupName(r.args[0])
	if err != nil {
		return err
	}
	to, err := newGroupName(r.args[1])
	if err != nil {
		return errors.New(err.Error()) // lvm2 does not treat this as a usage error
	}
	if len(to) > maxRenamed {
		return fmt.Errorf("the new name has %d characters, but the limit is %d", len(to), maxRenamed)
	}
	err = r.host.Edit(r.ctx, from, groups.What{Global: true, Exported: true}, func(c *groups.Change) error {
		if _, err := c.All.Group(to); !errors.Is(err, groups.ErrNotFound) {
			return fmt.Errorf("new volume group %q already exists", to)
		}
		if err := r.checkAllUnused(c.Group, "use lvm2's vgrename, which also renames the device"); err != nil {
			return err
		}
		return c.SetName(to)
	})
	if err != nil {
		return err
	}
	r.notef("Volume group %q successfully renamed to %q", from, to)
	return nil
}

// exported returns vgexport or vgimport.
func exported(export bool) func(*run) error {
	return func(r *run) error {
		t, err := r.targets(ofVG)
		if err != nil {
			return err
		}
		if r.has("all") != t.empty() {
			return usagef("specify either volume groups or --all")
		}
		return t.eachGroup(func(g *groups.Group) bool { return g.Is(meta.Exported) != export }, func(vg string) error {
			err := r.host.Edit(r.ctx, vg, groups.What{Exported: true}, func(c *groups.Change) error {
				if err := t.verify(c.Group); err != nil {
					return err
				}
				return r.export(c.Group, export)
			})
			if err == nil {
				r.notef("Volume group %q successfully %s", vg, map[bool]string{true: "exported", false: "imported"}[export])
			}
			return err
		})
	}
}

func (r *run) export(g *groups.Group, export bool) error {
	switch is := g.Is(meta.Exported); {
	case export && is:
		return fmt.Errorf("volume group %q is already exported", g.Name)
	case !export && !is:
		return fmt.Errorf("volume group %q is not exported", g.Name)
	}
	if err := r.checkAllUnused(g, helpGroup(g.Name)); err != nil {
		return err
	}
	g.Export(export)
	g.SystemID = ""
	if export || g.Shared() {
		return nil
	}
	g.SystemID = r.host.SystemID
	return r.needSystemID()
}

// errExported returns the error for an exported group, whose volumes no host may use.
func errExported(vg string) error {
	return errors.New("Volume group " + vg + " is exported")
}

// vgimportclone prints nothing, like lvm2's command. Scripts find the group by its physical
// volumes.
func vgimportclone(r *run) (err error) {
	if len(r.args) == 0 {
		return usagef("specify the physical volumes of the clone")
	}
	q := groups.CloneRequest{Devices: r.args, Import: r.has("import"), AddDevices: r.has("importdevices"),
		NewID: groups.NewID}
	if r.has("basevgname") {
		if q.Name, err = groupName(r.opt("basevgname")); err != nil {
			return err
		}
	}
	_, err = r.host.ImportClone(r.ctx, q)
	return err
}
