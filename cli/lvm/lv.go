package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

func lvremove(r *run) error {
	r.removes = true
	t, err := r.targets(ofLV)
	if err != nil {
		return err
	}
	if t.empty() {
		return usagef("specify a logical volume as VG/LV, or a volume group to remove all of its logical volumes")
	}
	return t.eachVolume(groups.What{Discard: true}, "Logical volume %[2]q successfully removed.",
		func(c *groups.Change, v *meta.LV) error {
			if err := r.checkUnused(c.Group, v, helpVolume(c.Name, v.Name)); err != nil {
				return err
			}
			if err := c.Delete(v); err != nil {
				return err
			}
			if r.conf.Bool("devices/issue_discards", false) &&
				!r.confirm("Do you really want to remove and DISCARD logical volume %s/%s", c.Name, v.Name) {
				return fmt.Errorf("logical volume %s/%s not removed", c.Name, v.Name)
			}
			return nil
		})
}

func lvrename(r *run) error {
	if len(r.args) != 2 && len(r.args) != 3 {
		return usagef("expected the arguments VG OLD NEW, or VG/OLD NEW")
	}
	names := slices.Clone(r.args[len(r.args)-2:])
	var vg string
	var err error
	if len(r.args) == 3 {
		vg, err = groupName(r.args[0])
	} else {
		vg, _, err = r.volumeName(r.args[0])
	}
	for i, name := range names {
		if err != nil || !strings.Contains(name, "/") {
			continue
		}
		var other string
		if other, names[i], err = r.volumeName(name); err == nil && other != vg {
			err = usagef("the old and the new name must be in the same volume group")
		}
	}
	old, to := names[0], names[1]
	switch {
	case err != nil:
		return err
	case to == old:
		return usagef("old and new logical volume names must differ")
	}
	err = r.editVolume(vg+"/"+old, groups.What{}, func(c *groups.Change, v *meta.LV) error {
		if err := r.checkUnused(c.Group, v, "use lvm2's lvrename, which also renames the device"); err != nil {
			return err
		}
		return c.Rename(v, to)
	})
	if err != nil {
		return err
	}
	r.notef("Renamed %q to %q in volume group %q", old, to, vg)
	return nil
}

// volumeProperties are the options of lvchange that change the metadata.
const volumeProperties = "addtag deltag permission alloc contiguous readahead setactivationskip setautoactivation"

func lvchange(r *run) error {
	t, err := r.targets(ofLV)
	if err := cmp.Or(err, r.exclusive("alloc", "contiguous"), r.exclusive("refresh", "activate "+volumeProperties),
		r.exclusive("activationmode ignoreactivationskip sysinit readonly", volumeProperties),
		r.requires("activationmode", "activate refresh"), r.requires("ignoreactivationskip sysinit",
			"activate"), r.exclusive("ignorelockingfailure", "refresh"),
		r.unsupported("profile"), r.refuseActivation()); err != nil {
		return err
	}
	switch {
	case t.empty():
		return usagef("specify a logical volume as VG/LV")
	case !r.any(volumeProperties + " " + deviceActions):
		return usagef("specify at least one setting to change")
	}
	if r.any(deviceActions) {
		if err := t.requireInactive(); err != nil || r.failed {
			return err
		}
	}
	if !r.any(volumeProperties) {
		return nil
	}
	return t.eachVolume(groups.What{}, "Logical volume %s/%s changed.", r.changeVolume)
}

func (r *run) changeVolume(c *groups.Change, v *meta.LV) error {
	name := c.Name + "/" + v.Name
	if !v.Is(meta.Visible) || segType(v) == "snapshot" {
		return fmt.Errorf("operation not permitted on hidden volume %s", name)
	}
	if r.any("alloc contiguous readahead permission") {
		// For such volumes, lvm2 either applies these options to the component volumes or refuses
		// them.
		kind := segType(v)
		if by := c.UsedBy(v); by != "" && kind != "thin" || strings.HasSuffix(kind, "-pool") || v.Is("LOCKED") ||
			v.Is("PVMOVE") {
			return fmt.Errorf("logical volume %s is a pool or part of another volume: this change is %w; use lvm2",
				name, meta.ErrForeign)
		}
	}
	if r.has("permission") {
		if err := r.changePermission(c, v); err != nil {
			return err
		}
	}
	if r.any("alloc contiguous") {
		if policy := orDefault(r.policy(), meta.Inherit); policy == orDefault(v.Policy, meta.Inherit) {
			return fmt.Errorf("allocation policy of logical volume %s is already %s", name, policy)
		}
		v.Policy = r.policy()
	}
	if r.has("readahead") {
		sectors, err := parseReadAhead(r.opt("readahead"))
		switch {
		case err != nil:
			return err
		case sectors == v.ReadAhead():
			return fmt.Errorf("read ahead is already %s for %s", r.opt("readahead"), name)
		case r.activeState(c.Group.Group, v) == 'a':
			return fmt.Errorf("logical volume %s is active on this host: use lvm2's lvchange, "+
				"which also updates the device", name)
		}
		v.SetReadAhead(sectors)
	}
	if r.flag("setautoactivation", false) && !c.Shared() { // lvm2 would activate a LUN's volume at the next boot
		if err := r.checkNotBackingStore(c.Group, v); err != nil {
			return err
		}
	}
	meta.SetFlag(&v.Flags, meta.ActivationSkip, r.flag("setactivationskip", v.Is(meta.ActivationSkip)))
	meta.SetFlag(&v.Flags, meta.NoAutoActivate, !r.flag("setautoactivation", !v.Is(meta.NoAutoActivate)))
	r.retag(&v.Tags)
	return nil
}

func (r *run) changePermission(c *groups.Change, v *meta.LV) error {
	name, writable := c.Name+"/"+v.Name, r.opt("permission") != "r"
	switch {
	case writable && v.Is(meta.Write):
		return fmt.Errorf("logical volume %q is already writable", name)
	case !writable && !v.Is(meta.Write):
		return fmt.Errorf("logical volume %q is already read only", name)
	case r.activeState(c.Group.Group, v) == 'a':
		return fmt.Errorf("logical volume %s is active on this host: use lvm2's lvchange, "+
			"which also updates the device", name)
	case writable && segType(v) == "thin" && c.UsedBy(v) != "":
		return fmt.Errorf("logical volume %s is the origin of another volume: this change is %w; use lvm2",
			name, meta.ErrForeign)
	case writable:
		c.MakeWritable(v)
		return nil
	}
	v.ReadOnly()
	return r.checkUnused(c.Group, v, "")
}

// deviceActions are the options that act on the devices of active volumes.
const deviceActions = "activate refresh monitor poll"

// refuseActivation returns an error if --activate requests an activation.
func (r *run) refuseActivation() error {
	if strings.Contains(r.opt("activate"), "y") {
		return errors.New("activation is not supported, because Blockhouse does not manage device-mapper: " +
			"activate the volume with lvm2, or export it as a LUN with the backing store lvm:VG/LV")
	}
	return nil
}

// requireInactive implements deviceActions. They are no-ops for inactive volumes, and an active
// volume is an error.
func (t *targets) requireInactive() (err error) {
	inv, err := t.scan(false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, inv.Close()) }()
	for _, arg := range t.args {
		t.failed = !t.checkArgument(inv, t.face.Noun, arg) || t.failed
	}
	for _, g := range inv.Groups {
		selected := t.volumes(g)
		if t.face.Noun == "vg" {
			if !t.selectsGroup(g) || !t.host.Owns(g.Group) {
				continue
			}
			if g.Is(meta.Exported) {
				t.printError(errExported(g.Name))
				t.failed = true
				continue
			}
			selected = g.LVs
		}
		for _, v := range selected {
			if t.activeState(g.Group, v) == 'a' {
				return fmt.Errorf("logical volume %s/%s is active: Blockhouse does not manage device-mapper; use lvm2",
					g.Name, v.Name)
			}
			switch {
			case t.face.Noun == "lv" && t.any("monitor poll"):
				return fmt.Errorf("logical volume %s/%s is not active", g.Name, v.Name)
			case t.has("activate"):
			case t.has("refresh") && !v.Plain():
				return fmt.Errorf("logical volume %s/%s has segment type %s: refreshing it is %w; use lvm2",
					g.Name, v.Name, segType(v), meta.ErrForeign)
			case t.face.Noun == "lv" && !v.Is(meta.Visible):
				return fmt.Errorf("operation not permitted on hidden volume %s/%s", g.Name, v.Name)
			}
		}
		if t.face.Noun == "vg" && t.has("activate") {
			t.notef("0 logical volume(s) in volume group %q now active", g.Name)
		}
	}
	return nil
}
