// Package pr is sub-machine 4 of the cluster state. For every volume it stores the persistent
// reservations (SPC-4 5.13), the RESERVE / RELEASE reservation (SPC-2), and the mode page values
// that hosts have selected.
//
// Package target/pr decides what a request does to one logical unit. This package adds what
// replication needs. A request takes effect exactly once, only from the volume's primary and only
// in the volume's epoch. The notifications for other nexuses are part of the state, so a worker
// that skipped log entries can still derive them (SAFETY §2 and §4).
//
// The package is pure. The storage workers enforce the reservations from a copy (node/worker/storage).
package pr

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// Volume holds the reservations of one volume.
type Volume struct {
	pr.State
	// Seq numbers the changes of State from 1, without gaps. A worker that has processed the
	// changes up to some Seq finds the later ones in Notices.
	Seq     uint64 `json:"seq"`
	Changed uint64 `json:"changed"` // log index of the last change of State
	// LegacySeq is the Seq at which the holder of Legacy last requested the reservation. A nexus
	// loss must specify it, so that it cannot release the reservation of a newer session.
	LegacySeq uint64 `json:"legacy_seq,omitempty"`
	// LegacyWorker is the storage worker whose session requested the reservation in Legacy. It is set
	// only for the port of a floating address, where the same nexus can have a stale session on
	// another node. Since section version 3.
	LegacyWorker string `json:"legacy_worker,omitempty"`
	// Notices holds the latest notice of each kind for each nexus, ordered by At.
	Notices []Notice `json:"notices,omitempty"`
	// Horizon is the Seq up to which notices may have been dropped. A worker that has processed
	// only a lower Seq cannot know which nexuses to notify, so it resets every session of the
	// volume.
	Horizon uint64 `json:"horizon,omitempty"`
	// Last is the most recently decided request, whether or not its status was GOOD.
	Last Done `json:"last"`
}

// Notice is a side effect of the change with sequence number At. It is either a unit attention for
// a nexus or the abort of that nexus's tasks.
type Notice struct {
	Nexus    pr.Nexus `json:"nexus"`
	AllPorts bool     `json:"all_ports,omitempty"`
	Code     scsi.ASC `json:"code,omitempty"`
	Abort    bool     `json:"abort,omitempty"` // abort and drain its tasks; Code is 0
	At       uint64   `json:"at"`              // Seq
}

func (n *Notice) same(o *Notice) bool {
	return n.Nexus == o.Nexus && n.AllPorts == o.AllPorts && n.Code == o.Code && n.Abort == o.Abort
}

// Done is a decided request, identified by (Worker, Seq).
type Done struct {
	Worker  string  `json:"worker"` // incarnation of the worker process
	Seq     uint64  `json:"seq"`    // the worker's sequence number for the request
	Index   uint64  `json:"index"`  // log index at which it was decided
	At      uint64  `json:"at"`     // Volume.Seq after the request
	Changed bool    `json:"changed,omitempty"`
	Outcome Outcome `json:"outcome"`
}

// Outcome is the completion status of the SCSI command.
type Outcome struct {
	Status scsi.Status `json:"status"` // GOOD, CHECK CONDITION (with Sense), RESERVATION CONFLICT
	Sense  *Sense      `json:"sense,omitempty"`
}

// Sense is the subset of scsi.Sense that reservations use. It is a separate type because its JSON
// form must not change.
type Sense struct {
	Key     scsi.Key `json:"key"`
	Code    scsi.ASC `json:"code"`
	Pointer *Pointer `json:"pointer,omitempty"`
}

// Pointer is the stored form of scsi.FieldPointer.
type Pointer struct {
	InCDB bool   `json:"in_cdb,omitempty"`
	Byte  uint16 `json:"byte"`
	Bit   int8   `json:"bit"`
}

// OutcomeOf returns the Outcome for a result.
func OutcomeOf(r *pr.Result) Outcome {
	o := Outcome{Status: r.Status}
	if r.Sense != nil {
		o.Sense = &Sense{Key: r.Sense.Key, Code: r.Sense.Code}
		if p := r.Sense.Pointer; p != nil {
			o.Sense.Pointer = &Pointer{p.InCDB, p.Byte, p.Bit}
		}
	}
	return o
}

// Result converts the outcome to a pr.Result. The result contains no notifications for other
// nexuses, which are in Volume.Notices.
func (o Outcome) Result() pr.Result {
	r := pr.Result{Status: o.Status}
	if o.Sense != nil {
		r.Sense = scsi.Check(o.Sense.Key, o.Sense.Code)
		if p := o.Sense.Pointer; p != nil {
			r.Sense.Pointer = &scsi.FieldPointer{InCDB: p.InCDB, Byte: p.Byte, Bit: p.Bit}
		}
	}
	return r
}

// Since returns the unit attentions and aborts caused by the changes after seq. lost reports that
// they are no longer known (see Horizon).
func (v *Volume) Since(seq uint64) (r pr.Result, lost bool) {
	if seq < v.Horizon {
		return r, true
	}
	for i := range v.Notices {
		switch n := &v.Notices[i]; {
		case n.At <= seq:
		case n.Abort:
			r.Abort = append(r.Abort, pr.Victim{Nexus: n.Nexus, AllPorts: n.AllPorts})
		default:
			r.Notify = append(r.Notify, pr.Attention{Nexus: n.Nexus, AllPorts: n.AllPorts, Code: n.Code})
		}
	}
	return r, false
}

// maxNotices limits Volume.Notices to two notices per possible registrant.
const maxNotices = 2 * pr.MaxRegistrations

// Clone returns a deep copy.
func (v *Volume) Clone() *Volume {
	c := *v
	c.State = *v.State.Clone()
	c.Notices = slices.Clone(v.Notices)
	c.Last = v.Last.clone()
	return &c
}

func (d Done) clone() Done {
	if d.Outcome.Sense != nil {
		s := *d.Outcome.Sense
		if s.Pointer != nil {
			p := *s.Pointer
			s.Pointer = &p
		}
		d.Outcome.Sense = &s
	}
	return d
}

// State is the complete state of sub-machine 4.
type State struct {
	Volumes map[string]*Volume `json:"volumes"` // by UUID; no entry for a volume that was never reserved
}

func newState() *State { return &State{Volumes: map[string]*Volume{}} }

// Clone returns a deep copy.
func (s *State) Clone() *State {
	c := &State{Volumes: make(map[string]*Volume, len(s.Volumes))}
	for k, v := range s.Volumes {
		c.Volumes[k] = v.Clone()
	}
	return c
}

// IDs returns the sorted UUIDs of the volumes that have a record.
func (s *State) IDs() []string { return slices.Sorted(maps.Keys(s.Volumes)) }
