package lockspace

import (
	"cmp"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks the invariants of the lockspaces (SAFETY §5).
type checker struct {
	m    *Machine
	last invariants.Counter
}

func newChecker(m *Machine) invariants.Checker { return &checker{m: m} }

// Size implements invariants.Sizer.
func (c *checker) Size() int { return len(c.m.s.Spaces) }

// Check implements invariants.Checker.
func (c *checker) Check() error {
	ids := invariants.Unique[uint32]{}
	for name, sp := range c.m.s.Spaces {
		if sp.Name != name || sp.Seq > c.m.s.Last {
			return fmt.Errorf("lockspace %s is stored under the name %s with change %d, and the last change is %d",
				sp.Name, name, sp.Seq, c.m.s.Last)
		}
		if err := cmp.Or(ids.Add("ID", sp.ID, name), c.checkMembers(sp), c.checkStart(sp)); err != nil {
			return fmt.Errorf("lockspace %s: %w", name, err)
		}
	}
	claims := invariants.Unique[[2]string]{}
	for _, x := range c.m.s.Claims {
		if err := claims.Add("claim ID", [2]string{x.Node, x.ID}, x.Node); err != nil {
			return err
		}
		if x.Fenced && (x.Kind == SharedMount || x.Revocable) {
			return fmt.Errorf("claim %s has outlasted the fence of %s", x.ID, x.Node)
		}
	}
	return c.last.Advance("the number of the last change", c.m.s.Last)
}

func (c *checker) checkMembers(sp *Space) error {
	for name, n := range sp.Nodes {
		switch id, incarnation, active := c.m.members.Host(name); {
		case !active || id != n.ID || incarnation != n.Incarnation:
			return fmt.Errorf("incarnation %d of %s with the index %d is not an active cluster member", n.Incarnation, name, n.ID)
		case max(n.Joined, n.Stopped, n.Running) > sp.Seq:
			return fmt.Errorf("%s is ahead of the latest change %d", name, sp.Seq)
		}
	}
	for _, g := range sp.Gone {
		if sp.Nodes[g.Node] != nil && !mutation.Off(mutation.LockspaceRejoinsLate) {
			return fmt.Errorf("%s has rejoined before all members processed its departure", g.Node)
		}
	}
	return nil
}

// checkStart checks that a change has started only after all members had stopped, and while no fence
// was open.
func (c *checker) checkStart(sp *Space) error {
	if sp.Started == 0 {
		return nil
	}
	for name, n := range sp.Nodes {
		if n.Stopped < sp.Seq && !mutation.Off(mutation.LockspaceStopsFirst) {
			return fmt.Errorf("change %d has started, but %s has not stopped", sp.Seq, name)
		}
	}
	fences, ok := c.m.fences.(*fencing.Machine)
	if !ok || !fences.AnyOpen() || mutation.Off(mutation.LockspaceWaitsForFence) {
		return nil
	}
	for _, o := range fences.OpenFences() {
		if o.Index <= sp.Started {
			return fmt.Errorf("change %d has started while the fence of %s was open", sp.Seq, o.Node)
		}
	}
	return nil
}
