package storage

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// MaxTombstoneReleases is the largest number of tombstones in one TombstoneRelease.
const MaxTombstoneReleases = 1000

// TombstoneRelease takes Node off some tombstones, because the node has carried out the erasure or has
// left the cluster. A tombstone ends with its last node. Repeating the command has no effect. Value: nil.
type TombstoneRelease struct {
	Node string `json:"node"`
	// Volumes maps the UUID of each volume to Gone.Index. A volume can be adopted and erased again,
	// and a late command must not end its second tombstone.
	Volumes map[string]uint64 `json:"volumes"`
}

// FSMKind implements fsm.Command.
func (TombstoneRelease) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindTombstoneRelease, 1
}

// Validate implements fsm.Validator.
func (c *TombstoneRelease) Validate() error {
	if c.Node == "" || len(c.Volumes) == 0 || len(c.Volumes) > MaxTombstoneReleases {
		return fmt.Errorf("release the tombstones of node %q: expected a node and 1 to %d volumes, but got %d volumes",
			c.Node, MaxTombstoneReleases, len(c.Volumes))
	}
	return nil
}

func (c *TombstoneRelease) apply(m *Machine, _ uint64) (any, error) {
	namesakes := m.s.volumesNamedLikeTombstones()
	for id, index := range c.Volumes {
		old := m.s.Gone[id]
		if old == nil || old.Index != index {
			continue
		}
		g := cloneGone(old)
		g.Members = slices.DeleteFunc(g.Members, func(n string) bool { return n == c.Node })
		if len(g.Members) > 0 || namesakes[id] {
			m.s.Gone[id] = &g
			continue
		}
		delete(m.s.Gone, id)
		m.endedTombstones++
	}
	return nil, nil
}

// volumesNamedLikeTombstones returns the names of volumes that are also the UUID of an erased volume. Such a
// tombstone stays, because FindVolume needs it.
func (s *State) volumesNamedLikeTombstones() map[string]bool {
	names := map[string]bool{}
	for _, volumes := range []map[string]*Volume{s.Volumes, s.Deleted} {
		for _, v := range volumes {
			if s.Gone[v.Name] != nil {
				names[v.Name] = true
			}
		}
	}
	return names
}
