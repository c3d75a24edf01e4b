package storage

import (
	"cmp"
	"maps"
	"slices"
)

// Group is a set of volumes that should have one primary, because hosts reach them through floating
// addresses that this primary holds. A group is only a goal for placement. Each volume's epoch and
// lease still decide which node may write.
type Group struct {
	// Addresses lists the IP addresses, sorted. There is at least one.
	Addresses []string
	// Targets lists the IQNs of the targets that are bound to the addresses, sorted.
	Targets []string
	// Volumes lists the UUIDs of the targets' volumes in any state, sorted. It may be empty.
	Volumes []string
}

// Groups returns the groups, ordered by their first address. Bindings that share an address, a
// target or a volume belong to the same group.
func (s *State) Groups() []Group {
	var groups []Group
	for _, ip := range slices.Sorted(maps.Keys(s.Addresses)) {
		g := Group{Addresses: []string{ip}, Targets: slices.Clone(s.Addresses[ip].Targets)}
		if len(g.Targets) == 0 {
			continue
		}
		for _, iqn := range g.Targets {
			if t := s.Targets[iqn]; t != nil {
				for _, l := range t.LUNs {
					g.Volumes = append(g.Volumes, l.Volume)
				}
			}
		}
		g.Volumes = union(g.Volumes, nil)
		groups = slices.DeleteFunc(groups, func(o Group) bool {
			if !intersects(g.Targets, o.Targets) && !intersects(g.Volumes, o.Volumes) {
				return false
			}
			g = Group{union(g.Addresses, o.Addresses), union(g.Targets, o.Targets), union(g.Volumes, o.Volumes)}
			return true
		})
		groups = append(groups, g)
	}
	slices.SortFunc(groups, func(a, b Group) int { return cmpString(a.Addresses[0], b.Addresses[0]) })
	return groups
}

// AddressHolder returns the node that the addresses of a group follow, or "" if no node serves a volume.
// primary returns the node that serves a volume, or "". The holder serves the most volumes, and in a tie
// the oldest one, so that a new volume does not pull the address away. Unreplicated volumes count only
// while no replicated volume is served, so that they never keep the others from failing over.
func AddressHolder(volumes []*Volume, primary func(*Volume) string) (node string) {
	served := slices.DeleteFunc(slices.Clone(volumes), func(v *Volume) bool { return primary(v) == "" })
	unreplicated := func(v *Volume) bool { return len(v.Config.Members()) < 2 }
	if replicated := slices.DeleteFunc(slices.Clone(served), unreplicated); len(replicated) > 0 {
		served = replicated
	}
	slices.SortStableFunc(served, func(a, b *Volume) int { return cmp.Compare(a.Created, b.Created) })
	count := map[string]int{}
	for _, v := range served {
		count[primary(v)]++
	}
	for _, v := range served {
		if count[primary(v)] > count[node] {
			node = primary(v)
		}
	}
	return node
}

// union returns the distinct elements of two lists, sorted.
func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// intersects reports whether two sorted lists have a common element.
func intersects(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		_, found := slices.BinarySearch(b, x)
		return found
	})
}
