package lvm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// errAlreadySet aborts the change of a physical volume that already has the requested state. lvm2
// does not count that as a failure.
var errAlreadySet = errors.New("the physical volume is already in that state")

func pvchange(r *run) error {
	if !r.any("allocatable addtag deltag uuid metadataignore") {
		return usagef("specify at least one setting to change: --allocatable y|n, --addtag, --deltag, " +
			"--uuid or --metadataignore y|n")
	}
	t, err := r.targets(ofPV)
	if err != nil {
		return err
	}
	if r.has("all") != t.empty() {
		return usagef("specify either physical volumes or --all")
	}
	devices, groupOf, err := t.devices()
	if err != nil {
		return err
	}
	var changed []string
	err = r.each(devices, func(device string) (err error) {
		vg, member := groupOf[device]
		if member {
			err = r.changeMember(vg, device, changed)
		} else {
			err = r.changeOrphan(device)
		}
		switch {
		case errors.Is(err, errAlreadySet):
			return nil
		case err == nil:
			changed = append(changed, device)
			r.notef("Physical volume %q changed", device)
		}
		return metadataIgnoreError(device, err)
	})
	r.notef("%s changed / %s not changed", physicalVolumes(len(changed)), physicalVolumes(len(devices)-len(changed)))
	return err
}

// devices returns the selected physical volumes, and the group UUID of each one that belongs to a
// group.
func (t *targets) devices() (devices []string, groupOf map[string]string, err error) {
	inv, err := t.scan(false)
	if err != nil {
		return nil, nil, err
	}
	candidates := t.args
	for _, p := range inv.PVs {
		if len(t.args) == 0 && (p.Group == nil || t.host.Owns(p.Group.Group)) {
			candidates = append(candidates, p.Path)
		}
	}
	groupOf = map[string]string{}
	for _, name := range candidates {
		p := inv.PV(name)
		x := row{pv: p}
		if p != nil && p.Group != nil {
			groupOf[name] = p.Group.ID.String()
			x.g, x.m, x.use = p.Group, p.Member, usageOf(p.Group)
		}
		if p == nil || t.matches(x) {
			devices = append(devices, name)
		}
	}
	return devices, groupOf, inv.Close()
}

// ignore returns the value of --metadataignore, or nil.
func (r *run) ignore() *bool {
	if !r.has("metadataignore") {
		return nil
	}
	ignore := r.flag("metadataignore", false)
	return &ignore
}

func (r *run) changeOrphan(device string) error {
	if r.any("allocatable addtag deltag") {
		return fmt.Errorf("physical volume %s not changed: it is not in a volume group", device)
	}
	var id ondisk.ID
	if r.has("uuid") {
		id = groups.NewID()
	}
	return r.host.Alter(r.ctx, device, id, r.ignore())
}

// changeMember changes a physical volume of a group. earlier lists the devices that the command has
// already changed.
func (r *run) changeMember(vg, device string, earlier []string) error {
	// --metadataignore does not change the metadata text, so force a write.
	err := r.host.Edit(r.ctx, vg, groups.What{Always: r.has("metadataignore")}, func(c *groups.Change) error {
		p := c.All.PV(device)
		if p == nil || p.Group != c.Group {
			return fmt.Errorf("physical volume %s is no longer in volume group %s", device, c.Name)
		}
		m := c.PV(string(p.Label.ID))
		if r.has("allocatable") {
			allocatable := r.flag("allocatable", true)
			if allocatable == m.Is(meta.Allocatable) {
				r.errorf("Physical volume %q is already %s.",
					device, map[bool]string{true: "allocatable", false: "unallocatable"}[allocatable])
				if !r.any("addtag deltag uuid metadataignore") {
					return errAlreadySet
				}
			}
			if meta.SetFlag(&m.Status, meta.Allocatable, false); allocatable {
				m.Status = slices.Insert(m.Status, 0, meta.Allocatable)
			}
		}
		if ignore := r.ignore(); ignore != nil {
			for _, q := range c.Group.PVs {
				if r.host.Test && slices.ContainsFunc(earlier, func(d string) bool { return c.All.PV(d) == q }) {
					for _, area := range q.Copies { // a dry run has not written the earlier changes
						area.Header.Committed.Ignored = *ignore
					}
				}
			}
			if err := c.Ignore(p, *ignore); errors.Is(err, groups.ErrLast) {
				return fmt.Errorf("cannot disable all metadata areas in volume group %s", c.Name)
			} else if err != nil {
				return err
			}
		}
		r.retag(&m.Tags)
		if !r.has("uuid") {
			return nil
		}
		if slices.ContainsFunc(c.LVs, func(v *meta.LV) bool { return r.activeState(c.Group.Group, v) == 'a' }) {
			return fmt.Errorf("the volume group of %s has active logical volumes: %s", device, helpGroup(c.Name))
		}
		c.Renew(p, groups.NewID())
		return nil
	})
	if err == nil && r.has("uuid") {
		return r.host.Renewed(r.ctx, vg)
	}
	return err
}

// metadataIgnoreError converts errors about ignoring or re-enabling metadata areas to lvm2's
// wording.
func metadataIgnoreError(device string, err error) error {
	switch {
	case errors.Is(err, groups.ErrIgnored):
		return fmt.Errorf("metadata areas on physical volume %q already ignored", device)
	case errors.Is(err, groups.ErrUsed):
		return fmt.Errorf("metadata areas on physical volume %q already marked as in-use", device)
	}
	return err
}

func physicalVolumes(n int) string {
	if n == 1 {
		return "1 physical volume"
	}
	return fmt.Sprintf("%d physical volumes", n)
}
