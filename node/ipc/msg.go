package ipc

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// Kind is the kind of a worker.
type Kind string

// The workers of a node.
const (
	Storage Kind = "storage"
	Locks   Kind = "locks"
	// Services runs only if the cluster has services.
	Services Kind = "services"
)

// Protocol is the protocol version of this binary, which each end announces in its hello. Release 0.4.0
// introduced version 3.
const Protocol = 3

// OldestProtocol is the lowest protocol version that either end accepts from the other.
const OldestProtocol = 3

// ControlHello is the control process's first frame.
type ControlHello struct {
	Protocol    int    `json:"protocol,omitempty"` // set by Connect
	Incarnation uint64 `json:"incarnation"`        // of the control process, assigned under flock
	Node        string `json:"node"`
	Cluster     string `json:"cluster"` // uuid
	PID         int    `json:"pid"`
}

// WorkerHello is the worker's first frame.
type WorkerHello struct {
	Protocol    int    `json:"protocol,omitempty"` // set by Listen
	Kind        Kind   `json:"kind"`
	Incarnation string `json:"incarnation"` // random ID of this worker process
	PID         int    `json:"pid"`
	Start       uint64 `json:"start"` // field 22 of /proc/PID/stat; identifies the process together with PID
	Highest     Stamp  `json:"highest"`
	Control     uint64 `json:"control"` // incarnation of the control process that it follows
}

// Refused explains why a frame was rejected. The connection is closed after it.
type Refused struct {
	Reason string `json:"reason"`
}

// State is a complete snapshot of the parts of the FSM that a worker needs.
type State struct {
	Stamp
	// Number counts the states on a connection, starting at 1. A worker that detects a gap closes
	// the connection, and receives the full state on the next one.
	Number      uint64          `json:"number,omitempty"`
	Node        string          `json:"node"`
	Index       int             `json:"node_index"` // from 1; also the target port group tag
	Incarnation uint64          `json:"node_incarnation"`
	Cluster     string          `json:"cluster"` // name
	UUID        string          `json:"uuid"`
	Format      uint32          `json:"format,omitempty"`       // the cluster format in effect
	Members     json.RawMessage `json:"members,omitempty"`      // state of sub-machine 1
	Storage     json.RawMessage `json:"storage_rest,omitempty"` // state of sub-machine 3, without volumes and targets
	// Reservations is the state of sub-machine 4. Like Members and Storage, it is sent only if it
	// differs from the previous State on the same connection, so that a PERSISTENT RESERVE OUT does
	// not resend the whole LUN map. Handlers always receive all three.
	Reservations json.RawMessage `json:"reservations,omitempty"`
	// Volumes holds the volumes of sub-machine 3, by UUID. Only changed volumes are sent, and
	// Deleted lists the removed ones, because typically only one of hundreds changes at a time.
	// Handlers receive all volumes, and an unchanged volume is the same slice as in the previous
	// State.
	Volumes map[string]json.RawMessage `json:"volumes,omitempty"`
	Deleted []string                   `json:"deleted,omitempty"`
	// Targets holds the targets of sub-machine 3, by IQN, and is sent like Volumes.
	Targets        map[string]json.RawMessage `json:"targets,omitempty"`
	DeletedTargets []string                   `json:"deleted_targets,omitempty"`
	// Lockspaces is the state of sub-machine 5. It is sent only when it changes.
	Lockspaces json.RawMessage `json:"lockspaces,omitempty"`
	// Nouns holds the state that other features publish to workers, by feature name
	// (feature.Part.Tell). It is sent like Volumes.
	Nouns        map[string]json.RawMessage `json:"nouns,omitempty"`
	DeletedNouns []string                   `json:"deleted_nouns,omitempty"`
	// Services is the state of sub-machine 6. It is sent only when it changes, and is empty if no
	// service has ever been placed.
	Services json.RawMessage `json:"services,omitempty"`
	// ShareGenerations has nasconf.Config.Generation of each NAS service.
	ShareGenerations map[string]string `json:"share_generations,omitempty"`
	// LastServers has the last file server of each address.
	LastServers map[string]nashost.LastServer `json:"last_servers,omitempty"`
	// SealingKey decrypts the secrets in Storage. It is empty if this node has no key yet.
	SealingKey seal.Key `json:"sealing_key,omitempty"`
}

// Section is a set of parts of a State. Not every worker needs all of them.
type Section uint8

// The sections, in the order of State.sections.
const (
	SectionMembers Section = 1 << iota
	SectionStorage         // includes the volumes and targets
	SectionReservations
	SectionLockspaces
	SectionServices
	SectionNouns
)

// Only returns s with only the sections in have.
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

// sections returns the fields that are omitted when they have not changed.
func (s *State) sections() []*json.RawMessage {
	return []*json.RawMessage{&s.Members, &s.Storage, &s.Reservations, &s.Lockspaces, &s.Services}
}

// without returns s with everything omitted that is unchanged from old.
func (s State) without(old *State) State {
	have := old.sections()
	for i, p := range s.sections() {
		if bytes.Equal(*p, *have[i]) {
			*p = nil
		}
	}
	s.Volumes, s.Deleted = diffRecords(old.Volumes, s.Volumes)
	s.Targets, s.DeletedTargets = diffRecords(old.Targets, s.Targets)
	s.Nouns, s.DeletedNouns = diffRecords(old.Nouns, s.Nouns)
	return s
}

// with fills in the omitted parts from old.
func (s *State) with(old *State) {
	have := old.sections()
	for i, p := range s.sections() {
		if len(*p) == 0 {
			*p = *have[i]
		}
	}
	s.Volumes, s.Deleted = applyRecords(old.Volumes, s.Volumes, s.Deleted), nil
	s.Targets, s.DeletedTargets = applyRecords(old.Targets, s.Targets, s.DeletedTargets), nil
	s.Nouns, s.DeletedNouns = applyRecords(old.Nouns, s.Nouns, s.DeletedNouns), nil
}

// diffRecords returns the records of now that are new or differ from old, and the keys of the removed
// records.
func diffRecords(old, now map[string]json.RawMessage) (other map[string]json.RawMessage, gone []string) {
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

// applyRecords applies the results of changes to old. If there are no changes, it returns old itself.
func applyRecords(old, other map[string]json.RawMessage, gone []string) map[string]json.RawMessage {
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

// Kill requests that the storage worker close sessions. The initiators may log in again.
type Kill struct {
	TSIH uint16 `json:"tsih"`
}

// Scrub requests that the storage worker start or stop verifying its replica of a volume.
type Scrub struct {
	UUID string `json:"uuid"`
	Rate int64  `json:"rate"` // bytes per second; 0 means unlimited
	Stop bool   `json:"stop,omitempty"`
	// Copies compares the in-sync replicas with each other (replica.Volume.Verify), instead of
	// comparing one replica with its checksums.
	Copies bool `json:"copies,omitempty"`
	// From also compares the replicas, and names the node whose replica is authoritative wherever
	// they differ. Copies is not set together with From.
	From string `json:"from,omitempty"`
	// Accept starts no verification, but clears the replica's list of unverified blocks.
	Accept string `json:"accept,omitempty"`
	// Resume is the progress of an interrupted pass, which continues. For a scrub, Differ counts the damaged
	// blocks. It is sent since cluster format 5.
	Resume *replica.Verify `json:"resume,omitempty"`
}

// The values of Scrub.Accept.
const (
	AcceptCurrent = "current" // the blocks stay as they are
	AcceptKept    = "kept"    // the primary first restores the versions that it has kept
)

// Compares reports whether the replicas are compared with each other.
func (s *Scrub) Compares() bool { return s.Copies || s.From != "" }

// Lease is a node lease: the time until which this node is a member, on this kernel's
// CLOCK_BOOTTIME. The stamp comes from the leader, and the state must reach at least its Index
// before a gate opens.
type Lease struct {
	Stamp
	End env.Boot `json:"end"`
}

// Report is the status of a worker. It is sent whenever it changes, and once per second.
type Report struct {
	WorkerHello
	Gate      string          `json:"gate"`       // serving, waiting, orphaned, shut
	LeaseEnd  env.Boot        `json:"lease_end"`  // 0 if the worker has never had a lease
	Refusals  uint64          `json:"refusals"`   // number of frames rejected as outdated
	GateOpens uint64          `json:"gate_opens"` // incarnation of the gate
	Detail    json.RawMessage `json:"detail,omitempty"`

	// Volumes and Sessions are set by the storage worker, and are sorted by UUID and by TSIH. They
	// are sent as deltas, and only to a control process.
	Volumes        []VolumeReport  `json:"-"`
	Sessions       []api.Session   `json:"-"`
	VolumeChanges  *VolumeChanges  `json:"volume_changes,omitempty"`
	SessionChanges *SessionChanges `json:"session_changes,omitempty"`
}

// Lists is the delta-encoding state that each end of a connection keeps for Volumes and Sessions.
type Lists struct {
	volumes  DeltaList[string, VolumeReport]
	sessions DeltaList[uint16, api.Session]
}

// NewLists returns the initial state for a new connection.
func NewLists() *Lists { return &Lists{ListVolumes(), ListSessions()} }

// Encode returns the changes to send for both lists.
func (l *Lists) Encode(vols []VolumeReport, sessions []api.Session) (*VolumeChanges, *SessionChanges) {
	return l.volumes.Encode(vols), l.sessions.Encode(sessions)
}

// Decode applies received changes and returns both full lists.
func (l *Lists) Decode(v *VolumeChanges, s *SessionChanges) (vols []VolumeReport, sessions []api.Session, err error) {
	if vols, err = l.volumes.Decode(v); err != nil {
		return nil, nil, fmt.Errorf("volumes: %w", err)
	}
	if sessions, err = l.sessions.Decode(s); err != nil {
		return nil, nil, fmt.Errorf("sessions: %w", err)
	}
	return vols, sessions, nil
}

// Request is a worker's request for a change to the FSM. It is resent until it is answered, so it
// is idempotent by (worker incarnation, Seq).
type Request struct {
	Worker string          `json:"worker"`
	Seq    uint64          `json:"seq"`
	Kind   string          `json:"kind"` // volume.ready, volume.removed, pr.change …
	Body   json.RawMessage `json:"body"`
}

// Reply is the response to a Request.
type Reply struct {
	Seq   uint64 `json:"seq"`
	Error string `json:"error,omitempty"`
	// Code is the error code as defined in package api ("conflict"), for callers that branch on it.
	Code  string `json:"code,omitempty"`
	Index uint64 `json:"index"`
}

// EventsAfter is the body of a TEvents query. It requests the events after number After from the
// worker process Worker. If Worker names a different process, all retained events are returned.
type EventsAfter struct {
	Worker string `json:"worker"`
	After  uint64 `json:"after"`
}

// Events is the reply to EventsAfter. The events are in order, and the last one has the number
// Last.
type Events struct {
	Worker string      `json:"worker"`
	Last   uint64      `json:"last"`
	Events []api.Event `json:"events"`
}
