package fencing

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Held describes a hold on a node. The node is not admitted until the hold is released.
type Held struct {
	Since  time.Time `json:"since"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
}

// Hold blocks the admission of a node, or releases the hold if In is set. It does not evict the
// node, so a member remains a member until it is evicted. The command makes the "off" action of an
// external cluster manager last until that manager's "on". Repeating it is a no-op. Value: nil.
type Hold struct {
	Now    time.Time `json:"now"`
	Node   string    `json:"node"`
	In     bool      `json:"in,omitempty"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
}

// FSMKind implements fsm.Command.
func (Hold) FSMKind() (id fsm.ID, kind uint16, version uint32) { return fsm.Fence, kindHold, 1 }

// Validate implements fsm.Validator.
func (c *Hold) Validate() error {
	if c.Node == "" || c.By == "" || c.Now.IsZero() {
		return fmt.Errorf("block readmission of %s: node, time and requester are required", c.Node)
	}
	return nil
}

func (m *Machine) hold(index uint64, c *Hold) (any, error) {
	if (m.s.Held[c.Node] == nil) == c.In {
		return nil, nil
	}
	r := Record{Index: index, At: c.Now.UTC(), Event: EventHeld, Node: c.Node, Executor: c.By, Text: c.Reason}
	if c.In {
		delete(m.s.Held, c.Node)
		r.Event = EventLetIn
	} else {
		if m.s.Held == nil {
			m.s.Held = map[string]*Held{}
		}
		m.s.Held[c.Node] = &Held{Since: r.At, By: c.By, Reason: c.Reason}
	}
	m.add(r)
	return nil, nil
}

// Held returns the hold on a node, and whether there is one. Call it inside fsm.FSM.View.
func (m *Machine) Held(node string) (Held, bool) {
	h := m.s.Held[node]
	if h == nil {
		return Held{}, false
	}
	return *h, true
}

// AllHeld returns all holds, by node. Call it inside fsm.FSM.View.
func (m *Machine) AllHeld() map[string]Held {
	out := map[string]Held{}
	for n, h := range m.s.Held {
		out[n] = *h
	}
	return out
}

// HeldBy returns the requester of the hold on a node, or "" if there is no hold. members.Machine
// calls it.
func (m *Machine) HeldBy(node string) string {
	h, _ := m.Held(node)
	return h.By
}
