package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lvmconf"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// groupProperties are the options of vgchange that change the metadata, apart from --systemid.
const groupProperties = "addtag deltag alloc resizeable maxlogicalvolumes maxphysicalvolumes uuid setautoactivation"

func vgchange(r *run) error {
	t, err := r.targets(ofVG)
	if err := cmp.Or(err, r.exclusive(groupProperties, "systemid", "activate", "refresh"),
		r.exclusive("monitor", groupProperties+" systemid refresh"), r.exclusive("systemid", "poll select"),
		r.requires("activationmode ignoreactivationskip sysinit", "activate"),
		r.unsupported("profile"), r.refuseActivation()); err != nil {
		return err
	}
	switch {
	case r.has("activate") && (r.has("monitor") || r.has("poll")):
		return usagef("--monitor and --poll cannot be combined with deactivation")
	case !r.any(groupProperties + " systemid " + deviceActions):
		return usagef("specify at least one setting to change")
	case !r.any(groupProperties + " systemid"):
		return t.requireInactive()
	case r.has("systemid") && (len(t.selectors) != 1 || t.selectors[0].vg == ""):
		return usagef("specify one volume group")
	case t.empty() && !r.confirm("Do you really want to change all volume groups"):
		return errors.New("no volume group was changed: specify the volume groups, or add --yes to change all of them")
	}
	return t.eachGroup(notExported, func(vg string) error {
		err := r.host.Edit(r.ctx, vg, groups.What{Global: r.has("uuid")}, func(c *groups.Change) error {
			if err := t.verify(c.Group); err != nil {
				return err
			}
			if r.has("systemid") {
				return r.changeSystemID(c.Group)
			}
			return r.changeGroup(c.Group)
		})
		if err == nil {
			r.notef("Volume group %q successfully changed", vg)
		}
		return err
	})
}

func (r *run) changeGroup(g *groups.Group) error {
	if r.has("resizeable") && r.flag("resizeable", true) == g.Is(meta.Resizeable) {
		return fmt.Errorf("volume group %q is already %s", g.Name,
			map[bool]string{true: "resizeable", false: "not resizeable"}[g.Is(meta.Resizeable)])
	}
	if r.has("setautoactivation") && r.flag("setautoactivation", true) != g.Is(meta.NoAutoActivate) {
		return fmt.Errorf("volume group autoactivation is already %s", r.opt("setautoactivation"))
	}
	if policy := r.opt("alloc"); policy == orDefault(g.Policy, meta.Normal) {
		return fmt.Errorf("volume group allocation policy is already %s", policy)
	}
	if r.has("uuid") {
		if g.Shared() {
			return fmt.Errorf("cannot change the UUID of shared volume group %s: its hosts identify it by that UUID", g.Name)
		}
		if err := r.checkAllUnused(g, helpGroup(g.Name)); err != nil {
			return err
		}
		g.ID = groups.NewID()
	}
	if err := r.groupSettings(g.Group); err != nil || !r.has("resizeable") {
		return err
	}
	if meta.SetFlag(&g.Status, meta.Resizeable, false); r.flag("resizeable", true) {
		g.Status = slices.Insert(g.Status, 0, meta.Resizeable)
	}
	return nil
}

// groupSettings applies the options that vgcreate and vgchange share.
func (r *run) groupSettings(g *meta.Group) error {
	if r.any("maxlogicalvolumes maxphysicalvolumes") {
		if err := g.Resizeable(); err != nil {
			return err
		}
	}
	lvs, err := r.number("maxlogicalvolumes", g.MaxLV)
	if err != nil {
		return err
	}
	pvs, err := r.number("maxphysicalvolumes", g.MaxPV)
	if err != nil {
		return err
	}
	if lvs != 0 && lvs < uint64(g.VisibleVolumes()) || pvs != 0 && pvs < uint64(len(g.PVs)) {
		return fmt.Errorf("volume group %s has %d logical volumes and %d physical volumes: "+
			"the limits cannot be lower than these numbers", g.Name, g.VisibleVolumes(), len(g.PVs))
	}
	g.MaxLV, g.MaxPV = lvs, pvs
	if r.opt("alloc") == meta.Inherit {
		return usagef("a volume group cannot inherit its allocation policy")
	}
	g.Policy = cmp.Or(r.opt("alloc"), g.Policy)
	meta.SetFlag(&g.Flags, meta.NoAutoActivate, !r.flag("setautoactivation", !g.Is(meta.NoAutoActivate)))
	r.retag(&g.Tags)
	return nil
}

// systemID returns the value of --systemid. An empty value means that the group has no system ID.
func (r *run) systemID() (string, error) {
	if r.opt("systemid") == "" {
		return "", nil
	}
	return lvmconf.CleanSystemID(r.opt("systemid"))
}

func (r *run) changeSystemID(g *groups.Group) error {
	id, err := r.systemID()
	switch {
	case err != nil:
		return err
	case g.Shared() && id != "":
		return fmt.Errorf("volume group %s is shared: a system ID would prevent other hosts from using it", g.Name)
	case id == g.SystemID:
		return fmt.Errorf("volume group system ID is already %q", id)
	}
	if id != r.host.SystemID {
		// Another host may use the group from now on.
		if err := r.checkAllUnused(g, helpGroup(g.Name)); err != nil {
			return err
		}
		question := fmt.Sprintf("volume group %q will become inaccessible from this host. Set its system ID to %q",
			g.Name, id)
		if id == "" {
			question = fmt.Sprintf("without a system ID, every host can use volume group %q. Remove the system ID", g.Name)
		}
		if !r.confirm("WARNING: %s", question) {
			return fmt.Errorf("volume group %q not changed", g.Name)
		}
	}
	g.SystemID = id
	return nil
}
