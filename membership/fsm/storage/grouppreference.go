package storage

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// mayPrefer reports whether node can be the preferred primary of v.
func (m *Machine) mayPrefer(v *Volume, node string) bool {
	return node == "" || v.Config.InSync(node) || v.Reaches() && m.members.IsStorage(node)
}

// prefer sets the preferred primary.
func (v *Volume) prefer(index uint64, node string) {
	if node != v.Config.Preferred {
		n := v.Config.Clone()
		n.Preferred = node
		v.changeTo(index, fmt.Sprintf("preferred@%d", index), n)
	}
}

// preferForGroup gives the other volumes in the group of a volume the same preferred primary. One log
// entry moves the whole group, so a change of the leader cannot leave a move half requested (SAFETY
// §12.2). A pinned volume keeps its preference, and a volume that is not in sync on node loses its own.
func (m *Machine) preferForGroup(index uint64, uuid, node string) {
	if mutation.Off(mutation.GroupMovesTogether) {
		return
	}
	for _, g := range m.s.Groups() {
		if !slices.Contains(g.Volumes, uuid) {
			continue
		}
		for _, id := range g.Volumes {
			v, to := m.s.Volumes[id], node
			if id == uuid || v.Stay || v.State != Ready {
				continue
			}
			if !m.mayPrefer(v, to) {
				to = ""
			}
			if to != v.Config.Preferred {
				m.s.renewVolume(v).prefer(index, to)
			}
		}
	}
}

// PinWaits reports whether a pinned volume must not return to its node yet, because another volume of
// its group is still catching up there. Returning alone would split the group until then.
func (s *State) PinWaits(v *Volume) bool {
	c := &v.Config
	if !v.Stay || c.Preferred == c.Primary {
		return false
	}
	behind := func(id string) bool {
		other := &s.Volumes[id].Config
		return id != c.UUID && other.Primary == c.Primary && other.Other(c.Preferred) != nil
	}
	return slices.ContainsFunc(s.Groups(), func(g Group) bool {
		return slices.Contains(g.Volumes, c.UUID) && slices.ContainsFunc(g.Volumes, behind)
	})
}
