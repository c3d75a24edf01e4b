package pr

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// Command kind numbers of sub-machine 4. Only append to this list.
const (
	kindChange uint16 = iota + 1
	kindBarrier
)

// FormatWithModes is the first cluster format in which the cluster state stores the mode page
// values that hosts select.
const FormatWithModes = 2

// Change applies a request to a volume's reservations or mode pages. The request is PERSISTENT
// RESERVE OUT, RESERVE, RELEASE, MODE SELECT, the loss of a nexus, a reset, or the purge of a
// fenced initiator. A SCSI-level failure does not fail the command. It is returned as the Outcome
// in the command's value.
//
// The command is accepted only from the volume's primary and in the volume's epoch. Otherwise it
// fails with fsm.ErrConflict and changes nothing. Repeating it with the same (Worker, Seq) returns
// the same value, even in a later epoch. A Seq below the worker's last decided one fails with
// fsm.ErrConflict, because that request was abandoned. Value: Done.
type Change struct {
	Node    string     `json:"node"`
	Worker  string     `json:"worker"`
	Seq     uint64     `json:"seq"`
	Volume  string     `json:"volume"` // UUID
	Epoch   uint64     `json:"epoch"`
	Request pr.Request `json:"request"`
	// LegacySeq is, for a nexus loss, the Volume.LegacySeq of the reservation to release. If the
	// volume has another LegacySeq, the command is a no-op.
	LegacySeq uint64 `json:"legacy_seq,omitempty"`
}

// Barrier changes no reservation, but cancels all earlier requests of the worker for this volume
// that have not been decided yet. Value: Done.
type Barrier struct {
	Node   string `json:"node"`
	Worker string `json:"worker"`
	Seq    uint64 `json:"seq"`
	Volume string `json:"volume"`
	Epoch  uint64 `json:"epoch"`
}

// FSMKind implements fsm.Command.
func (c Change) FSMKind() (fsm.ID, uint16, uint32) {
	if len(c.Request.Modes) > 0 {
		return fsm.PR, kindChange, 2
	}
	return fsm.PR, kindChange, 1
}

// FSMKind implements fsm.Command.
func (Barrier) FSMKind() (fsm.ID, uint16, uint32) { return fsm.PR, kindBarrier, 1 }

// Validate implements fsm.Validator.
func (c *Change) Validate() error {
	if err := (&Barrier{c.Node, c.Worker, c.Seq, c.Volume, c.Epoch}).Validate(); err != nil {
		return err
	}
	return c.Request.Validate()
}

// Validate implements fsm.Validator.
func (c *Barrier) Validate() error {
	if c.Node == "" || c.Worker == "" || c.Volume == "" || c.Seq == 0 || c.Epoch == 0 {
		return errors.New("change reservations: node, worker, sequence number, volume and epoch are required")
	}
	return nil
}

// Volumes is the part of sub-machine 3 that this machine calls within the same Apply.
type Volumes interface {
	// Serving returns the node that may change a volume's reservations, and the epoch that it must
	// use.
	Serving(uuid string) (primary string, epoch uint64, ok bool)
}

// Machine is sub-machine 4. It has no lock of its own, because fsm.FSM holds one.
type Machine struct {
	s       *State
	volumes Volumes
}

// New returns a machine with empty state. Call Bind before the first Apply.
func New() *Machine { return &Machine{s: newState()} }

// Bind links m to sub-machine 3. It is separate from New because the two refer to each other.
func (m *Machine) Bind(v Volumes) { m.volumes = v }

// State returns a deep copy of the state. Call it inside fsm.FSM.View.
func (m *Machine) State() *State { return m.s.Clone() }

// Volume returns a copy of one volume's record. Call it inside fsm.FSM.View.
func (m *Machine) Volume(uuid string) (Volume, bool) {
	v := m.s.Volumes[uuid]
	if v == nil {
		return Volume{}, false
	}
	return *v.Clone(), true
}

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.PR }

// Version implements fsm.Machine. Version 2 added mode pages, and version 3 Volume.LegacyWorker.
func (*Machine) Version() uint32 { return 3 }

// SectionVersion implements fsm.Sectioned.
func (*Machine) SectionVersion(format uint32) uint32 {
	if format < 4 {
		return min(format, 2)
	}
	return 3
}

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindChange, Name: "pr-change", Since: 1, MaxVersion: 2, Later: []uint32{FormatWithModes},
			New: func() any { return new(Change) }},
		{Number: kindBarrier, Name: "pr-barrier", Since: 1, MaxVersion: 1, New: func() any { return new(Barrier) }},
	}
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	return fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		if s.Volumes == nil {
			return errors.New("the volumes field is missing")
		}
		for id, v := range s.Volumes {
			if v == nil {
				return fmt.Errorf("reservations of volume %s are null", id)
			}
		}
		return nil
	})
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	switch c := cmd.(type) {
	case *Change:
		return m.decide(index, &Barrier{c.Node, c.Worker, c.Seq, c.Volume, c.Epoch}, c)
	case *Barrier:
		return m.decide(index, c, nil)
	}
	return nil, fmt.Errorf("pr: command %T has no handler", cmd)
}

func (m *Machine) decide(index uint64, b *Barrier, c *Change) (any, error) {
	const op = "change reservations of volume"
	conflict := func(why string) error {
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: b.Volume, Why: why}
	}
	v := m.s.Volumes[b.Volume]
	if v != nil && v.Last.Worker == b.Worker && b.Seq <= v.Last.Seq {
		if b.Seq == v.Last.Seq {
			return v.Last.clone(), nil
		}
		return nil, conflict(fmt.Sprintf("request %d of worker %s arrived out of order, after request %d",
			b.Seq, b.Worker, v.Last.Seq))
	}
	primary, epoch, ok := m.volumes.Serving(b.Volume)
	switch {
	case !ok:
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: b.Volume, Why: "no such volume",
			Next: "run clusteradm volume list"}
	case primary != b.Node:
		return nil, conflict("the volume's primary is " + primary + ", not " + b.Node)
	case epoch != b.Epoch:
		return nil, conflict(fmt.Sprintf("the volume's epoch is %d, not %d", epoch, b.Epoch))
	}
	if v == nil {
		v = &Volume{}
		m.s.Volumes[b.Volume] = v
	}
	var res pr.Result
	changed := false
	switch {
	case c == nil:
	case c.Request.Kind == pr.KindNexusLoss && c.LegacySeq != v.LegacySeq: // that reservation no longer exists
	default:
		res, changed = v.run(index, &c.Request)
		if changed && v.LegacySeq == v.Seq && v.Legacy.Port >= fsm.FirstAddressPort {
			v.LegacyWorker = c.Worker
		}
	}
	v.Last = Done{Worker: b.Worker, Seq: b.Seq, Index: index, At: v.Seq, Changed: changed, Outcome: OutcomeOf(&res)}
	return v.Last.clone(), nil
}

// run applies a request and records the resulting notices. It reports whether the record changed.
func (v *Volume) run(index uint64, q *pr.Request) (pr.Result, bool) {
	before := v.State.Clone()
	res := v.State.Apply(*q)
	if len(v.Registrations) == 0 {
		v.Registrations = nil // always nil when empty, as after a snapshot restore
	}
	if v.Legacy == nil {
		v.LegacySeq, v.LegacyWorker = 0, ""
	}
	reserved := q.Kind == pr.KindReserve && res.Status == scsi.StatusGood
	if v.State.Equal(before) && !reserved && len(res.Notify)+len(res.Abort) == 0 {
		return res, false
	}
	v.Seq++
	v.Changed = index
	if reserved {
		v.LegacySeq = v.Seq
	}
	for _, a := range res.Notify {
		v.note(Notice{Nexus: a.Nexus, AllPorts: a.AllPorts, Code: a.Code, At: v.Seq})
	}
	for _, a := range res.Abort {
		v.note(Notice{Nexus: a.Nexus, AllPorts: a.AllPorts, Abort: true, At: v.Seq})
	}
	return res, true
}

func (v *Volume) note(n Notice) {
	v.Notices = slices.DeleteFunc(v.Notices, func(o Notice) bool { return o.same(&n) })
	v.Notices = append(v.Notices, n)
	if over := len(v.Notices) - maxNotices; over > 0 {
		v.Horizon = max(v.Horizon, v.Notices[over-1].At)
		v.Notices = slices.Delete(v.Notices, 0, over)
	}
}

// NodeChanged implements fsm.NodeWatcher.
func (m *Machine) NodeChanged(index uint64, e fsm.NodeEvent) {
	if e.What == fsm.NodeFenced && len(e.Initiators) > 0 {
		m.Purge(index, e.Initiators)
	}
}

// Purge removes the registrations and reservations of a fenced node's initiators from all volumes.
func (m *Machine) Purge(index uint64, names []string) {
	for _, id := range m.s.IDs() {
		m.s.Volumes[id].run(index, &pr.Request{Kind: pr.KindPurge, Names: names})
	}
}

// Reserved reports whether a volume has a registration or a reservation.
func (m *Machine) Reserved(uuid string) bool {
	v := m.s.Volumes[uuid]
	return v != nil && (len(v.Registrations) > 0 || v.Legacy != nil)
}

// VolumeReplaced moves the record of the volume old to the volume that has taken its identity.
// storage.Machine calls it. The record is dropped if that volume does not exist.
func (m *Machine) VolumeReplaced(_ uint64, old, replacement string) {
	if _, _, exists := m.volumes.Serving(replacement); exists && m.s.Volumes[old] != nil {
		m.s.Volumes[replacement] = m.s.Volumes[old]
	}
	delete(m.s.Volumes, old)
}

// VolumeGone deletes a volume's record. storage.Machine calls it while removing or purging the volume.
func (m *Machine) VolumeGone(uuid string) { delete(m.s.Volumes, uuid) }
