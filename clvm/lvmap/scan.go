package lvmap

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
)

// scan reads the metadata that describes the given volumes, which all belong to one host. It first
// reads only the disks on which their groups were last seen. Unrelated disks may hang, so they are
// read only if that result is incomplete.
func scan(all ...*Device) (*groups.Inventory, error) {
	found, err := all[0].host.Search.Find()
	if err != nil {
		return nil, err
	}
	near := slices.DeleteFunc(slices.Clone(found), func(f disks.Found) bool {
		return !slices.ContainsFunc(all, func(d *Device) bool {
			paths := d.near.Load()
			return paths != nil && slices.Contains(*paths, f.Path)
		})
	})
	if len(near) > 0 && len(near) < len(found) {
		inv := groups.Scan(near, false)
		if !slices.ContainsFunc(all, func(d *Device) bool { return !d.completeIn(inv) }) {
			return inv, nil
		}
		_ = inv.Close() // the disks were only read
	}
	return groups.Scan(found, false), nil
}

// rescan is like scan, for volumes that are already open. If the search fails or no longer finds
// their disks, for example after an edit of the devices file, rescan adds the disks on which their
// groups were last seen.
func rescan(all []*Device) *groups.Inventory {
	inv, err := scan(all...)
	if err == nil {
		if !slices.ContainsFunc(all, func(d *Device) bool { return !d.allDisksFound(inv) }) {
			return inv
		}
		_ = inv.Close() // the disks were only read
	}
	search := all[0].host.Search
	found, _ := search.Find()
	for _, d := range all {
		for _, path := range *d.near.Load() {
			found = slices.DeleteFunc(found, func(f disks.Found) bool { return disks.Same(f.Path, path) })
			found = append(found, search.Candidate(path))
		}
	}
	return groups.Scan(found, false)
}

// allDisksFound reports whether inv includes all disks on which the volume's group was last seen.
func (d *Device) allDisksFound(inv *groups.Inventory) bool {
	return !slices.ContainsFunc(*d.near.Load(), func(path string) bool {
		return !slices.ContainsFunc(inv.PVs, func(p *groups.PV) bool { return p.Path == path })
	})
}

// recordGroupDisks records the disks of the volume's group. It omits disks with a duplicate label,
// because a scan of only the recorded disks would miss the duplicate.
func (d *Device) recordGroupDisks(g *groups.Group) {
	var paths []string
	for _, p := range g.PVs {
		if p.Twin == "" {
			paths = append(paths, p.Path)
		}
	}
	d.near.Store(&paths)
}

// completeIn reports whether inv includes all disks of the volume's group, and the volume's own
// disks still belong to that group.
func (d *Device) completeIn(inv *groups.Inventory) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	g, err := inv.Group(string(d.vg))
	if err != nil || g.Err != nil || len(g.Missing) > 0 {
		return false
	}
	for id := range d.mu.disks {
		if g.PV(string(id)) == nil {
			return false
		}
	}
	return true
}
