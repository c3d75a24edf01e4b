package lvm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// targets selects the objects that a command changes: the objects that its arguments name, or all
// objects if it has no arguments, narrowed by --select.
type targets struct {
	*run
	selectors []selector
	where     condition // where is nil without --select.
}

// selectable lists the fields that may select objects for a change. Blockhouse cannot compute some
// other fields as lvm2 does, for example data_percent, so they might select the wrong objects.
const selectable = "lv_name lv_full_name lv_path lv_dm_path lv_uuid lv_tags lv_size lv_host lv_time lv_active " +
	"origin pool_lv " +
	"vg_name vg_uuid vg_tags vg_size vg_free vg_systemid vg_lock_type vg_extent_size vg_extent_count vg_free_count " +
	"lv_count pv_count pv_name pv_uuid pv_tags pv_size pv_free pv_used pv_pe_count pv_pe_alloc_count"

// targets parses the arguments and --select for objects of one level.
func (r *run) targets(of level) (*targets, error) {
	t := &targets{run: r}
	for _, arg := range r.args {
		var s selector
		var err error
		switch of {
		case ofLV:
			s, err = r.volumeSelector(arg)
		case ofVG:
			s, err = groupSelector(arg)
		}
		if err != nil {
			return nil, err
		}
		t.selectors = append(t.selectors, s)
	}
	if !r.has("select") {
		return t, nil
	}
	p := &report{run: r, kind: r.face.Noun, of: of}
	where, used, err := p.condition(r.opt("select"))
	for _, f := range used {
		if f.of != of && f.of != ofVG || !among(selectable, f.name) {
			err = fmt.Errorf("field %s cannot be used to select objects for %s: list the objects with %ss -S, "+
				"and pass their names", f.name, r.face.Name, r.face.Noun)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("--select %q: %w", r.opt("select"), err)
	}
	t.where = where
	return t, nil
}

// empty reports whether the command line names no objects at all.
func (t *targets) empty() bool { return len(t.selectors) == 0 && t.where == nil }

// matches reports whether a row satisfies --select.
func (t *targets) matches(x row) bool {
	x.run, x.u = t.run, units{letter: 'r'}
	return t.where == nil || t.where(&x)
}

// selectsGroup reports whether a group is selected.
func (t *targets) selectsGroup(g *groups.Group) bool {
	return t.matches(row{g: g, use: usageOf(g)}) && (len(t.selectors) == 0 ||
		slices.ContainsFunc(t.selectors, func(s selector) bool { return s.isGroup(g) }))
}

func (s selector) isGroup(g *groups.Group) bool {
	return s.vg == g.Name || s.vg == g.ID.String() || s.vg == string(g.ID) || s.tag != "" && slices.Contains(g.Tags, s.tag)
}

// volumes returns the selected volumes of a group. A hidden volume is selected only by its name.
func (t *targets) volumes(g *groups.Group) (selected []*meta.LV) {
	use := usageOf(g)
	for _, v := range g.LVs {
		x := row{g: g, use: use, lv: v}
		shown := !x.hidden() && !x.role().link
		named := slices.ContainsFunc(t.selectors, func(s selector) bool {
			return s.isGroup(g) && (s.lv == v.Name || s.lv == "" && shown) ||
				s.tag != "" && shown && slices.Contains(v.Tags, s.tag)
		})
		if (named || len(t.selectors) == 0 && shown) && t.matches(x) {
			selected = append(selected, v)
		}
	}
	return selected
}

// groupNames returns the groups that the arguments name, followed by this host's other groups for
// which wanted is true. A group with an ambiguous name is returned by UUID. Only tags and a command
// line without arguments require a scan.
func (t *targets) groupNames(wanted func(*groups.Group) bool) (names []string, err error) {
	search := len(t.selectors) == 0
	for _, s := range t.selectors {
		search = search || s.tag != ""
		if s.tag == "" && !slices.Contains(names, s.vg) {
			names = append(names, s.vg)
		}
	}
	if !search {
		return names, nil
	}
	inv, err := t.scan(false)
	if err != nil {
		return nil, err
	}
	for _, g := range inv.Groups {
		if !t.host.Owns(g.Group) || slices.Contains(names, g.Name) || !wanted(g) {
			continue
		}
		if _, err := inv.Group(g.Name); err == nil {
			names = append(names, g.Name)
		} else {
			names = append(names, g.ID.String())
		}
	}
	return names, inv.Close()
}

// errNotSelected aborts the change of a group that no longer matches the selection once it is
// locked.
var errNotSelected = errors.New("the volume group is not selected")

// eachGroup calls change with the name of each candidate. change must call verify on the locked
// group first.
func (t *targets) eachGroup(wanted func(*groups.Group) bool, change func(vg string) error) error {
	names, err := t.groupNames(func(g *groups.Group) bool { return wanted(g) && t.selectsGroup(g) })
	if err != nil {
		return err
	}
	return t.each(names, func(vg string) error {
		if err := change(vg); !errors.Is(err, errNotSelected) {
			return err
		}
		return nil
	})
}

// verify returns errNotSelected unless the group is selected.
func (t *targets) verify(g *groups.Group) error {
	if !t.selectsGroup(g) {
		return errNotSelected
	}
	return nil
}

func notExported(g *groups.Group) bool { return !g.Is(meta.Exported) }

// eachVolume calls change for every selected volume. The volumes of one group are changed together
// or not at all. done is a format that takes the names of the group and the volume. It is printed
// for each changed volume.
func (t *targets) eachVolume(w groups.What, done string, change func(*groups.Change, *meta.LV) error) error {
	names, err := t.groupNames(func(g *groups.Group) bool { return notExported(g) && len(t.volumes(g)) > 0 })
	if err != nil {
		return err
	}
	return t.each(names, func(vg string) error {
		var selected []*meta.LV
		err := t.host.Edit(t.ctx, vg, w, func(c *groups.Change) error {
			for _, s := range t.selectors {
				if s.lv != "" && s.isGroup(c.Group) && c.LV(s.lv) == nil {
					t.printError(errNoVolume(vg, s.lv))
					t.failed = true
				}
			}
			vg, selected = c.Name, t.volumes(c.Group)
			for _, v := range selected {
				if err := change(c, v); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		for _, v := range selected {
			t.notef(done, vg, v.Name)
		}
		return nil
	})
}

// each calls f for every name. It continues after a failure, except after a usage error.
func (r *run) each(names []string, f func(name string) error) error {
	for _, name := range names {
		var u *usageError
		if err := f(name); errors.As(err, &u) {
			return err
		} else if err != nil {
			r.printError(err)
			r.failed = true
		}
	}
	return nil
}

// editVolume changes the volume that an argument names.
func (r *run) editVolume(arg string, w groups.What, change func(*groups.Change, *meta.LV) error) error {
	vg, lv, err := r.volumeName(arg)
	if err != nil {
		return err
	}
	return r.host.Edit(r.ctx, vg, w, func(c *groups.Change) error {
		v := c.LV(lv)
		if v == nil {
			return errNoVolume(vg, lv)
		}
		return change(c, v)
	})
}
