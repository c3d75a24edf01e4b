package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithDeleted is the cluster format since which a deleted volume can be taken back. Until
// it is in force a volume is erased when it is deleted.
const FormatWithDeleted = 2

// Deleted is the state of a volume that can be taken back (State.Deleted). Nobody serves it, and
// its copies stay as they were closed.
const Deleted VolumeState = "deleted"

// Keep says for how long a volume can be taken back after its deletion.
type Keep struct {
	At time.Time `json:"at"` // when it was deleted
	// Until is when it is erased. Zero: not before an operator says so.
	Until time.Time `json:"until,omitzero"`
}

// Kept is what is known of a deletion that can be taken back.
type Kept struct {
	Keep
	// Index of the log names the deletion: a volume may be taken back and deleted again.
	Index uint64 `json:"index,omitempty"`
	// Left is the node that has left the cluster with the last copy in sync.
	Left string `json:"left,omitempty"`
}

// VolumeUndelete takes a deleted volume back, with its data and identity, under Name. No LUN
// points to it. Value: Volume.
type VolumeUndelete struct {
	Request string `json:"request"`
	UUID    string `json:"uuid"`
	Name    string `json:"name"`
	// Node serves it from now on, if hosts share what it lies on: who did so before may have left.
	Node string `json:"node,omitempty"`
}

// VolumePurge has the copies of a deleted volume erased. Index is Kept.Index. Value: Gone.
type VolumePurge struct {
	UUID  string `json:"uuid"`
	Index uint64 `json:"index"`
}

// FSMKind implements fsm.Command.
func (VolumeUndelete) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeUndelete, 1 }
func (VolumePurge) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Storage, kindVolumePurge, 1 }

// Validate implements fsm.Validator.
func (c *VolumeRemove) Validate() error {
	if k := c.Keep; k != nil && (k.At.IsZero() || !k.At.Before(k.Until)) {
		return fmt.Errorf("remove volume %s: it cannot be deleted at %v and kept until %v", c.UUID, k.At, k.Until)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *VolumeUndelete) Validate() error {
	if err := validName("volume", c.Name); err != nil {
		return err
	}
	return needRequest("undelete volume", c.Request)
}

// ListDeleted is the deleted volumes that can be taken back, the oldest deletion first.
func (s *State) ListDeleted() []Volume {
	out := make([]Volume, 0, len(s.Deleted))
	for _, v := range s.Deleted {
		out = append(out, v.Clone())
	}
	slices.SortFunc(out, func(a, b Volume) int {
		return cmp.Or(cmp.Compare(a.Kept.Index, b.Kept.Index), cmp.Compare(a.Config.UUID, b.Config.UUID))
	})
	return out
}

// MadeBy is the uuid of the volume that a request made or took back, empty if there is none.
func (s *State) MadeBy(request string) string {
	for id, v := range s.Volumes {
		if v.Request == request {
			return id
		}
	}
	return ""
}

// marked notes in a volume that is being removed for how long it is to be kept. One that was
// never ready has nothing to keep, and the word to erase it at once counts also afterwards.
func (v *Volume) marked(c *VolumeRemove) {
	switch {
	case c.Keep == nil || v.State == Creating:
		v.Kept = nil
	case v.State != Removing:
		v.Kept = &Kept{Keep: *c.Keep}
	}
}

// keep puts a volume that was removed aside.
func (m *Machine) keep(index uint64, v *Volume) {
	k := *v.Kept
	k.Index = index

	// A request that made it once may make another one now.
	v.Kept, v.State, v.Changed, v.Request = &k, Deleted, index, ""
	if m.s.Deleted == nil {
		m.s.Deleted = map[string]*Volume{}
	}
	m.s.Deleted[v.Config.UUID] = v
}

// unkeep forgets a deleted volume: its copies are to be erased, or it is a volume again.
func (m *Machine) unkeep(uuid string) {
	if delete(m.s.Deleted, uuid); len(m.s.Deleted) == 0 {
		m.s.Deleted = nil // one form of nothing, also after a snapshot
	}
}

// purge has the copies of a deleted volume erased.
func (m *Machine) purge(index uint64, v *Volume) *Gone {
	g := v.gone(index)
	m.s.Gone[v.Config.UUID] = g
	m.unkeep(v.Config.UUID)
	return g
}

// gone names everybody who has a copy of v, or had one and may not have erased it.
func (v *Volume) gone(index uint64) *Gone {
	return &Gone{Name: v.Name, Epoch: v.Config.Epoch, Index: index,
		Members: append(v.Config.Members(), slices.Sorted(maps.Keys(v.Dropped))...)}
}

func (m *Machine) volumeUndelete(index uint64, c *VolumeUndelete) (any, error) {
	const op = "undelete volume"
	made, err := m.made(op, c.Request, c.Name)
	if err != nil {
		return nil, err
	}
	if made != nil {
		return made.Clone(), nil
	}
	old := m.s.Deleted[c.UUID]
	switch {
	case old == nil:
		return nil, notDeleted(op, c.UUID)
	case old.Kept.Left != "":
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: old.Name,
			Why: "its only copy in sync was on " + old.Kept.Left + ", which has left the cluster"}
	}
	if x := m.s.VolumeByName(c.Name); x != nil {
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: c.Name, Why: "another volume has this name now",
			Next: "run clusteradm volume undelete " + c.UUID + " --as NAME"}
	}

	// The volume must not count against the quota twice, as a deleted volume and as a new one.
	delete(m.s.Deleted, c.UUID)
	err = m.checkQuota(op, c.Name, old.Owner, old.goal(), false)
	if m.s.Deleted[c.UUID] = old; err != nil {
		return nil, err
	}

	v := old.Clone()
	v.Name, v.State, v.Kept, v.Request = c.Name, Ready, nil, c.Request

	// Whoever served it has closed it: its members begin as after a stop of all of them.
	n := v.Config.Clone()
	n.Incarnation = ""
	if c.Node != "" && c.Node != n.Primary && v.Reaches() {
		v.moveTo(index, c.Request, c.Node)
	} else {
		v.changeTo(index, c.Request, n)
	}
	m.s.Volumes[c.UUID] = &v
	m.unkeep(c.UUID)
	return v.Clone(), nil
}

func (m *Machine) volumePurge(index uint64, c *VolumePurge) (any, error) {
	const op = "erase volume"
	if g := m.s.Gone[c.UUID]; g != nil {
		return cloneGone(g), nil
	}
	v := m.s.Deleted[c.UUID]
	switch {
	case v == nil:
		return nil, notDeleted(op, c.UUID)
	case v.Kept.Index != c.Index:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: "it was taken back and deleted again meanwhile"}
	}
	return cloneGone(m.purge(index, v)), nil
}

func notDeleted(op, uuid string) error {
	return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: uuid, Why: "no such deleted volume",
		Next: "run clusteradm volume list --deleted"}
}

// overwritten ends deleted volumes whose bytes lie where a new one is made.
func (m *Machine) overwritten(index uint64, n *NewVolume) {
	for _, v := range m.s.Deleted {
		if n.LV != "" && n.LV == v.LV || v.liesOn(n.Store, n.Config.Primary) {
			m.purge(index, v)
		}
	}
}

// leftBy takes a node that has left the cluster out of the deleted volumes: should it come back,
// its copies are none. What was only there cannot be taken back.
func (m *Machine) leftBy(index uint64, node string) {
	for id, old := range m.s.Deleted {
		if !slices.Contains(old.Config.Members(), node) || old.Kept.Left != "" || old.Reaches() {
			continue
		}
		v := old.Clone()
		if m.s.Deleted[id] = &v; slices.Equal(v.Config.ISR, []string{node}) {
			v.Kept.Left = node
			continue
		}
		n := v.Config.Clone()
		n.ISR = slices.DeleteFunc(n.ISR, func(s string) bool { return s == node })
		n.Others = slices.DeleteFunc(n.Others, func(o replica.Other) bool { return o.Node == node })
		if n.Primary == node {
			n.Primary, n.Incarnation = n.ISR[0], ""
		}
		v.without(index, fmt.Sprintf("left@%d", index), node, n)
	}
}
