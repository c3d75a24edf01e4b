// Package lockprog generates programs of random lock operations, for comparing lock managers step
// by step. A program consists of the operations of several processes on two nodes. All events of a
// step are delivered before the next step starts. The same seed produces the same program. dlm/core
// executes the program while it is being generated, so that each step makes sense in the current
// state.
package lockprog

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/dlm/core"
)

// Processes is how many processes a program has at a time. Process p runs on node Node(p).
const Processes = 4

// ValueLen is the length of a lock value block, as the kernel provides it to applications.
const ValueLen = 32

// Node returns the node on which a process runs: 1 or 2.
func Node(process int) int { return process%2 + 1 }

// Op is what a step does.
type Op uint8

// The operations.
const (
	Lock    Op = iota // requests a new lock
	Adopt             // adopts an orphan lock of the same node
	Convert           // requests another mode
	Unlock
	Cancel // cancels the lock's pending request
	Exit   // the process exits and a new one replaces it
	Purge  // releases the node's orphan locks
)

// Step is an operation of a process.
type Step struct {
	Op      Op
	Process int
	Lock    int    // lock number; Lock and Adopt assign new ones
	Name    string // of the resource; for new locks
	Mode    core.Mode
	Flags   core.Flags
	Value   []byte // the process's copy of the lock value block
}

// String returns a human-readable description of the step.
func (s Step) String() string {
	names := [...]string{"lock", "adopt", "convert", "unlock", "cancel", "exit", "purge"}
	what := fmt.Sprintf("process %d of node %d: %s", s.Process, Node(s.Process), names[s.Op])
	switch s.Op {
	case Lock, Adopt:
		what += fmt.Sprintf(" %d on %s: %v", s.Lock, s.Name, s.Mode)
	case Convert:
		what += fmt.Sprintf(" %d to %v", s.Lock, s.Mode)
	case Unlock, Cancel:
		what += fmt.Sprintf(" %d", s.Lock)
	}
	if s.Flags != 0 {
		what += " " + flagNames(s.Flags)
	}
	if s.Flags&core.ValBlk != 0 {
		what += fmt.Sprintf(" %q", text(s.Value))
	}
	return what
}

func flagNames(f core.Flags) string {
	names := []string{"noqueue", "cancel", "convert", "valblk", "quecvt", "ivvalblk", "convdeadlk", "persistent",
		"nodlckwt", "nodlckblk", "expedite", "noqueuebast", "headque", "noorder", "orphan", "altpr", "altcw",
		"forceunlock"}
	var out []string
	for i, n := range names {
		if f&(1<<i) != 0 {
			out = append(out, n)
		}
	}
	return strings.Join(out, "+")
}

func text(value []byte) string { return strings.TrimRight(string(value), "\x00") }

// Event is a notification to the process that owns a lock.
type Event struct {
	Lock   int
	Status core.Status // result of the operation; 0 means the lock blocks a request for Wanted
	Wanted core.Mode
	Marks  core.Marks
	Value  []byte // value block that came with the event, or nil
}

// String returns a human-readable description of the event.
func (e Event) String() string {
	if e.Status == 0 {
		return fmt.Sprintf("%d is in the way of %v", e.Lock, e.Wanted)
	}
	s := fmt.Sprintf("%d: %v", e.Lock, e.Status)
	for i, name := range []string{", demoted", ", value not valid", ", other mode"} {
		if e.Marks&(1<<i) != 0 {
			s += name
		}
	}
	if e.Value != nil {
		s += fmt.Sprintf(" %q", text(e.Value))
	}
	return s
}

// Manager is a lock manager that runs a program. Do executes a step and returns all events until
// the manager is idle again. The events of one lock are in order, and those of different locks may
// be in any order. For a refused step, Do returns one of the errors of dlm/core. Any other error
// ends the comparison.
type Manager interface {
	Do(Step) ([]Event, error)
}

// Refused reports whether err means that a step was refused.
func Refused(err error) bool {
	for _, e := range []error{core.ErrInvalid, core.ErrBusy, core.ErrNotFound, core.ErrOtherMode} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// Outcome is the result of a step, in a form that is common to all lock managers.
type Outcome struct {
	Refused error // nil if the step was accepted
	Events  []Event
}

// String returns a human-readable description of the outcome.
func (o Outcome) String() string {
	if o.Refused != nil {
		return "refused: " + o.Refused.Error()
	}
	var all []string
	for _, e := range o.Events {
		all = append(all, e.String())
	}
	if len(all) == 0 {
		return "nothing"
	}
	return strings.Join(all, "; ")
}

// Equal reports whether two outcomes are the same.
func (o Outcome) Equal(p Outcome) bool { return o.String() == p.String() }

// Clone returns a copy whose events can be modified.
func (o Outcome) Clone() Outcome { return Outcome{o.Refused, slices.Clone(o.Events)} }

// claim is the state of a lock as its process sees it.
type claim struct {
	process int
	name    string
	held    core.Mode
	wants   core.Mode // None if no request is pending
	flags   core.Flags
	value   []byte // nil if the lock uses no value block
	gone    bool
	left    bool // orphaned by the exit of its process
}

// Player runs a program on a lock manager and tracks the events that the processes receive.
type Player struct {
	m       Manager
	claims  []*claim
	masters map[string]int
}

// NewPlayer returns a Player for m.
func NewPlayer(m Manager) *Player { return &Player{m: m, masters: map[string]int{}} }

// Remote reports whether another node is the master of the step's resource. The master is the node
// that first requested the resource.
func (p *Player) Remote(s Step) bool { return p.masters[p.claims[s.Lock].name] != Node(s.Process) }

// Resource returns the name of the resource of the step's lock.
func (p *Player) Resource(s Step) string { return p.claims[s.Lock].name }

// Do runs a step.
func (p *Player) Do(s Step) (Outcome, error) {
	if s.Op == Lock || s.Op == Adopt {
		p.claims = append(p.claims, &claim{
			process: s.Process, name: s.Name, held: core.None, wants: s.Mode, flags: s.Flags, value: s.Value,
		})
	}
	events, err := p.m.Do(s)
	if err != nil && !Refused(err) {
		return Outcome{}, fmt.Errorf("%v: %w", s, err)
	}
	p.did(s, err != nil)
	out := Outcome{Refused: err}
	p.Hear(&out, events)
	return out, nil
}

// Hear adds events to the outcome of the last step.
func (p *Player) Hear(o *Outcome, events []Event) {
	for _, e := range events {
		p.hear(&e)
		o.Events = append(o.Events, e)
	}
	slices.SortStableFunc(o.Events, func(a, b Event) int { return a.Lock - b.Lock })
}

// did records the effect of a step on the claims.
func (p *Player) did(s Step, refused bool) {
	switch s.Op {
	case Lock:
		p.claims[s.Lock].gone = refused
		if !refused && p.masters[s.Name] == 0 {
			p.masters[s.Name] = Node(s.Process)
		}
	case Adopt:
		c := p.claims[s.Lock]
		c.gone, c.wants = refused, core.None
		if refused {
			return
		}
		c.held = s.Mode
		for _, o := range p.claims {
			if o.left && !o.gone && o.name == s.Name && o.held == s.Mode && Node(o.process) == Node(s.Process) {
				o.gone = true
				return
			}
		}
	case Convert:
		if !refused {
			c := p.claims[s.Lock]
			c.wants, c.flags, c.value = s.Mode, s.Flags, s.Value
		}
	case Unlock:
		if !refused {
			p.claims[s.Lock].value = s.Value
		}
	case Exit:
		for _, c := range p.claims {
			if c.process == s.Process && !c.gone && !c.left {
				c.left, c.gone = true, c.flags&core.Persistent == 0 || c.held == core.None
				c.wants = core.None
			}
		}
	case Purge:
		for _, c := range p.claims {
			c.gone = c.gone || c.left && Node(c.process) == Node(s.Process)
		}
	}
}

// hear applies an event to its claim. The process's value block becomes the one in the event, or
// stays unchanged if the event has none.
func (p *Player) hear(e *Event) {
	c := p.claims[e.Lock]
	if e.Status == 0 {
		return
	}
	if e.Marks&core.Demoted != 0 {
		c.held = core.NL
	}
	switch e.Status {
	case core.Granted:
		c.held = c.wants
		if e.Marks&core.AltMode != 0 {
			c.held = core.CW
			if c.flags&core.AltPR != 0 {
				c.held = core.PR
			}
		}
		if c.value != nil && e.Value != nil {
			c.value = e.Value
		}
		e.Value = nil
		if c.flags&core.ValBlk != 0 {
			e.Value = c.value
		}
	case core.Unlocked:
		c.gone = true
	default:
		c.gone = c.held == core.None
	}
	c.wants = core.None
}
