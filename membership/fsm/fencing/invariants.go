package fencing

import (
	"cmp"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks the invariants of the fences, and remembers what it needs of the previous state.
type checker struct {
	m       *Machine
	lastID  invariants.Counter
	records int // records is the length of the history that has been checked.
}

func newChecker(m *Machine) invariants.Checker { return &checker{m: m} }

// Check implements invariants.Checker.
func (c *checker) Check() error {
	return cmp.Or(c.checkOpenFences(), c.checkAttempts(), c.checkHistory(),
		c.lastID.Advance("the last attempt ID", c.m.s.LastID))
}

// checkOpenFences checks that exactly the evicted incarnations have an open fence (SAFETY §3).
func (c *checker) checkOpenFences() error {
	nodes, ok := c.m.nodes.(*members.Machine)
	if !ok || mutation.Off(mutation.AdmitNeedsFenced) {
		return nil
	}
	for name, o := range c.m.s.Open {
		r, _ := nodes.Get(name)
		if o.Node != name || r.Status != members.Evicted || r.Incarnation != o.Incarnation || r.EvictEpoch != o.Epoch {
			return fmt.Errorf("the open fence of %s is for incarnation %d in epoch %d, but the node has the status %q, "+
				"incarnation %d and eviction epoch %d", name, o.Incarnation, o.Epoch, r.Status, r.Incarnation, r.EvictEpoch)
		}
	}
	for name, r := range nodes.State().Members {
		if r.Status == members.Evicted && c.m.s.Open[name] == nil {
			return fmt.Errorf("node %s is evicted, but has no open fence", name)
		}
	}
	return nil
}

func (c *checker) checkAttempts() error {
	for id, a := range c.m.s.Attempts {
		switch {
		case a.ID != id || id > c.m.s.LastID:
			return fmt.Errorf("attempt %d is stored under the ID %d, and the last ID is %d", a.ID, id, c.m.s.LastID)
		case a.Executor == a.Node:
			return fmt.Errorf("node %s fences itself in attempt %d", a.Node, id)
		}
	}
	return nil
}

// checkHistory checks the records that are new since the last call.
func (c *checker) checkHistory() error {
	history := c.m.s.History
	if len(history) < c.records {
		return fmt.Errorf("the history shrank from %d to %d records", c.records, len(history))
	}
	for ; c.records < len(history); c.records++ {
		if seq := history[c.records].Seq; seq != uint64(c.records)+1 {
			return fmt.Errorf("record %d of the history has the sequence number %d", c.records+1, seq)
		}
	}
	return nil
}
