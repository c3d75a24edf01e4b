package lvm

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
)

// newVolumeName returns the group and the name of a new volume, and the arguments that restrict its
// allocation. The name is empty if the command should choose one.
func (r *run) newVolumeName() (vg, lv string, on []string, err error) {
	lv, on = r.opt("name"), r.args
	if strings.Contains(lv, "/") {
		if vg, lv, err = r.volumeName(lv); err != nil {
			return "", "", nil, err
		}
	}
	if lv != "" {
		if err := meta.CheckVolumeName(lv); err != nil {
			return "", "", nil, err
		}
	}
	switch {
	case len(on) == 0:
		if vg = cmp.Or(vg, withoutDevDir(r.Env("LVM_VG_NAME"))); vg == "" {
			return "", "", nil, usagef("specify a volume group")
		}
		return vg, lv, nil, nil
	case vg != "" && strings.HasPrefix(on[0], "/") && withoutDevDir(on[0]) != vg:
		return vg, lv, on, nil // -n VG/LV is followed by physical volumes only
	}
	named, err := groupName(on[0])
	if err == nil && vg != "" && vg != named {
		err = usagef("specify a single volume group, not both %q and %q", vg, named)
	}
	return named, lv, on[1:], err
}

func lvcreate(r *run) error {
	vg, name, on, err := r.newVolumeName()
	if err != nil {
		return err
	}
	q, err := r.request()
	if err != nil {
		return err
	}
	a, err := r.amount()
	if err != nil {
		return err
	}
	if a.sign == '-' || a.percent == "LV" {
		return usagef("the size of a new logical volume cannot be negative or a percentage of LV")
	}
	readAhead, err := parseReadAhead(cmp.Or(r.opt("readahead"), r.conf.Str("activation/readahead", "auto")))
	if err := cmp.Or(err, r.requires("stripesize", "stripes type"), r.unsupported("profile"),
		r.refuseActivation()); err != nil {
		return err
	}

	v := &meta.LV{ID: groups.NewID(), Name: name, Created: r.Now().Unix(), Host: groups.HostName(), Policy: q.Policy}
	v.SetReadAhead(readAhead)
	r.retag(&v.Tags)
	meta.SetFlag(&v.Flags, meta.ActivationSkip, r.flag("setactivationskip", false))
	meta.SetFlag(&v.Flags, meta.NoAutoActivate, !r.flag("setautoactivation", true))
	err = r.host.Edit(r.ctx, vg, groups.What{}, func(c *groups.Change) error {
		g := c.Group.Group
		for i := 0; name == "" && (v.Name == "" || g.LV(v.Name) != nil); i++ {
			v.Name = "lvol" + strconv.Itoa(i)
		}
		if g.LV(v.Name) != nil {
			return fmt.Errorf("logical volume %q already exists in volume group %q", v.Name, vg)
		}
		if q.On, err = parsePVRanges(c, on); err != nil {
			return err
		}
		if err := r.completeRequest(g, &q); err != nil {
			return err
		}
		if q.Extents, err = r.extents(a, g, q.On, 0); err != nil {
			return err
		}
		if q.Extents, err = r.roundToStripes(g, a, q.Extents, uint64(q.Stripes)); err != nil {
			return err
		}
		q.Most = a.percent != ""
		if q.Extents == 0 {
			return fmt.Errorf("volume group %q has no free extents for the logical volume, or the requested size is 0", vg)
		}
		if err := g.Create(v, q); err != nil {
			return err
		}
		if r.opt("permission") == "r" {
			v.ReadOnly()
		}
		return r.wipeNew(c, v)
	})
	if err != nil {
		return err
	}
	r.notef("Logical volume %q created.", v.Name)
	return nil
}

// wipeNew plans to erase what an earlier volume left in the extents of a new volume: the first 4
// KiB and every signature. As in lvm2, this is not the default for a volume that is read-only or
// will stay inactive.
func (r *run) wipeNew(c *groups.Change, v *meta.LV) error {
	wouldActivate := !r.has("activate") && v.Is(meta.Write) && (!v.Is(meta.ActivationSkip) || r.has("ignoreactivationskip"))
	zero := r.flag("zero", wouldActivate)
	data := c.Data(v)
	if r.flag("wipesignatures", zero && r.conf.Bool("allocation/wipe_signatures_when_zeroing_new_lvs", true)) {
		found, err := disk.Signatures(data, data.Size())
		if err != nil {
			return fmt.Errorf("check the new logical volume for signatures: %w", err)
		}
		// Scripts written for earlier releases do not pass --yes, so prompt only on a terminal.
		if len(found) > 0 && r.interactive() &&
			!r.confirm("WARNING: %s signature detected on %s/%s. Wipe it", found[0].Type, c.Name, v.Name) {
			return fmt.Errorf("logical volume %s/%s not created: use --wipesignatures n --zero n to keep the "+
				"%s signature", c.Name, v.Name, found[0].Type)
		}
		for _, s := range found {
			if err := data.Zero(s.Offset, s.Length); err != nil {
				return err
			}
		}
	}
	if zero {
		return data.Zero(0, min(4096, data.Size()))
	}
	if !r.has("zero") {
		r.warn("Logical volume %s/%s not zeroed.", c.Name, v.Name)
	}
	return nil
}
