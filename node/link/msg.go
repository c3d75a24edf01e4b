package link

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// Kind of a worker.
type Kind string

// The workers of a node.
const (
	Storage Kind = "storage"
	Locks   Kind = "locks"
	// Services runs only where the cluster has services.
	Services Kind = "services"
)

// Protocol is what this program understands of its peer. Both ends say it with hello, and are
// told in the way of before what they do not understand:
//
//	0  the first release
//	1  states are numbered, and targets travel by themselves; so do the changes of what a node
//	   says of its volumes and sessions
//	2  a storage worker knows cluster format 3
const Protocol = 2

// FormatOf returns the highest cluster format that a storage worker with a protocol is sure to know.
func FormatOf(protocol int) uint32 { return uint32(min(protocol, Protocol)) + 1 }

// ControlHello is control's first frame.
type ControlHello struct {
	Protocol    int    `json:"protocol,omitempty"` // set by Connect
	Incarnation uint64 `json:"incarnation"`        // of the control process, taken under flock
	Node        string `json:"node"`
	Cluster     string `json:"cluster"` // uuid
	PID         int    `json:"pid"`
}

// WorkerHello is the worker's first frame.
type WorkerHello struct {
	Protocol    int    `json:"protocol,omitempty"` // set by Listen
	Kind        Kind   `json:"kind"`
	Incarnation string `json:"incarnation"` // random, of this worker process
	PID         int    `json:"pid"`
	Start       uint64 `json:"start"` // field 22 of /proc/PID/stat: pid and start name one process
	Highest     Stamp  `json:"highest"`
	Control     uint64 `json:"control"` // incarnation of the control that it obeys
}

// Refused says why a frame was not obeyed. The connection is closed after it.
type Refused struct {
	Reason string `json:"reason"`
}

// State is the whole picture that a worker needs of the FSM.
type State struct {
	Stamp
	// Number counts the states on a connection, from 1. A worker that misses one ends the
	// connection, and is sent everything on the next. 0: this control does not count.
	Number      uint64          `json:"number,omitempty"`
	Node        string          `json:"node"`
	Index       int             `json:"node_index"` // 1.., the target port group tag
	Incarnation uint64          `json:"node_incarnation"`
	Cluster     string          `json:"cluster"` // name
	UUID        string          `json:"uuid"`
	Format      uint32          `json:"format,omitempty"`       // of the cluster, in force
	Members     json.RawMessage `json:"members,omitempty"`      // state of machine 1
	Storage     json.RawMessage `json:"storage_rest,omitempty"` // state of machine 3 without its volumes and targets
	// Reservations is the state of machine 4. It and the two above travel only when
	// they differ from those of the State before on the same connection: a PERSISTENT
	// RESERVE OUT must not cost the whole LUN map. Handlers get them whole.
	Reservations json.RawMessage `json:"reservations,omitempty"`
	// Volumes are those of machine 3, by uuid. Only those travel that differ, and in
	// Deleted the names of those that are gone: with hundreds of them one changes at a
	// time. Handlers get all, and what did not change is the very slice of the State before.
	Volumes map[string]json.RawMessage `json:"volumes,omitempty"`
	Deleted []string                   `json:"deleted,omitempty"`
	// Targets are those of machine 3, by IQN, and travel like its volumes. From a control with
	// protocol 0 there are none: Storage has them.
	Targets        map[string]json.RawMessage `json:"targets,omitempty"`
	DeletedTargets []string                   `json:"deleted_targets,omitempty"`
	// Lockspaces is the state of machine 5; it travels likewise.
	Lockspaces json.RawMessage `json:"lockspaces,omitempty"`
	// Nouns is what workers are told of others, by name (part.Part.Tell). It travels like Volumes.
	Nouns        map[string]json.RawMessage `json:"nouns,omitempty"`
	DeletedNouns []string                   `json:"deleted_nouns,omitempty"`
	// Services is the state of machine 6, which travels likewise; none while no service was ever placed.
	Services json.RawMessage `json:"services,omitempty"`
	// SealingKey opens the secrets in Storage; empty if this node has none yet.
	SealingKey seal.Key `json:"sealing_key,omitempty"`
}

// Section is a set of parts of a State. Not every worker needs all of them.
type Section uint8

// The parts, in the order of State.sections.
const (
	SectionMembers Section = 1 << iota
	SectionStorage         // with the volumes and targets
	SectionReservations
	SectionLockspaces
	SectionServices
	SectionNouns
)

// Only gives s without the parts that are not in have.
func (s State) Only(have Section) State {
	for i, p := range s.sections() {
		if have&(1<<i) == 0 {
			*p = nil
		}
	}
	if have&SectionStorage == 0 {
		s.Volumes, s.Targets = nil, nil
	}
	if have&SectionNouns == 0 {
		s.Nouns = nil
	}
	return s
}

// sections are the parts that are left out when they did not change.
func (s *State) sections() []*json.RawMessage {
	return []*json.RawMessage{&s.Members, &s.Storage, &s.Reservations, &s.Lockspaces, &s.Services}
}

// without leaves out what old has alike.
func (s State) without(old *State) State {
	have := old.sections()
	for i, p := range s.sections() {
		if bytes.Equal(*p, *have[i]) {
			*p = nil
		}
	}
	s.Volumes, s.Deleted = changes(old.Volumes, s.Volumes)
	s.Targets, s.DeletedTargets = changes(old.Targets, s.Targets)
	s.Nouns, s.DeletedNouns = changes(old.Nouns, s.Nouns)
	return s
}

// with fills in what was left out.
func (s *State) with(old *State) {
	have := old.sections()
	for i, p := range s.sections() {
		if len(*p) == 0 {
			*p = *have[i]
		}
	}
	s.Volumes, s.Deleted = changed(old.Volumes, s.Volumes, s.Deleted), nil
	s.Targets, s.DeletedTargets = changed(old.Targets, s.Targets, s.DeletedTargets), nil
	s.Nouns, s.DeletedNouns = changed(old.Nouns, s.Nouns, s.DeletedNouns), nil
}

// changes are the records of now that are not in old, and the names of those that are gone.
func changes(old, now map[string]json.RawMessage) (other map[string]json.RawMessage, gone []string) {
	other = map[string]json.RawMessage{}
	both := 0
	for id, v := range now {
		was, ok := old[id]
		if ok {
			both++
		}
		if !bytes.Equal(v, was) {
			other[id] = v
		}
	}
	if both == len(old) {
		return other, nil
	}
	for id := range old {
		if now[id] == nil {
			gone = append(gone, id)
		}
	}
	return other, gone
}

// changed is old with what changes has given: the very map, if that is nothing.
func changed(old, other map[string]json.RawMessage, gone []string) map[string]json.RawMessage {
	if old != nil && len(other) == 0 && len(gone) == 0 {
		return old
	}
	all := maps.Clone(old)
	if all == nil {
		all = make(map[string]json.RawMessage, len(other))
	}
	maps.Copy(all, other)
	for _, id := range gone {
		delete(all, id)
	}
	return all
}

// first gives s as protocol 0 has it, with the targets among the rest of machine 3.
func (s State) first() (State, error) {
	s.Number = 0
	if len(s.Storage) == 0 {
		return s, nil
	}
	var err error
	s.Storage, err = with(s.Storage, map[string]any{"targets": s.Targets})
	s.Targets = nil
	return s, err
}

// Kill asks the storage worker to end sessions; initiators may log in again.
type Kill struct {
	TSIH uint16 `json:"tsih"`
}

// Scrub asks the storage worker to verify its copy of a volume, or to stop that.
type Scrub struct {
	UUID string `json:"uuid"`
	Rate int64  `json:"rate"` // bytes a second, 0 = no limit
	Stop bool   `json:"stop,omitempty"`
	// Copies: the in-sync copies are compared with each other (replica.Volume.Verify), not
	// one with its checksums.
	Copies bool `json:"copies,omitempty"`
	// From: the same, and this node's copy is right wherever they differ. Copies is not set
	// with it: a worker that does not know From would overwrite that very copy.
	From string `json:"from,omitempty"`
}

// Compares tells whether copies are compared with each other.
func (s *Scrub) Compares() bool { return s.Copies || s.From != "" }

// Lease says until when this node is a member, on CLOCK_BOOTTIME of this kernel.
// Its stamp is the leader's; its Index is the minimum that the state must have
// reached before a gate opens.
type Lease struct {
	Stamp
	End env.Boot `json:"end"`
}

// Report is what a worker does. It is sent when it changes and once a second.
type Report struct {
	WorkerHello
	Gate      string          `json:"gate"`       // serving, waiting, orphaned, shut
	LeaseEnd  env.Boot        `json:"lease_end"`  // 0: never had one
	Refusals  uint64          `json:"refusals"`   // frames that were older than what was obeyed
	GateOpens uint64          `json:"gate_opens"` // incarnation of the gate
	Detail    json.RawMessage `json:"detail,omitempty"`

	// Volumes and Sessions are the storage worker's, sorted by uuid and by TSIH. They travel as
	// changes, or in Detail to a control with protocol 0.
	Volumes        []VolumeReport  `json:"-"`
	Sessions       []api.Session   `json:"-"`
	VolumeChanges  *VolumeChanges  `json:"volume_changes,omitempty"`
	SessionChanges *SessionChanges `json:"session_changes,omitempty"`
}

// Lists is what the ends of a connection remember of Volumes and Sessions.
type Lists struct {
	volumes  Listed[string, VolumeReport]
	sessions Listed[uint16, api.Session]
}

// NewLists is for the beginning of a connection.
func NewLists() *Lists { return &Lists{ListVolumes(), ListSessions()} }

// Tell gives what is to be sent of both.
func (l *Lists) Tell(vols []VolumeReport, sessions []api.Session) (*VolumeChanges, *SessionChanges) {
	return l.volumes.Tell(vols), l.sessions.Tell(sessions)
}

// Hear gives both as they are now.
func (l *Lists) Hear(v *VolumeChanges, s *SessionChanges) (vols []VolumeReport, sessions []api.Session, err error) {
	if vols, err = l.volumes.Hear(v); err != nil {
		return nil, nil, fmt.Errorf("volumes: %w", err)
	}
	if sessions, err = l.sessions.Hear(s); err != nil {
		return nil, nil, fmt.Errorf("sessions: %w", err)
	}
	return vols, sessions, nil
}

// first gives r as protocol 0 has it, with the volumes and sessions in Detail.
func (r Report) first() (Report, error) {
	if r.Volumes == nil {
		return r, nil
	}
	var err error
	r.Detail, err = with(r.Detail, map[string]any{"volumes": r.Volumes, "sessions": r.Sessions})
	return r, err
}

// with sets keys of a JSON object.
func with(object json.RawMessage, keys map[string]any) (json.RawMessage, error) {
	all := map[string]json.RawMessage{}
	if err := json.Unmarshal(object, &all); err != nil {
		return nil, fmt.Errorf("for an older release: %w", err)
	}
	for k, v := range keys {
		b, err := json.Marshal(v)
		if err != nil {
			return nil, fmt.Errorf("for an older release: %w", err)
		}
		all[k] = b
	}
	return json.Marshal(all)
}

// Request asks control for a change of the FSM. It is repeated until answered, so
// it is idempotent by (worker incarnation, Seq).
type Request struct {
	Worker string          `json:"worker"`
	Seq    uint64          `json:"seq"`
	Kind   string          `json:"kind"` // volume.ready, volume.removed, pr.change …
	Body   json.RawMessage `json:"body"`
}

// Reply answers a request.
type Reply struct {
	Seq   uint64 `json:"seq"`
	Error string `json:"error,omitempty"`
	// Code of the error, as of package api ("conflict"), for callers that branch.
	Code  string `json:"code,omitempty"`
	Index uint64 `json:"index"`
}

// EventsAfter asks (TEvents) for the events behind number After of a worker
// process; with another process's name, for all that are still remembered.
type EventsAfter struct {
	Worker string `json:"worker"`
	After  uint64 `json:"after"`
}

// Events is the answer: the events in order, the last one with number Last.
type Events struct {
	Worker string      `json:"worker"`
	Last   uint64      `json:"last"`
	Events []api.Event `json:"events"`
}
