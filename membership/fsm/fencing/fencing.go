// Package fencing is sub-machine 2 of the cluster state. It tracks the evicted node incarnations
// that are not yet fenced, the running fence attempts, and the fence history. members.Evict opens a
// fence in the same log entry, and Fenced closes it with evidence. Nothing is recovered until the
// fence is closed.
//
// The package is pure. Package fence and the packages under node/ act on its state.
package fencing

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// Method is the way in which a node is fenced or its fence is confirmed.
type Method string

// The fence methods. An agent is named "agent:NAME", where NAME is the configured device.
const (
	Manual Method = "manual" // an operator confirmed the fence
	Target Method = "target" // every target revoked the node's access
	Agent  Method = "agent"  // a fence agent returned success
	Rejoin Method = "rejoin" // the node returned with another kernel boot ID
	// Clean means that the node returned with the same kernel and proved that the kernel no longer
	// uses any cluster storage (SAFETY §3).
	Clean Method = "clean"
)

// Open is an open fence: an evicted node incarnation for which Fenced has not been committed.
type Open struct {
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	BootID      string    `json:"boot_id"`
	Epoch       uint64    `json:"epoch"` // epoch of the eviction
	Since       time.Time `json:"since"`
	Reason      string    `json:"reason"`
	By          string    `json:"by,omitempty"`
	Attempts    int       `json:"attempts"` // number of attempts started so far
	Index       uint64    `json:"index"`    // log index of the eviction
	// Cuts holds the targets' acknowledgments so far. It maps a volume UUID to the acknowledging
	// node.
	Cuts map[string]string `json:"cuts,omitempty"`
}

func (o *Open) clone() Open {
	c := *o
	c.Cuts = maps.Clone(o.Cuts)
	return c
}

// Attempt is an unfinished run of one fence method.
type Attempt struct {
	ID          uint64    `json:"id"`
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Epoch       uint64    `json:"epoch"`
	Method      Method    `json:"method"`
	Device      string    `json:"device,omitempty"`
	Executor    string    `json:"executor"`
	Started     time.Time `json:"started"`
	Deadline    time.Time `json:"deadline"`
	Request     string    `json:"request"`
	// Power reports that success proves that the node lost power, because one of the method's
	// devices can reboot it.
	Power bool `json:"power,omitempty"`
}

// Event is the kind of a history record.
type Event string

// The events.
const (
	EventEvicted Event = "evicted"
	EventStart   Event = "fence-start"
	EventEnd     Event = "fence-end"
	EventFenced  Event = "fenced"
	EventAdmit   Event = "admitted"
	EventHeld    Event = "held-out"
	EventLetIn   Event = "let-in"
)

// Outcome is the result of an attempt.
type Outcome string

// The outcomes. A timeout is a failure, never a success.
const (
	OK        Outcome = "ok"
	Failed    Outcome = "failed"
	TimedOut  Outcome = "timeout"
	Abandoned Outcome = "abandoned" // the executor is gone and the deadline has passed
)

// Evidence is the reason why a node counts as fenced.
type Evidence struct {
	Method   Method   `json:"method"`
	Operator string   `json:"operator,omitempty"` // manual: the confirming operator
	Reason   string   `json:"reason,omitempty"`   // manual: how the operator made sure
	Attempt  uint64   `json:"attempt,omitempty"`  // agent: ID of the successful attempt
	BootID   string   `json:"boot_id,omitempty"`  // rejoin: boot ID of the new kernel
	Acks     []string `json:"acks,omitempty"`     // target: nodes that acknowledged Cut(epoch)
	// Silent lists, for the target method, the volumes whose target did not acknowledge but must
	// have stopped by then. This requires a machine that cannot be paused (SAFETY §3).
	Silent  []string `json:"silent,omitempty"`
	Pending []string `json:"pending,omitempty"` // volumes still "cut pending" (SAFETY §3)
	Output  string   `json:"output,omitempty"`  // end of the output
}

// Record is one entry of the fence history, which is append-only.
type Record struct {
	Seq         uint64    `json:"seq"` // from 1, without gaps
	Index       uint64    `json:"index"`
	At          time.Time `json:"at"`
	Event       Event     `json:"event"`
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Epoch       uint64    `json:"epoch,omitempty"`
	Attempt     uint64    `json:"attempt,omitempty"`
	Method      Method    `json:"method,omitempty"`
	Executor    string    `json:"executor,omitempty"`
	Outcome     Outcome   `json:"outcome,omitempty"`
	ExitCode    int       `json:"exit_code,omitempty"`
	Text        string    `json:"text,omitempty"` // reason, or end of the output
	Evidence    *Evidence `json:"evidence,omitempty"`
	Power       bool      `json:"power,omitempty"` // for EventEnd: the attempt's Power
}

// State is the complete state of sub-machine 2.
type State struct {
	// Open holds the open fences by node. One per node is enough, because an incarnation is
	// admitted only after the fence of its predecessor is closed.
	Open     map[string]*Open    `json:"open"`
	Attempts map[uint64]*Attempt `json:"attempts"` // running attempts by ID; they may outlive their fence
	LastID   uint64              `json:"last_id"`
	History  []Record            `json:"history"`
	Devices  map[string]*Device  `json:"devices,omitempty"` // by name
	Ways     map[string]*Ways    `json:"ways,omitempty"`    // by node
	// Pending lists the cuts that were still outstanding when their fence was closed, oldest first.
	// In-flight writes of the dead node may still reach such a volume, so no node may run recovery
	// on it until its primary acknowledges the cut (SAFETY §3).
	Pending []PendingCut     `json:"pending,omitempty"`
	Held    map[string]*Held `json:"held,omitempty"` // by node
}

// PendingCut is a volume to which an evicted node's access has not been revoked yet, although the
// node's fence is closed.
type PendingCut struct {
	Node   string `json:"node"`
	Epoch  uint64 `json:"epoch"`
	Volume string `json:"volume"` // UUID
}

func newState() *State {
	return &State{Open: map[string]*Open{}, Attempts: map[uint64]*Attempt{}, Devices: map[string]*Device{},
		Ways: map[string]*Ways{}}
}

// Command kind numbers of sub-machine 2. Only append to this list.
const (
	kindStart uint16 = iota + 1
	kindEnd
	kindFenced
	kindDeviceSet
	kindDeviceDelete
	kindWaysSet
	kindCutAck
	kindHold
)

// FenceStart records an attempt before its executor acts (SAFETY §3.13). It fails with
// fsm.ErrNoOpenFence if the node has no open fence, and with a conflict if the fence has another
// epoch. Repeating it with the same Request returns the same attempt. Value: Attempt.
type FenceStart struct {
	Request  string    `json:"request"`
	Now      time.Time `json:"now"`
	Node     string    `json:"node"`
	Epoch    uint64    `json:"epoch"`
	Method   Method    `json:"method"`
	Device   string    `json:"device,omitempty"`
	Executor string    `json:"executor"` // node name, never the victim
	Deadline time.Time `json:"deadline"`
}

// FenceEnd records the result of an attempt. Only the leader uses the outcome Abandoned, for an
// executor that is gone, and only after the deadline. The command is a no-op if the attempt has
// already finished. Value: nil.
type FenceEnd struct {
	Now      time.Time `json:"now"`
	Attempt  uint64    `json:"attempt"`
	Outcome  Outcome   `json:"outcome"`
	ExitCode int       `json:"exit_code"`
	Output   string    `json:"output"` // end of the output, at most MaxOutput bytes
}

// MaxOutput is the maximum number of bytes of output that are stored in the Raft log.
const MaxOutput = 4096

// Fenced closes the open fence of the given node and epoch with evidence, and the member's status
// becomes fenced. It fails with fsm.ErrNoOpenFence if no fence is open, but repeating it for the
// same node and epoch is a no-op. Value: Record.
type Fenced struct {
	Now      time.Time `json:"now"`
	Node     string    `json:"node"`
	Epoch    uint64    `json:"epoch"`
	Evidence Evidence  `json:"evidence"`
}

// FSMKind implements fsm.Command.
func (FenceStart) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Fence, kindStart, 1 }
func (FenceEnd) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Fence, kindEnd, 1 }
func (Fenced) FSMKind() (fsm.ID, uint16, uint32)     { return fsm.Fence, kindFenced, 1 }

// Validate implements fsm.Validator.
func (c *FenceStart) Validate() error {
	switch {
	case c.Request == "" || c.Method == "" || c.Executor == "":
		return fmt.Errorf("start fence of %s: request ID, method and executing node are required", c.Node)
	case c.Executor == c.Node:
		return fmt.Errorf("start fence of %s: a node cannot fence itself", c.Node)
	case c.Now.IsZero() || !c.Deadline.After(c.Now):
		return fmt.Errorf("start fence of %s: the deadline must be after the start time", c.Node)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *FenceEnd) Validate() error {
	switch c.Outcome {
	case OK, Failed, TimedOut, Abandoned:
	default:
		return fmt.Errorf("finish fence attempt %d: invalid outcome %q", c.Attempt, c.Outcome)
	}
	if c.Now.IsZero() {
		return fmt.Errorf("finish fence attempt %d: the time is missing", c.Attempt)
	}
	if len(c.Output) > MaxOutput {
		return fmt.Errorf("finish fence attempt %d: the output has %d bytes, but the limit is %d",
			c.Attempt, len(c.Output), MaxOutput)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *Fenced) Validate() error {
	e := &c.Evidence
	if c.Now.IsZero() || c.Epoch == 0 {
		return fmt.Errorf("record fence of %s: time and epoch are required", c.Node)
	}
	if len(e.Output) > MaxOutput {
		return fmt.Errorf("record fence of %s: the output has %d bytes, but the limit is %d",
			c.Node, len(e.Output), MaxOutput)
	}
	switch e.Method {
	case Manual:
		if e.Operator == "" || e.Reason == "" {
			return fmt.Errorf("record fence of %s: a manual confirmation requires an operator and a reason", c.Node)
		}
	case Target:
		if len(e.Acks) == 0 && len(e.Silent) == 0 {
			return fmt.Errorf("record fence of %s: target-level fencing requires acknowledgments, "+
				"or volumes that are no longer served", c.Node)
		}
	case Agent:
		if e.Attempt == 0 {
			return fmt.Errorf("record fence of %s: a confirmation by a fence agent requires the attempt number", c.Node)
		}
	case Rejoin:
		if e.BootID == "" {
			return fmt.Errorf("record fence of %s: a confirmation by reboot requires the new boot ID", c.Node)
		}
	case Clean:
		if e.BootID == "" || e.Output == "" {
			return fmt.Errorf("record fence of %s: a confirmation that the node is clean requires the boot ID and a "+
				"list of the checks", c.Node)
		}
	default:
		return fmt.Errorf("record fence of %s: unknown method %q", c.Node, e.Method)
	}
	return nil
}

// Nodes is the part of sub-machine 1 that this machine calls within the same Apply.
type Nodes interface {
	// NodeFenced records that a fence is closed, and notifies the other state machines. dead
	// reports that no process of that incarnation is still running.
	NodeFenced(index uint64, node string, incarnation uint64, dead bool)
}

// Machine is sub-machine 2. It has no lock of its own, because fsm.FSM holds one.
type Machine struct {
	s     *State
	nodes Nodes
}

// New returns a machine with empty state. Call Connect before the first Apply.
func New() *Machine { return &Machine{s: newState()} }

// Connect links m to sub-machine 1. It is separate from New because the two refer to each other.
func (m *Machine) Connect(n Nodes) { m.nodes = n }

// Removed deletes the hold on a node that was removed from the cluster.
func (m *Machine) Removed(node string) { delete(m.s.Held, node) }

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Fence }

// Version implements fsm.Machine. Version 2 added devices, methods and cut acknowledgments.
func (*Machine) Version() uint32 { return 2 }

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindStart, Name: "fence-start", Since: 1, MaxVersion: 1, New: func() any { return new(FenceStart) }},
		{Number: kindEnd, Name: "fence-end", Since: 1, MaxVersion: 1, New: func() any { return new(FenceEnd) }},
		{Number: kindFenced, Name: "fenced", Since: 1, MaxVersion: 1, New: func() any { return new(Fenced) },
			Touches: []fsm.ID{fsm.Members, fsm.Storage, fsm.PR, fsm.Lockspace, fsm.Service}},
		{Number: kindDeviceSet, Name: "fence-device-set", Since: 1, MaxVersion: 1, New: func() any { return new(DeviceSet) }},
		{Number: kindDeviceDelete, Name: "fence-device-delete",
			Since: 1, MaxVersion: 1, New: func() any { return new(DeviceDelete) }},
		{Number: kindWaysSet, Name: "fence-ways-set", Since: 1, MaxVersion: 1, New: func() any { return new(WaysSet) }},
		{Number: kindCutAck, Name: "cut-ack", Since: 1, MaxVersion: 1, New: func() any { return new(CutAck) }},
		{Number: kindHold, Name: "fence-hold", Since: 1, MaxVersion: 1, New: func() any { return new(Hold) }},
	}
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	return fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		fsm.InitMap(&s.Open)
		fsm.InitMap(&s.Attempts)
		fsm.InitMap(&s.Devices)
		fsm.InitMap(&s.Ways)
		return nil
	})
}

// OpenFences returns the open fences, sorted by node name. Call it inside fsm.FSM.View.
func (m *Machine) OpenFences() []Open {
	out := make([]Open, 0, len(m.s.Open))
	for _, k := range slices.Sorted(maps.Keys(m.s.Open)) {
		out = append(out, m.s.Open[k].clone())
	}
	return out
}

// AnyOpen reports whether any fence is open.
func (m *Machine) AnyOpen() bool { return len(m.s.Open) > 0 }

// PendingCuts returns the cuts that closed fences left outstanding. Call it inside fsm.FSM.View.
func (m *Machine) PendingCuts() []PendingCut { return slices.Clone(m.s.Pending) }

// Running returns the unfinished attempts, sorted by ID. Call it inside fsm.FSM.View.
func (m *Machine) Running() []Attempt {
	out := make([]Attempt, 0, len(m.s.Attempts))
	for _, k := range slices.Sorted(maps.Keys(m.s.Attempts)) {
		out = append(out, *m.s.Attempts[k])
	}
	return out
}

// History returns up to n records with Seq > after, oldest first, and reports whether more follow.
// If n ≤ 0, it returns all of them. Call it inside fsm.FSM.View.
func (m *Machine) History(after uint64, n int) (page []Record, more bool) {
	total := uint64(len(m.s.History))
	if after >= total {
		return nil, false
	}
	end := total
	if n > 0 && uint64(n) < total-after {
		end = after + uint64(n)
	}
	for _, r := range m.s.History[after:end] {
		page = append(page, r.clone())
	}
	return page, end < total
}

func (r Record) clone() Record {
	if r.Evidence != nil {
		e := *r.Evidence
		e.Acks, e.Silent, e.Pending = slices.Clone(e.Acks), slices.Clone(e.Silent), slices.Clone(e.Pending)
		r.Evidence = &e
	}
	return r
}

// Pending returns whether node has an open fence and how many attempts against it are running.
// members.Machine uses it to decide whether the node may be admitted.
func (m *Machine) Pending(node string) (open bool, attempts int) {
	for _, a := range m.s.Attempts {
		if a.Node == node {
			attempts++
		}
	}
	return m.s.Open[node] != nil, attempts
}

// Open opens a fence. members.Machine calls it while applying Evict.
func (m *Machine) Open(index uint64, v members.Victim) {
	m.s.Open[v.Node] = &Open{
		Node: v.Node, Incarnation: v.Incarnation, BootID: v.BootID, Epoch: v.Epoch,
		Since: v.At, Reason: v.Reason, By: v.By, Index: index,
	}
	m.add(Record{Index: index, At: v.At, Event: EventEvicted, Node: v.Node, Incarnation: v.Incarnation, Epoch: v.Epoch,
		Executor: v.By, Text: v.Reason})
}

// Admitted adds the history record for an Admit.
func (m *Machine) Admitted(index uint64, node string, inc uint64, at time.Time, why string) {
	m.add(Record{Index: index, At: at, Event: EventAdmit, Node: node, Incarnation: inc, Text: why})
}

func (m *Machine) add(r Record) Record {
	r.Seq = uint64(len(m.s.History)) + 1
	m.s.History = append(m.s.History, r)
	return r.clone()
}

func noOpenFence(op, node string) error {
	return &fsm.Error{
		Kind: fsm.KindNoOpenFence, Op: op, Object: node, Why: "the node has no open fence",
		Next: "run clusteradm fence list to see open fences, or clusteradm status",
	}
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	switch c := cmd.(type) {
	case *FenceStart:
		return m.start(index, c)
	case *FenceEnd:
		return m.end(index, c)
	case *Fenced:
		return m.fenced(index, c)
	case *DeviceSet:
		return m.deviceSet(index, c)
	case *DeviceDelete:
		return m.deviceDelete(c)
	case *WaysSet:
		return m.waysSet(index, c)
	case *CutAck:
		return m.cutAck(c)
	case *Hold:
		return m.hold(index, c)
	}
	return nil, fmt.Errorf("fencing: command %T has no handler", cmd)
}

func (m *Machine) start(index uint64, c *FenceStart) (any, error) {
	for _, a := range m.Running() {
		if a.Request == c.Request && a.Node == c.Node {
			return a, nil
		}
	}
	o := m.s.Open[c.Node]
	if o == nil {
		return nil, noOpenFence("start fence of", c.Node)
	}
	if o.Epoch != c.Epoch {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "start fence of", Object: c.Node,
			Why: fmt.Sprintf("the open fence has epoch %d, not %d", o.Epoch, c.Epoch)}
	}
	m.s.LastID++
	o.Attempts++
	a := &Attempt{
		ID: m.s.LastID, Node: c.Node, Incarnation: o.Incarnation, Epoch: c.Epoch, Method: c.Method, Device: c.Device,
		Executor: c.Executor, Started: c.Now.UTC(), Deadline: c.Deadline.UTC(), Request: c.Request,
		Power: m.switchesOff(c.Node, c.Device),
	}
	m.s.Attempts[a.ID] = a
	m.add(Record{Index: index, At: a.Started, Event: EventStart, Node: a.Node, Incarnation: a.Incarnation, Epoch: a.Epoch,
		Attempt: a.ID, Method: a.Method, Executor: a.Executor, Text: a.Device})
	return *a, nil
}

func (m *Machine) end(index uint64, c *FenceEnd) (any, error) {
	a := m.s.Attempts[c.Attempt]
	if a == nil {
		if c.Attempt > 0 && c.Attempt <= m.s.LastID {
			return nil, nil // the attempt has already finished
		}
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "finish fence attempt", Object: fmt.Sprint(c.Attempt),
			Why: "no such attempt"}
	}
	if c.Outcome == Abandoned && c.Now.Before(a.Deadline) && !mutation.Off(mutation.AttemptHasDeadline) {
		return nil, &fsm.Error{
			Kind: fsm.KindRefused, Op: "abandon fence attempt", Object: fmt.Sprint(a.ID),
			Why: fmt.Sprintf("the attempt can still affect node %s until %s", a.Node, a.Deadline.Format(time.RFC3339Nano)),
		}
	}
	delete(m.s.Attempts, a.ID)
	m.add(Record{
		Index: index, At: c.Now.UTC(), Event: EventEnd, Node: a.Node, Incarnation: a.Incarnation, Epoch: a.Epoch,
		Attempt: a.ID,
		Method:  a.Method, Executor: a.Executor, Outcome: c.Outcome, ExitCode: c.ExitCode, Text: c.Output, Power: a.Power,
	})
	return nil, nil
}

func (m *Machine) fenced(index uint64, c *Fenced) (any, error) {
	o := m.s.Open[c.Node]
	if o == nil || o.Epoch != c.Epoch {
		for _, r := range slices.Backward(m.s.History) {
			if r.Event == EventFenced && r.Node == c.Node && r.Epoch == c.Epoch {
				return r.clone(), nil // repeated command
			}
		}
	}
	if o == nil {
		return nil, noOpenFence("record fence of", c.Node)
	}
	if o.Epoch != c.Epoch && !mutation.Off(mutation.FencedNamesEpoch) {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "record fence of", Object: c.Node,
			Why: fmt.Sprintf("the open fence has epoch %d, not %d", o.Epoch, c.Epoch)}
	}
	switch e := &c.Evidence; e.Method {
	case Rejoin:
		if e.BootID == o.BootID {
			return nil, &fsm.Error{Kind: fsm.KindRefused, Op: "record fence of", Object: c.Node,
				Why:  "the node has not rebooted since it was evicted (boot ID " + o.BootID + ")",
				Next: "reboot the node, or run " + advice.Run("fence_manual %s", c.Node) + " after you have reset it"}
		}
	case Clean:
		if e.BootID != o.BootID {
			return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "record fence of", Object: c.Node,
				Why: "the confirmation is for boot ID " + e.BootID + ", but the node was evicted with boot ID " + o.BootID}
		}
	case Agent:
		if !m.succeeded(c.Node, c.Epoch, e.Attempt) {
			return nil, &fsm.Error{Kind: fsm.KindRefused, Op: "record fence of", Object: c.Node,
				Why: fmt.Sprintf("fence attempt %d did not succeed", e.Attempt)}
		}
	}
	delete(m.s.Open, c.Node)
	for _, v := range c.Evidence.Pending {
		if !m.ackedMeanwhile(o, v) {
			m.s.Pending = append(m.s.Pending, PendingCut{Node: c.Node, Epoch: c.Epoch, Volume: v})
		}
	}
	m.nodes.NodeFenced(index, c.Node, o.Incarnation, m.provesDead(c))
	ev := c.Evidence
	ev.Acks, ev.Silent, ev.Pending = slices.Clone(ev.Acks), slices.Clone(ev.Silent), slices.Clone(ev.Pending)
	return m.add(Record{
		Index: index, At: c.Now.UTC(), Event: EventFenced, Node: c.Node, Incarnation: o.Incarnation, Epoch: c.Epoch,
		Method: ev.Method, Attempt: ev.Attempt, Text: ev.Reason, Evidence: &ev,
	}), nil
}

// formatWithLateAcks is the first cluster format in which Apply uses ackedMeanwhile.
const formatWithLateAcks = 4

// ackedMeanwhile reports whether a target has acknowledged a volume after the leader listed it as
// pending, and before the fence was closed. The target never repeats that acknowledgment, so the
// volume would stay pending and the node could never be removed.
func (m *Machine) ackedMeanwhile(o *Open, volume string) bool {
	_, acked := o.Cuts[volume]
	in, ok := m.nodes.(interface{ Format() uint32 })
	return acked && ok && in.Format() >= formatWithLateAcks
}

// provesDead reports whether the evidence proves that no process of the node is still running,
// rather than only that the node can no longer reach storage (SAFETY §1.15).
func (m *Machine) provesDead(c *Fenced) bool {
	switch c.Evidence.Method {
	case Manual, Rejoin:
		return true
	case Agent:
		return slices.ContainsFunc(m.s.History,
			func(r Record) bool { return r.Event == EventEnd && r.Attempt == c.Evidence.Attempt && r.Power })
	}
	return false
}

// PowerWays returns those methods of a node whose success proves that the node lost power. Call it
// inside fsm.FSM.View.
func (m *Machine) PowerWays(node string) Ways {
	w := m.Ways(node)
	w.Ways = slices.DeleteFunc(w.Ways, func(x Way) bool { return !m.switchesOff(node, x.Name) })
	return w
}

// switchesOff reports whether a configured method of a node has a device that can reboot the node.
// Agents that only block storage or network access cannot.
func (m *Machine) switchesOff(node, way string) bool {
	ws := m.s.Ways[node]
	if ws == nil {
		return false
	}
	for _, w := range ws.Ways {
		for _, u := range w.Uses {
			if d := m.s.Devices[u.Device]; w.Name == way && d != nil && slices.Contains(d.Actions, "reboot") {
				return true
			}
		}
	}
	return false
}

func (m *Machine) succeeded(node string, epoch, attempt uint64) bool {
	for _, r := range slices.Backward(m.s.History) {
		if r.Event == EventEnd && r.Attempt == attempt {
			return r.Node == node && r.Epoch == epoch && (r.Outcome == OK || mutation.Off(mutation.SuccessFences))
		}
	}
	return false
}
