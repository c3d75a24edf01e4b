// Package pr is the state machine for a logical unit's reservations. It implements persistent
// reservations (SPC-4 5.13) with all types and service actions, and RESERVE/RELEASE (SPC-2). It
// also stores the mode page values that hosts select, because reservations guard them.
//
// The package is pure. Apply changes a State in the same way on every node, and its result lists
// the unit attentions to queue and the tasks to abort. The standalone target runs it under a mutex,
// and the cluster runs it as the state machine `pr`. State is plain data that encodes as JSON.
package pr

import (
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// Nexus is an I_T nexus: initiator port and target port.
type Nexus struct {
	ID   scsi.TransportID `json:"id"`
	Port uint16           `json:"port"` // relative target port identifier
}

// Registration is the key of a nexus. With AllPorts, it applies to the initiator port through every
// target port, and Port is the port through which it was registered.
type Registration struct {
	Nexus
	Key      uint64 `json:"key"`
	AllPorts bool   `json:"all_ports,omitempty"`
}

func (r *Registration) is(n Nexus) bool {
	return r.ID == n.ID && (r.AllPorts || r.Port == n.Port)
}

// State holds all reservations of one logical unit. The zero value has no reservations. Its JSON
// form is stored in the Raft log and in snapshots, so the field names of State and Request must not
// change.
type State struct {
	Generation    uint32         `json:"generation"`
	Registrations []Registration `json:"registrations,omitempty"` // in order of registration
	// Type is the type of the persistent reservation, or 0 if none is held.
	Type   scsi.PRType `json:"type,omitempty"`
	Holder *Nexus      `json:"holder,omitempty"` // nil with the all-registrants types
	APTPL  bool        `json:"aptpl,omitempty"`
	Legacy *Nexus      `json:"legacy,omitempty"` // holder of a RESERVE (6) or (10)
	Modes  []ModePage  `json:"modes,omitempty"`  // sorted by page and subpage; never removed
}

// Kind is the type of a request. The values are stored in the Raft log, so new ones must only be
// appended.
type Kind uint8

// Requests.
const (
	KindOut       Kind = iota + 1 // PERSISTENT RESERVE OUT
	KindReserve                   // RESERVE
	KindRelease                   // RELEASE
	KindNexusLoss                 // the session was lost; releases RESERVE
	KindReset                     // logical unit or target reset; releases RESERVE
	KindPurge                     // the initiator was fenced; removes all of its state
	KindModes                     // MODE SELECT
)

// Request is a requested change to a State.
type Request struct {
	Kind  Kind        `json:"kind"`
	Nexus Nexus       `json:"nexus"`
	SA    int         `json:"sa,omitempty"`
	Type  scsi.PRType `json:"type,omitempty"`
	Param *scsi.PROut `json:"param,omitempty"`
	Names []string    `json:"names,omitempty"` // KindPurge
	Modes []ModePage  `json:"modes,omitempty"` // KindModes
}

// Validate returns an error if Apply cannot run the request. It repeats the device server's checks,
// so that a request from the Raft log never causes a panic.
func (q *Request) Validate() error {
	switch q.Kind {
	case KindReserve, KindRelease, KindNexusLoss, KindReset:
		return nil
	case KindPurge:
		if len(q.Names) == 0 {
			return errors.New("purge reservations: no initiator specified")
		}
		return nil
	case KindModes:
		return validModes(q.Modes)
	case KindOut:
	default:
		return fmt.Errorf("unknown reservation request kind %d", q.Kind)
	}
	p := q.Param
	switch {
	case p == nil:
		return errors.New("PERSISTENT RESERVE OUT without a parameter list")
	case q.SA == scsi.SARegisterAndMove && len(p.IDs) != 1:
		return fmt.Errorf("REGISTER AND MOVE with %d transport IDs: must have exactly one", len(p.IDs))
	case (q.SA == scsi.SAReserve || q.SA == scsi.SARelease) && !q.Type.Valid():
		return fmt.Errorf("invalid persistent reservation type %d", q.Type)
	case len(p.IDs) > MaxRegistrations:
		return fmt.Errorf("%d transport IDs exceed the limit of %d", len(p.IDs), MaxRegistrations)
	}
	return nil
}

// Attention is a unit attention that a nexus must see.
type Attention struct {
	Nexus    Nexus
	AllPorts bool
	Code     scsi.ASC
}

// Result is the outcome of a request.
type Result struct {
	Status scsi.Status // GOOD, CHECK CONDITION (with Sense), RESERVATION CONFLICT
	Sense  *scsi.Sense
	Notify []Attention
	Abort  []Victim // PREEMPT AND ABORT: abort and drain before status
}

// Victim is a registration whose tasks must be aborted.
type Victim struct {
	Nexus    Nexus
	AllPorts bool
}

// Is reports whether n is the victim's nexus or was covered by its registration.
func (v Victim) Is(n Nexus) bool { return v.Nexus.ID == n.ID && (v.AllPorts || v.Nexus.Port == n.Port) }

// For reports whether n must receive the unit attention.
func (a Attention) For(n Nexus) bool { return Victim{a.Nexus, a.AllPorts}.Is(n) }

func good() Result     { return Result{} }
func conflict() Result { return Result{Status: scsi.StatusReservationConflict} }
func check(s *scsi.Sense) Result {
	return Result{Status: scsi.StatusCheckCondition, Sense: s}
}

// Clone returns a deep copy.
func (s *State) Clone() *State {
	c := *s
	c.Registrations = slices.Clone(s.Registrations)
	c.Modes = slices.Clone(s.Modes)
	if s.Holder != nil {
		h := *s.Holder
		c.Holder = &h
	}
	if s.Legacy != nil {
		l := *s.Legacy
		c.Legacy = &l
	}
	return &c
}

// Equal reports whether two states are equal.
func (s *State) Equal(o *State) bool {
	same := func(a, b *Nexus) bool { return a == b || a != nil && b != nil && *a == *b }
	return s.Generation == o.Generation && slices.Equal(s.Registrations, o.Registrations) && s.Type == o.Type &&
		same(s.Holder, o.Holder) &&
		s.APTPL == o.APTPL && same(s.Legacy, o.Legacy) && slices.EqualFunc(s.Modes, o.Modes, ModePage.equal)
}

// Empty reports whether there are no reservations and no registrations.
func (s *State) Empty() bool { return len(s.Registrations) == 0 && s.Type == 0 && s.Legacy == nil }

func (s *State) find(n Nexus) *Registration {
	for i := range s.Registrations {
		if s.Registrations[i].is(n) {
			return &s.Registrations[i]
		}
	}
	return nil
}

// Holds reports whether n is a holder of the persistent reservation.
func (s *State) Holds(n Nexus) bool {
	switch {
	case s.Type == 0:
		return false
	case s.Type.AllRegistrants():
		return s.find(n) != nil
	}
	r := s.find(n)
	return r != nil && s.Holder != nil && r.is(*s.Holder)
}

// Conflicts reports whether a command of class c from n conflicts with another nexus's reservation.
func (s *State) Conflicts(n Nexus, c scsi.Conflict) bool {
	if c == scsi.ConflictNever {
		return false
	}
	if s.Legacy != nil && *s.Legacy != n {
		return c != scsi.ConflictRelease
	}
	switch c {
	case scsi.ConflictReserve, scsi.ConflictRelease:
		return len(s.Registrations) > 0
	case scsi.ConflictLegacy, scsi.ConflictPRIn, scsi.ConflictPROut:
		return false
	}
	if s.Type == 0 {
		return false
	}
	if c == scsi.ConflictRead && s.Type.WriteExclusive() {
		return false
	}
	// What is left is ConflictWrite, ConflictRead under exclusive access, and any
	// class that is not known here, which is safest treated as a write.
	if s.Type.Registrants() {
		return s.find(n) == nil
	}
	return !s.Holds(n)
}

// Apply runs a request. A request that is not GOOD changes nothing.
func (s *State) Apply(q Request) Result {
	switch q.Kind {
	case KindOut:
		return s.out(q)
	case KindReserve:
		if len(s.Registrations) > 0 || s.Legacy != nil && *s.Legacy != q.Nexus {
			return conflict()
		}
		n := q.Nexus
		s.Legacy = &n
	case KindRelease:
		if len(s.Registrations) > 0 {
			return conflict()
		}
		if s.Legacy != nil && *s.Legacy == q.Nexus {
			s.Legacy = nil
		}
	case KindNexusLoss:
		if s.Legacy != nil && *s.Legacy == q.Nexus {
			s.Legacy = nil
		}
	case KindReset:
		s.Legacy = nil
	case KindPurge:
		return s.purge(q.Names)
	case KindModes:
		if s.Conflicts(q.Nexus, scsi.ConflictWrite) {
			return conflict()
		}
		s.selectModes(q.Nexus, q.Modes)
	}
	return good()
}

func (s *State) purge(names []string) Result {
	if s.Legacy != nil && slices.Contains(names, s.Legacy.ID.Name) {
		s.Legacy = nil
	}
	var gone []Registration
	for _, r := range s.Registrations {
		if slices.Contains(names, r.ID.Name) {
			gone = append(gone, r)
		}
	}
	if len(gone) == 0 {
		return good()
	}
	var res Result
	for _, r := range gone {
		res.Notify = append(res.Notify, s.unregister(r.Nexus)...)
	}
	s.Generation++
	return res
}

// notify returns a unit attention for every registrant except n.
func (s *State) notify(n Nexus, code scsi.ASC) (out []Attention) {
	for _, r := range s.Registrations {
		if !r.is(n) {
			out = append(out, Attention{r.Nexus, r.AllPorts, code})
		}
	}
	return out
}

// unregister removes n's registration. If that releases the reservation, it returns the unit
// attentions for the other registrants (SPC-4 5.13.11.3).
func (s *State) unregister(n Nexus) (out []Attention) {
	held := s.Holds(n)
	s.Registrations = slices.DeleteFunc(s.Registrations, func(r Registration) bool { return r.is(n) })
	switch {
	case !held:
	case s.Type.AllRegistrants():
		if len(s.Registrations) == 0 {
			s.Type, s.Holder = 0, nil
		}
	default:
		if s.Type.Registrants() {
			out = s.notify(n, scsi.ASCReservationsReleased)
		}
		s.Type, s.Holder = 0, nil
	}
	return out
}

func (s *State) register(n Nexus, key uint64, all bool) {
	if r := s.find(n); r != nil {
		r.Key, r.AllPorts = key, all
		return
	}
	if all { // one registration replaces the per-port ones
		s.Registrations = slices.DeleteFunc(s.Registrations, func(r Registration) bool { return r.ID == n.ID })
	}
	s.Registrations = append(s.Registrations, Registration{n, key, all})
}

// MaxRegistrations bounds the state of one logical unit.
const MaxRegistrations = 1024

func (s *State) out(q Request) Result {
	p, n := q.Param, q.Nexus
	me := s.find(n)
	if s.Legacy != nil && *s.Legacy != n {
		return conflict()
	}
	switch q.SA {
	case scsi.SARegister, scsi.SARegisterAndIgnoreKey:
		return s.outRegister(q, me)
	}
	// Everything else needs a registration and its key.
	if me == nil || me.Key != p.Key {
		return conflict()
	}
	switch q.SA {
	case scsi.SAReserve:
		if s.Type != 0 {
			if s.Type == q.Type && s.Holds(n) {
				return good()
			}
			return conflict()
		}
		s.hold(n, q.Type)
		return good()
	case scsi.SARelease:
		if !s.Holds(n) {
			return good()
		}
		if s.Type != q.Type {
			return check(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidRelease))
		}
		var res Result
		if s.Type.Registrants() {
			res.Notify = s.notify(n, scsi.ASCReservationsReleased)
		}
		s.Type, s.Holder = 0, nil
		return res
	case scsi.SAClear:
		res := Result{Notify: s.notify(n, scsi.ASCReservationsPreempted)}
		s.Registrations, s.Type, s.Holder = nil, 0, nil
		s.Generation++
		return res
	case scsi.SAPreempt, scsi.SAPreemptAndAbort:
		return s.outPreempt(q)
	case scsi.SARegisterAndMove:
		return s.outMove(q)
	}
	return check(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidFieldCDB))
}

func (s *State) hold(n Nexus, t scsi.PRType) {
	s.Type, s.Holder = t, nil
	if !t.AllRegistrants() {
		s.Holder = &n
	}
}

func (s *State) outRegister(q Request, me *Registration) Result {
	p, n := q.Param, q.Nexus
	if q.SA == scsi.SARegister {
		var have uint64
		if me != nil {
			have = me.Key
		}
		if p.Key != have {
			return conflict()
		}
	}
	if p.SpecIPT && me != nil { // SPC-4 5.13.7
		return check(scsi.InvalidParam(20, 3))
	}
	var res Result
	switch {
	case p.NewKey == 0 && me == nil:
		return good()
	case p.NewKey == 0:
		res.Notify = s.unregister(n)
	default:
		if len(s.Registrations)+1+len(p.IDs) > MaxRegistrations {
			return check(scsi.Check(scsi.IllegalRequest, scsi.ASCNoRegistration))
		}
		s.register(n, p.NewKey, p.AllTGPT)
		for _, id := range p.IDs {
			s.register(Nexus{id, n.Port}, p.NewKey, p.AllTGPT)
		}
	}
	s.APTPL = p.APTPL
	s.Generation++
	return res
}

func (s *State) outPreempt(q Request) Result {
	p, n := q.Param, q.Nexus
	all := s.Type.AllRegistrants() && p.NewKey == 0
	if p.NewKey == 0 && !all {
		return check(scsi.InvalidParam(8, -1))
	}
	var victims []Registration
	matched := false
	for _, r := range s.Registrations {
		if all || r.Key == p.NewKey {
			matched = true
			if !r.is(n) {
				victims = append(victims, r)
			}
		}
	}
	if !matched {
		return conflict()
	}
	// Does the preemption take the reservation?
	takes := all
	if s.Type != 0 && !s.Type.AllRegistrants() && s.Holder != nil {
		if h := s.find(*s.Holder); h != nil && h.Key == p.NewKey {
			takes = true
		}
	}
	if takes && !q.Type.Valid() {
		return check(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidFieldCDB))
	}
	var res Result
	for _, v := range victims {
		res.Notify = append(res.Notify, Attention{v.Nexus, v.AllPorts, scsi.ASCRegistrationsPreempted})
		if q.SA == scsi.SAPreemptAndAbort {
			res.Abort = append(res.Abort, Victim{v.Nexus, v.AllPorts})
		}
	}
	old := s.Type
	s.Registrations = slices.DeleteFunc(s.Registrations, func(r Registration) bool {
		return !r.is(n) && slices.ContainsFunc(victims, func(v Registration) bool { return v.Nexus == r.Nexus })
	})
	if takes {
		if old != 0 && old != q.Type { // SPC-4 5.13.11.4.3: notify the others of the type change
			res.Notify = append(res.Notify, s.notify(n, scsi.ASCReservationsReleased)...)
		}
		s.hold(n, q.Type)
	}
	s.Generation++
	return res
}

func (s *State) outMove(q Request) Result {
	p, n := q.Param, q.Nexus
	if s.Type == 0 {
		return check(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidFieldCDB))
	}
	if s.Type.AllRegistrants() || !s.Holds(n) {
		return conflict()
	}
	if p.NewKey == 0 {
		return check(scsi.InvalidParam(8, -1))
	}
	to := Nexus{p.IDs[0], p.Port}
	if to == n || to.ID == n.ID && p.Port == n.Port {
		return check(scsi.InvalidParam(24, -1))
	}
	s.register(to, p.NewKey, false)
	s.Holder = &to
	if p.Unregister {
		s.Registrations = slices.DeleteFunc(s.Registrations, func(r Registration) bool { return r.is(n) && !r.is(to) })
	}
	s.APTPL = p.APTPL
	s.Generation++
	return good()
}

// Keys lists the registered keys, for READ KEYS.
func (s *State) Keys() []uint64 {
	ks := make([]uint64, len(s.Registrations))
	for i, r := range s.Registrations {
		ks[i] = r.Key
	}
	return ks
}

// HolderKey returns the key that READ RESERVATION reports. It is 0 for the all-registrants types
// (SPC-4 6.15.3.2).
func (s *State) HolderKey() uint64 {
	if s.Holder == nil {
		return 0
	}
	if r := s.find(*s.Holder); r != nil {
		return r.Key
	}
	return 0
}

// FullStatus lists the registrations for READ FULL STATUS.
func (s *State) FullStatus() []scsi.PRFullStatus {
	var out []scsi.PRFullStatus
	for _, r := range s.Registrations {
		d := scsi.PRFullStatus{Key: r.Key, AllPorts: r.AllPorts, Port: r.Port, ID: r.ID}
		if s.Holds(r.Nexus) {
			d.Holder, d.Type = true, s.Type
		}
		out = append(out, d)
	}
	return out
}
