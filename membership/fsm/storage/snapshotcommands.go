package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// SnapshotCreate records a snapshot of one or several volumes in the state SnapshotCreating. It
// returns fsm.ErrConflict while another snapshot of one of them is being taken. Repeating it with
// the same Request has no effect. Value: the snapshot's ID, a uint64.
type SnapshotCreate struct {
	Request string            `json:"request"`
	Volumes []string          `json:"volumes"` // UUIDs
	Name    string            `json:"name"`
	Purpose SnapshotPurpose   `json:"purpose"`
	By      string            `json:"by,omitempty"`
	Labels  map[string]string `json:"labels,omitempty"`
	Now     time.Time         `json:"now"`
}

// SnapshotTaken ends the creation of a snapshot on all of its volumes. The coordinating worker
// sends it. The leader sends it with Error if no result arrives in time. It has no effect on a
// snapshot that is no longer being created. Value: nil.
type SnapshotTaken struct {
	UUID  string `json:"uuid"` // of any of the volumes
	ID    uint64 `json:"id"`
	Error string `json:"error,omitempty"`
	// Cuts has the result for each volume, by UUID, unless Error is set.
	Cuts map[string]SnapshotCut `json:"cuts,omitempty"`
}

// SnapshotCut is the result of taking a snapshot of one volume. Snapshot describes the fields.
type SnapshotCut struct {
	Nodes []string      `json:"nodes"`
	Size  int64         `json:"size"`
	Hold  time.Duration `json:"hold"`
}

// SnapshotRemove removes a snapshot of one volume. An unknown ID is not an error. It refuses a held
// snapshot. Value: nil.
type SnapshotRemove struct {
	UUID string `json:"uuid"`
	ID   uint64 `json:"id"`
	// Why, if set, is the reason for an eviction. The replicas delete the data, but the record stays
	// in the state SnapshotLost, so that users learn of it. A pinned snapshot cannot be evicted.
	Why string `json:"why,omitempty"`
}

// SnapshotCopies reports where the snapshots of the replica on Node differ from the record.
// Value: Volume.
type SnapshotCopies struct {
	UUID string `json:"uuid"`
	Node string `json:"node"`
	// Held lists the snapshots that the replica has gained.
	Held []uint64 `json:"held,omitempty"`
	// Gone maps the snapshots that the replica no longer has to the reason.
	Gone map[uint64]string `json:"gone,omitempty"`
	// Found lists snapshots that a discarded cluster state had recorded. From FormatWithRevisions, it
	// also revives lost snapshots (see Snapshot.RevivedBy).
	Found []Snapshot `json:"found,omitempty"`
}

// SnapshotQuotaSet sets Volume.SnapshotQuota. Value: Volume.
type SnapshotQuotaSet struct {
	UUID  string `json:"uuid"`
	Bytes int64  `json:"bytes"`
}

func (SnapshotCreate) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Storage, kindSnapshotCreate, 1 }
func (SnapshotTaken) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Storage, kindSnapshotTaken, 1 }
func (SnapshotRemove) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Storage, kindSnapshotRemove, 1 }
func (SnapshotCopies) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Storage, kindSnapshotCopies, 1 }
func (SnapshotQuotaSet) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindSnapshotQuota, 1 }

// snapshotKind describes the command T, which needs FormatWithSnapshots.
func snapshotKind[T any](number uint16, name string) fsm.Kind {
	return fsm.Kind{Number: number, Name: name, Since: FormatWithSnapshots, MaxVersion: 1, New: func() any { return new(T) }}
}

// Validate implements fsm.Validator.
func (c *SnapshotCreate) Validate() error {
	switch n := len(c.Volumes); {
	case n == 0 || n > MaxSnapshotGroup:
		return fmt.Errorf("a snapshot must cover 1 to %d volumes, not %d", MaxSnapshotGroup, n)
	case len(slices.Compact(slices.Sorted(slices.Values(c.Volumes)))) != n:
		return errors.New("a volume is listed twice")
	case c.Request == "" || c.Purpose == "":
		return errors.New("a snapshot needs a request ID and a purpose")
	}
	err := validName("snapshot", c.Name)
	if bad, ok := errors.AsType[*fsm.Error](err); ok && bad.Next != "" {
		bad.Next = "run " + advice.Run("snapshot create VOLUME %s", fsm.PlainName(c.Name))
	}
	return err
}

// Validate implements fsm.Validator.
func (c *SnapshotQuotaSet) Validate() error {
	if c.Bytes < NoSnapshotQuota {
		return fmt.Errorf("invalid snapshot quota %d: must not be negative", c.Bytes)
	}
	return nil
}

const opCreateSnapshot = "create a snapshot of volume"

// check returns an error if the snapshot cannot be taken of v.
func (c *SnapshotCreate) check(v *Volume) error {
	refuse := func(kind fsm.ErrKind, why, command string) error {
		return &fsm.Error{Kind: kind, Op: opCreateSnapshot, Object: v.Name, Why: why, Next: "run " + command}
	}
	count := 0
	for i := range v.Snapshots {
		if v.Snapshots[i].Listed() {
			count++
		}
	}
	list, show := advice.Run("snapshot list %s", v.Name), advice.Run("volume show %s", v.Name)
	switch {
	case v.State != Ready:
		return refuse(fsm.KindRefused, "the volume is "+string(v.State), show)
	case v.Reaches():
		return refuse(fsm.KindRefused, "a shared logical volume moves between nodes without its snapshots", show)
	case v.Origin != nil && v.Origin.ReadOnly:
		return refuse(fsm.KindRefused, "the volume is a read-only view; use the snapshot that it shows", show)
	case v.Origin != nil:
		return refuse(fsm.KindRefused, "the volume still reads from the snapshot that it was created from", show)
	case v.Withheld() && c.Purpose != ForRollback:
		return refuse(fsm.KindRefused, "the volume's contents are being replaced", "clusteradm task list")
	case v.SnapshotNamed(c.Name) != nil:
		return refuse(fsm.KindExists, "snapshot "+c.Name+" already exists", list)
	case count >= MaxSnapshots && c.Purpose != ForSync:
		return refuse(fsm.KindRefused, fmt.Sprintf("the volume has reached the limit of %d snapshots", MaxSnapshots), list)
	case v.CreatingSnapshot() != nil:
		return refuse(fsm.KindConflict, "another snapshot of the volume is being taken", list)
	}
	return nil
}

func (c *SnapshotCreate) apply(m *Machine, index uint64) (any, error) { return c.record(m, index) }

// record adds the snapshot to all of its volumes or to none, and returns its ID.
func (c *SnapshotCreate) record(m *Machine, index uint64) (uint64, error) {
	s := Snapshot{ID: uint64(max(c.Now.UnixNano(), 1)), Name: c.Name, State: SnapshotCreating, Purpose: c.Purpose, By: c.By,
		Created: c.Now.UTC(), Request: c.Request}
	if len(c.Labels) > 0 {
		s.Labels = maps.Clone(c.Labels)
	}
	if len(c.Volumes) > 1 {
		s.Group = slices.Clone(c.Volumes)
	}
	var volumes []*Volume
	for _, id := range c.Volumes {
		v, err := m.volume(opCreateSnapshot, id)
		if err != nil {
			return 0, err
		}
		if old := v.SnapshotNamed(c.Name); old != nil && old.Request == c.Request && slices.Equal(old.Group, s.Group) {
			return old.ID, nil
		}
		if err := c.check(v); err != nil {
			return 0, err
		}
		s.ID, volumes = max(s.ID, v.LastSnapshot+1), append(volumes, v)
	}
	for _, v := range volumes {
		s.Size = v.Config.Size
		v.Snapshots, v.LastSnapshot, v.Changed = append(v.Snapshots, s), s.ID, index
	}
	return s.ID, nil
}

func (c *SnapshotTaken) apply(m *Machine, index uint64) (any, error) {
	first := m.s.Volumes[c.UUID]
	if first == nil || first.Snapshot(c.ID) == nil {
		return nil, nil
	}
	group := first.Snapshot(c.ID).Group
	if group == nil {
		group = []string{c.UUID}
	}
	why := c.Error
	var volumes []*Volume
	for _, id := range group {
		v := m.s.Volumes[id]
		if v == nil || v.CreatingSnapshot() == nil || v.CreatingSnapshot().ID != c.ID {
			why = cmp.Or(why, "one of the volumes was deleted")
			continue
		}
		if !slices.ContainsFunc(c.Cuts[id].Nodes, v.isMember) {
			why = cmp.Or(why, "no replica of volume "+v.Name+" could store it")
		}
		volumes = append(volumes, m.s.renewVolume(v))
	}
	for _, v := range volumes {
		s, cut := v.Snapshot(c.ID), c.Cuts[v.Config.UUID]
		v.Changed = index
		if why != "" {
			v.failSnapshot(s, why)
			continue
		}
		s.State, s.Size, s.Hold = SnapshotReady, cut.Size, cut.Hold
		for _, node := range cut.Nodes {
			v.addSnapshotCopy(s, node)
		}
	}
	return nil, nil
}

func (v *Volume) isMember(node string) bool { return slices.Contains(v.Config.Members(), node) }

// failSnapshot ends the creation of s. A rollback that waits for s is canceled, unless an earlier
// rollback has left the volume incomplete.
func (v *Volume) failSnapshot(s *Snapshot, why string) {
	s.State, s.Why = SnapshotFailed, why
	if r := v.Rollback; r != nil && r.Undo == s.ID && !r.Replaces {
		v.Rollback = nil
	}
}

func (c *SnapshotRemove) apply(m *Machine, index uint64) (any, error) {
	const op = "remove a snapshot of volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	switch s := v.Snapshot(c.ID); {
	case s == nil:
		return nil, nil
	case s.State == SnapshotCreating:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: "snapshot " + s.Name + " is being taken", Next: "try again"}
	case s.Protected():
		return nil, heldError(op, v, s)
	case v.Rollback != nil && (v.Rollback.To == s.ID || v.Rollback.Undo == s.ID), c.Why != "" && m.s.Pins().Has(v, s.ID):
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why: "a rollback or a clone is using snapshot " + s.Name, Next: "run clusteradm task list"}
	case c.Why == "":
		s.Removed = true
	case s.State == SnapshotReady:
		s.State, s.Why = SnapshotLost, c.Why
	}
	v.Changed = index
	v.pruneSnapshots()
	return nil, nil
}

// pruneSnapshots deletes the records of removed snapshots that no replica has.
func (v *Volume) pruneSnapshots() {
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s Snapshot) bool { return s.Removed && len(s.Nodes) == 0 })
	if len(v.Snapshots) == 0 {
		v.Snapshots = nil
	}
}

func (c *SnapshotCopies) apply(m *Machine, index uint64) (any, error) {
	const op = "record the snapshots of volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if !v.isMember(c.Node) {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: c.Node + " has no replica of the volume"}
	}
	for _, s := range c.Found {
		if old := v.Snapshot(s.ID); old != nil && old.RevivedBy(c.Node) && m.format() >= FormatWithRevisions {
			old.State, old.Why, old.Nodes, old.Held = SnapshotReady, "", []string{c.Node}, old.Held || s.Held
		}
		v.adoptSnapshot(s, c.Node)
	}
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		if why, gone := c.Gone[s.ID]; gone {
			s.dropCopy(c.Node, why)
		} else if s.State == SnapshotReady && slices.Contains(c.Held, s.ID) {
			v.addSnapshotCopy(s, c.Node)
		}
	}
	v.Changed = index
	v.pruneSnapshots()
	return v.Clone(), nil
}

// adoptSnapshot records a snapshot that the replica on node has, unless it is already known.
func (v *Volume) adoptSnapshot(s Snapshot, node string) {
	if v.Snapshot(s.ID) != nil {
		return
	}
	if validName("snapshot", s.Name) != nil {
		s.Name = fmt.Sprintf("found-%x", s.ID)
	} else if v.SnapshotNamed(s.Name) != nil {
		s.Name = fmt.Sprintf("%.100s-%x", s.Name, s.ID)
	}
	s.State, s.Nodes, s.Lost, s.Removed = SnapshotReady, []string{node}, nil, false
	v.Snapshots, v.LastSnapshot = append(v.Snapshots, s), max(v.LastSnapshot, s.ID)
	slices.SortFunc(v.Snapshots, func(a, b Snapshot) int { return cmp.Compare(a.ID, b.ID) })
}

func (v *Volume) addSnapshotCopy(s *Snapshot, node string) {
	if s.On(node) || !v.isMember(node) {
		return
	}
	s.Nodes = append(s.Nodes, node)
	slices.Sort(s.Nodes)
	s.forgetLoss(node)
}

func (s *Snapshot) forgetLoss(node string) {
	if delete(s.Lost, node); len(s.Lost) == 0 {
		s.Lost = nil
	}
}

// dropCopy records that the replica on node no longer has the snapshot.
func (s *Snapshot) dropCopy(node, why string) {
	if !s.On(node) {
		return
	}
	if s.Nodes = slices.DeleteFunc(s.Nodes, func(n string) bool { return n == node }); len(s.Nodes) == 0 {
		s.Nodes = nil
	}
	if s.State != SnapshotReady {
		return
	}
	if s.Lost == nil {
		s.Lost = map[string]string{}
	}
	s.Lost[node] = why
	if s.Nodes == nil {
		s.State, s.Why = SnapshotLost, lastCopyLost+node+", "+why
	}
}

// lastCopyLost begins Snapshot.Why if the snapshot was not evicted, but lost its last recorded copy.
const lastCopyLost = "on "

// RevivedBy reports whether a copy that is found on node makes the lost snapshot ready again. That
// copy was made in a discarded history. The copy of an evicted snapshot, or one that node has given up,
// may be incomplete.
func (s *Snapshot) RevivedBy(node string) bool {
	return s.State == SnapshotLost && !s.Removed && len(s.Nodes) == 0 && s.Lost[node] == "" &&
		strings.HasPrefix(s.Why, lastCopyLost)
}

// dropSnapshotsOfFormerMembers removes the nodes that no longer have a replica from all snapshots.
func (v *Volume) dropSnapshotsOfFormerMembers() {
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		for _, node := range slices.Concat(s.Nodes, slices.Sorted(maps.Keys(s.Lost))) {
			if !v.isMember(node) {
				s.dropCopy(node, "the replica was removed")
				s.forgetLoss(node)
			}
		}
	}
	v.pruneSnapshots()
}

func (c *SnapshotQuotaSet) apply(m *Machine, index uint64) (any, error) {
	v, err := m.volume("set the snapshot quota of volume", c.UUID)
	if err != nil {
		return nil, err
	}
	v.SnapshotQuota = c.Bytes
	m.revise(index, v)
	return v.Clone(), nil
}
