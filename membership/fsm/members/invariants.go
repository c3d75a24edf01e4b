package members

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks the invariants of the members, and remembers what it needs of the previous state.
type checker struct {
	m                      *Machine
	epoch, view, lastIndex invariants.Counter
	nodes                  map[string]nodeHistory
}

// nodeHistory is the previous state of a member.
type nodeHistory struct {
	incarnation uint64
	ended       bool // ended is set if the incarnation was evicted, has left or was removed.
}

func newChecker(m *Machine) invariants.Checker {
	return &checker{m: m, nodes: map[string]nodeHistory{}}
}

// Check implements invariants.Checker.
func (c *checker) Check() error {
	s := c.m.s
	return cmp.Or(s.checkRecords(), s.checkIdentities(), c.checkIncarnations(),
		c.epoch.Advance("the membership epoch", s.Epoch), c.view.Advance("the view", s.View),
		c.lastIndex.Advance("the last node index", uint64(s.LastIndex)))
}

func (s *State) checkRecords() error {
	for name, r := range s.Members {
		switch {
		case r.Name != name:
			return fmt.Errorf("node %s is stored under the name %s", r.Name, name)
		case s.Removed[name] != nil:
			return fmt.Errorf("node %s is both a member and removed", name)
		case r.Active() && r.Incarnation == 0:
			return fmt.Errorf("node %s is active without an incarnation", name)
		case r.EvictEpoch > s.Epoch, r.EvictEpoch == 0 && (r.Status == Evicted || r.Status == Fenced):
			return fmt.Errorf("node %s has the invalid eviction epoch %d in epoch %d", name, r.EvictEpoch, s.Epoch)
		case !isSubset(r.InitiatorsElsewhere, r.OtherInitiators),
			r.Status == Evicted && !isSubset(r.RevokedInitiators, r.OtherInitiators):
			return fmt.Errorf("node %s has shared or revoked initiator names that it has not reported", name)
		case r.InitiatorsReleased && r.Status != Fenced:
			return fmt.Errorf("node %s has released initiator names, but its status is %s", name, r.Status)
		}
	}
	return nil
}

func isSubset(some, all []string) bool {
	return !slices.ContainsFunc(some, func(x string) bool { return !slices.Contains(all, x) })
}

// checkIdentities checks that a fence or a lock message cannot reach the wrong node.
func (s *State) checkIdentities() error {
	indexes, initiators := invariants.Unique[int]{}, invariants.Unique[string]{}
	addIndex := func(name string, index int) error {
		if index < 1 || index > s.LastIndex {
			return fmt.Errorf("node %s has the index %d, but the last index is %d", name, index, s.LastIndex)
		}
		return indexes.Add("node index", index, name)
	}
	for name, r := range s.Members {
		if err := addIndex(name, r.Index); err != nil {
			return err
		}
		if r.InitiatorName == "" {
			continue
		}
		if err := initiators.Add("initiator name", r.InitiatorName, name); err != nil {
			return err
		}
	}
	for name, t := range s.Removed {
		if err := addIndex(name, t.Index); err != nil {
			return err
		}
	}
	return nil
}

// checkIncarnations checks that the pair of a node name and an incarnation is never reused.
func (c *checker) checkIncarnations() error {
	s := c.m.s
	for name, was := range c.nodes {
		r, t := s.Members[name], s.Removed[name]
		switch {
		case r == nil && t == nil:
			return fmt.Errorf("node %s has disappeared without a tombstone", name)
		case r != nil && r.Incarnation < was.incarnation, t != nil && t.Incarnation < was.incarnation:
			return fmt.Errorf("the incarnation of node %s decreased from %d", name, was.incarnation)
		case r != nil && r.Active() && was.ended && r.Incarnation == was.incarnation:
			return fmt.Errorf("incarnation %d of node %s is active again after it had ended", r.Incarnation, name)
		}
	}
	for name, r := range s.Members {
		c.nodes[name] = nodeHistory{r.Incarnation, !r.Active() && r.Status != Joining}
	}
	for name, t := range s.Removed {
		c.nodes[name] = nodeHistory{t.Incarnation, true}
	}
	return nil
}
