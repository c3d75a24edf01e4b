// Package plan determines how a node is fenced: the steps to which a configured method expands, the
// order in which methods are tried, the node on which a step runs, and the delay before all methods
// are retried. The package is pure and uses no clock, randomness or process. The packages under
// node/ commit each attempt and run its steps with fence/agent.
//
// The rules are:
//
//   - Methods are tried in order, and one successful method is enough (any-of).
//   - Within a method, every device must succeed (all-of).
//   - Several power devices in one method are redundant supplies of one node. All are switched off
//     before any is switched on, because the node would otherwise never lose power.
//   - Switching off is what confirms the fence. A failure to restore power is reported, but does
//     not fail the method.
//   - A failed method is retried on another node, and then the next method is tried. After the last
//     method the sequence restarts, indefinitely and with increasing delays.
//   - The victim never runs a step against itself.
package plan

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Device is a fence device as configured.
type Device struct {
	Name   string
	Agent  string // for example fence_ipmilan
	Params map[string]string
	// Actions lists the actions that the agent's metadata advertises (agent.Metadata.Actions).
	Actions []agent.Action
	// Executors lists the nodes that can reach the device. An empty list means all nodes.
	Executors []string
	Timeout   time.Duration // per action; 0 means agent.DefaultTimeout
}

func (d *Device) has(a agent.Action) bool { return slices.Contains(d.Actions, a) }

// power reports whether the device switches power. Fabric agents have no reboot action.
func (d *Device) power() bool { return d.has(agent.Off) && d.has(agent.On) && d.has(agent.Reboot) }

// Use is the use of one device in a node's fence method.
type Use struct {
	Device string
	Plug   string            // the node's name on the device; defaults to the node name
	Params map[string]string // added to the device's parameters, overriding them
	// Action, if set, is run exactly as configured. So a configured sequence such as off, off, on,
	// on is preserved.
	Action agent.Action
	Delay  time.Duration
}

// Method is a way to fence a node. Only the kind fencing.Agent has Uses. The built-in kinds, such
// as fencing.Target, have none.
type Method struct {
	Name string
	Kind fencing.Method
	Uses []Use
}

// Want is the desired outcome for the fenced node.
type Want string

// Reboot restarts the node automatically. Off leaves it off until an operator starts it.
const (
	Reboot Want = "reboot"
	Off    Want = "off"
)

// Step is one action to be run.
type Step struct {
	Device  string
	Agent   string
	Action  agent.Action
	Plug    string
	Params  map[string]string
	Delay   time.Duration
	Timeout time.Duration
	// Required reports that the method fails if this step fails. Steps that only restore power are
	// not required.
	Required  bool
	Executors []string // copied from the device
	// Secrets are the values of the device's sealed options. The node that runs the step sets them.
	Secrets []string
}

// Request converts the step to a request for the agent runner.
func (s Step) Request(victim string) agent.Request {
	return agent.Request{Agent: s.Agent, Action: s.Action, Target: victim, Plug: s.Plug, Params: maps.Clone(s.Params),
		Secrets: s.Secrets, Delay: s.Delay, Timeout: s.Timeout}
}

// Wait returns how long the step waits before it acts. That is Delay if set, and otherwise the
// agent option "delay".
func (s Step) Wait() time.Duration {
	if s.Delay > 0 {
		return s.Delay
	}
	n, err := strconv.ParseFloat(s.Params["delay"], 64)
	if err != nil || n < 0 || n > 3600 { // the runner rejects such a value
		return 0
	}
	return time.Duration(n * float64(time.Second))
}

// String returns a one-line description, such as "off pdu1:3".
func (s Step) String() string {
	t := string(s.Action) + " " + s.Device
	if s.Plug != "" {
		t += ":" + s.Plug
	}
	if !s.Required {
		t += " (if possible)"
	}
	return t
}

// Plan holds all methods that may be tried to fence one node.
type Plan struct {
	Victim  string
	Methods []Planned
}

// Planned is a method with its steps. Steps is empty for built-in kinds.
type Planned struct {
	Name  string
	Kind  fencing.Method
	Steps []Step
}

// ErrConfig is returned for a method whose configuration cannot fence a node.
var ErrConfig = errors.New("invalid fence method")

// New expands the methods of a node into a plan. Every method must be able to confirm a fence. A
// method that never switches the node off is rejected here, so that the mistake does not surface
// during an outage.
func New(victim string, methods []Method, devices []Device, want Want) (Plan, error) {
	byName := map[string]*Device{}
	for i := range devices {
		d := &devices[i]
		if byName[d.Name] != nil {
			return Plan{}, fmt.Errorf("%w: device %s is defined twice", ErrConfig, d.Name)
		}
		byName[d.Name] = d
	}
	p := Plan{Victim: victim}
	for i, m := range methods {
		name := m.Name
		if name == "" {
			name = fmt.Sprint(i + 1)
		}
		if m.Kind != fencing.Agent {
			if len(m.Uses) > 0 {
				return Plan{}, fmt.Errorf("%w %s of %s: a method of kind %s cannot have devices",
					ErrConfig, name, victim, m.Kind)
			}
			p.Methods = append(p.Methods, Planned{Name: name, Kind: m.Kind})
			continue
		}
		steps, err := expand(m.Uses, byName, want)
		if err != nil {
			return Plan{}, fmt.Errorf("%w %s of %s: %w", ErrConfig, name, victim, err)
		}
		p.Methods = append(p.Methods, Planned{Name: name, Kind: m.Kind, Steps: steps})
	}
	return p, nil
}

// expand turns the devices of one method into steps.
func expand(uses []Use, devices map[string]*Device, want Want) ([]Step, error) {
	if len(uses) == 0 {
		return nil, errors.New("the method has no device")
	}
	supplies, seen := 0, map[string]bool{}
	for _, u := range uses {
		d := devices[u.Device]
		if d == nil {
			return nil, fmt.Errorf("fence device %q not found", u.Device)
		}
		id := u.Device + "\x00" + u.Plug + "\x00" + string(u.Action)
		if seen[id] {
			return nil, fmt.Errorf("device %s is listed twice with the same plug and action", u.Device)
		}
		seen[id] = true
		if u.Action != "" && u.Action != agent.Off && u.Action != agent.On && u.Action != agent.Reboot {
			return nil, fmt.Errorf("invalid action %s for device %s: must be off, on or reboot", u.Action, u.Device)
		}
		if u.Action != "" && !d.has(u.Action) {
			return nil, fmt.Errorf("agent %s of device %s does not support the action %s", d.Agent, u.Device, u.Action)
		}
		if u.Action == "" && d.power() {
			supplies++
		}
	}
	var first, last []Step
	stops := false
	for _, u := range uses {
		d := devices[u.Device]
		s := Step{Device: d.Name, Agent: d.Agent, Plug: u.Plug, Params: map[string]string{}, Delay: u.Delay,
			Timeout: d.Timeout, Required: true, Executors: slices.Clone(d.Executors)}
		maps.Copy(s.Params, d.Params)
		maps.Copy(s.Params, u.Params)
		switch {
		case u.Action != "":
			s.Action = u.Action
			// An "on" after the node was stopped only restores power.
			s.Required = u.Action != agent.On || !stops
		case want == Reboot && d.power() && supplies > 1:
			s.Action = agent.Off
			on := s
			on.Action, on.Required, on.Delay, on.Params = agent.On, false, 0, maps.Clone(s.Params)
			last = append(last, on)
		case want == Reboot && d.has(agent.Reboot):
			s.Action = agent.Reboot
		case d.has(agent.Off):
			s.Action = agent.Off
		default:
			return nil, fmt.Errorf("agent %s of device %s does not support the action off", d.Agent, d.Name)
		}
		stops = stops || s.Action != agent.On
		first = append(first, s)
	}
	if !stops {
		return nil, errors.New("no step powers the node off")
	}
	return append(first, last...), nil
}

// Outcome evaluates the results of a method's steps. ok holds the results in order, and omits the
// steps that were not run. The method has succeeded when every required step has succeeded, and has
// failed as soon as one of them has failed.
func (m Planned) Outcome(ok []bool) (done, succeeded bool) {
	for i, s := range m.Steps {
		if !s.Required {
			continue
		}
		if i >= len(ok) {
			return false, false
		}
		if !ok[i] {
			return true, false
		}
	}
	return true, true
}

// Fenced reports whether the steps run so far prove that the node is stopped. Steps that restore
// power may still follow.
func (m Planned) Fenced(ok []bool) bool { _, s := m.Outcome(ok); return s && len(m.Steps) > 0 }

// Position is the progress of fencing a node through its plan. The zero value is the start.
type Position struct {
	Round  int // number of times that all methods have failed
	Method int // index into Plan.Methods
	Try    int // try number for this method in this round
}

// These constants bound the delay between rounds. The first delay is short, because the device may
// only have been busy. Later delays are longer, because a real fault needs an operator to fix it.
const (
	FirstPause = 3 * time.Second
	LastPause  = 60 * time.Second
)

// automatic reports whether the cluster runs the method itself. Only an operator can complete a
// manual method.
func (m Planned) automatic() bool { return m.Kind != fencing.Manual }

// Automatic reports whether the plan has any method that needs no operator.
func (p Plan) Automatic() bool { return slices.ContainsFunc(p.Methods, Planned.automatic) }

// Start returns the first position. ok is false if there is no automatic method, in which case the
// fence waits for an operator.
func (p Plan) Start() (pos Position, ok bool) {
	for pos.Method < len(p.Methods) && !p.Methods[pos.Method].automatic() {
		pos.Method++
	}
	return pos, pos.Method < len(p.Methods)
}

// Failed returns the position after a failed try, and the delay before the next try. executors is
// the number of nodes that can run the method. If there are several, the method is retried on a
// second node before the next method is tried.
func (p Plan) Failed(pos Position, executors int) (Position, time.Duration) {
	if pos.Try == 0 && executors > 1 && len(p.Methods[pos.Method].Steps) > 0 {
		pos.Try++
		return pos, 0
	}
	pos.Try = 0
	for pos.Method++; pos.Method < len(p.Methods); pos.Method++ {
		if p.Methods[pos.Method].automatic() {
			return pos, 0
		}
	}
	round := pos.Round + 1
	pos, _ = p.Start()
	pos.Round = round
	return pos, retry.Delay(FirstPause, LastPause, round-1)
}

// Describe returns a line for status, such as "method power (2 of 3), on another node, round 4".
func (p Plan) Describe(pos Position) string {
	if pos.Method >= len(p.Methods) {
		return "manual confirmation, because there is no automatic fence method"
	}
	s := fmt.Sprintf("method %s (%d of %d)", p.Methods[pos.Method].Name, pos.Method+1, len(p.Methods))
	if pos.Try > 0 {
		s += ", on another node"
	}
	if pos.Round > 0 {
		s += fmt.Sprintf(", round %d", pos.Round+1)
	}
	return s
}

// Candidate is a node that may run steps.
type Candidate struct {
	Node   string
	Leader bool
}

// ErrNoExecutor is returned if no node may run a method.
var ErrNoExecutor = errors.New("no node can run the fence method")

// Executors returns the nodes that may run all steps of a method, in order of preference. It
// excludes the victim and the nodes that cannot reach all of the method's devices. The leader comes
// first, because it needs no network message, and the other nodes follow by name.
func (m Planned) Executors(victim string, members []Candidate) []string {
	var l []Candidate
	for _, c := range members {
		if c.Node == victim || c.Node == "" {
			continue
		}
		reaches := true
		for _, s := range m.Steps {
			reaches = reaches && (len(s.Executors) == 0 || slices.Contains(s.Executors, c.Node))
		}
		if reaches {
			l = append(l, c)
		}
	}
	slices.SortFunc(l, func(a, b Candidate) int {
		if a.Leader != b.Leader {
			if a.Leader {
				return -1
			}
			return 1
		}
		return strings.Compare(a.Node, b.Node)
	})
	out := make([]string, 0, len(l))
	for _, c := range l {
		out = append(out, c.Node)
	}
	return out
}

// Executor chooses the node for a try. Each failure moves on to the next node, even across rounds,
// so that a node that cannot reach the device does not retry indefinitely.
func (p Plan) Executor(pos Position, members []Candidate) (string, error) {
	l := p.Methods[pos.Method].Executors(p.Victim, members)
	if len(l) == 0 {
		return "", fmt.Errorf("fence %s: %s: %w", p.Victim, p.Describe(pos), ErrNoExecutor)
	}
	// A round has up to two tries per method, so each round starts two nodes further on.
	return l[(2*pos.Round+pos.Try)%len(l)], nil
}
