package storage

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// A volume on a shared LVM2 logical volume (Volume.LV) has one replica, which any node with access
// to the disks can serve. The disks do not reject writes from a former primary, so another node may
// serve the volume only after the former primary can no longer write (SAFETY §1.3).

// FormatWithMoves is the first cluster format that supports volumes on shared logical volumes.
const FormatWithMoves = 2

// VolumeMove makes another node the primary of a volume on a shared logical volume. It is accepted
// in two cases only. Either no storage worker is running on the primary, or the primary itself (By)
// reports that it closed the volume in Epoch to hand it over to the requested node (VolumePrefer).
// Value: Volume.
type VolumeMove struct {
	Request string `json:"request"`
	UUID    string `json:"uuid"`
	Epoch   uint64 `json:"epoch"`
	Node    string `json:"node"`
	By      string `json:"by,omitempty"`
}

// FSMKind implements fsm.Command.
func (VolumeMove) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeMove, 1 }

// Validate implements fsm.Validator.
func (c *VolumeMove) Validate() error {
	if c.Node == "" || c.Node == c.By {
		return fmt.Errorf("move volume %s: invalid move from %q to %q: the destination must be another node",
			c.UUID, c.By, c.Node)
	}
	return needRequest("move volume", c.Request)
}

// Reaches reports whether the volume is on a shared logical volume. Such a volume has no local
// replicas, so any storage node may be able to serve it.
func (v *Volume) Reaches() bool { return v.LV != "" }

// Shown reports whether a storage node exposes target ports for the volume. It does if it has a
// replica or may be able to serve the volume.
func (v *Volume) Shown(node string) bool {
	return v.Reaches() || slices.Contains(v.Config.Members(), node)
}

// Paths returns the nodes through which hosts reach the volume. These are the nodes that have a
// replica and, for a shared logical volume, all storage nodes listed in storage.
func (v *Volume) Paths(storage []string) []string {
	out := v.Config.Members()
	for _, n := range storage {
		if v.Reaches() && !slices.Contains(out, n) {
			out = append(out, n)
		}
	}
	return out
}

// VolumeOfLV returns the volume on the given shared logical volume, or nil.
func (s *State) VolumeOfLV(lv string) *Volume {
	for _, v := range s.Volumes {
		if lv != "" && v.LV == lv {
			return v
		}
	}
	return nil
}

func (m *Machine) volumeMove(index uint64, c *VolumeMove) (any, error) {
	const op = "move volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if v.LastCAS == c.Request {
		return v.Clone(), nil
	}
	refuse := func(why, next string) error {
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: why, Next: next}
	}
	was := v.Config.Primary
	switch {
	case v.Config.Epoch != c.Epoch:
		return nil, epochConflict(op, v, c.Epoch)
	case !v.Reaches() || v.State == Creating:
		return nil, refuse("the volume is not on shared storage or is still being created; its data is on "+was, "")
	case !m.members.IsStorage(c.Node):
		return nil, refuse("node "+c.Node+" is not an active member with the storage role", "run clusteradm node list")
	case c.Node == was:
		return nil, refuse(was+" already serves the volume", "")
	case c.By != "" && (c.By != was || c.Node != v.Config.Preferred):
		return nil, refuse(fmt.Sprintf("%s requested a handover to %s, "+
			"but the primary is %s and the preferred node is %q", c.By, c.Node, was,
			v.Config.Preferred), "")
	case c.By == "" && !m.dead(was):
		return nil, refuse(was+" is not confirmed to be down and may still write to the volume", NextReset(was))
	}

	v.moveTo(index, c.Request, c.Node)
	return v.Clone(), nil
}

// moveTo makes node the primary of a volume that no other node has open.
func (v *Volume) moveTo(index uint64, request, node string) {
	was, n := v.Config.Primary, v.Config.Clone()
	n.Primary, n.ISR, n.Others, n.Incarnation, n.Preferred = node, []string{node}, nil, "", ""
	delete(v.Dropped, node)
	v.without(index, request, was, n) // the old primary may have local files for the volume
	v.Copies, v.Stay = []string{node}, false
}
