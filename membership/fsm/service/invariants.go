package service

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

// checker checks the invariants of the services (SAFETY §8).
type checker struct {
	m    *Machine
	last invariants.Counter
}

func newChecker(m *Machine) invariants.Checker { return &checker{m: m} }

// Size implements invariants.Sizer.
func (c *checker) Size() int { return len(c.m.s.Services) + len(c.m.s.Sharing.Shares) }

// Check implements invariants.Checker.
func (c *checker) Check() error {
	s := c.m.s
	ownerships := invariants.Unique[uint64]{}
	for name, x := range s.Services {
		if err := cmp.Or(c.checkOwner(x), c.checkRequired(x), checkDatabases(x), checkFallback(x)); err != nil {
			return fmt.Errorf("service %s: %w", name, err)
		}
		if x.Seq == 0 {
			continue
		}
		if err := ownerships.Add("ownership number", x.Seq, name); err != nil {
			return err
		}
	}
	for name, share := range s.Sharing.Shares {
		if s.Services[share.Service] == nil {
			return fmt.Errorf("share %s belongs to the unknown service %s", name, share.Service)
		}
	}
	return c.last.Advance("the last ownership number", s.Last)
}

// checkOwner checks that the owner is an active member, is waiting for its fence, or is marked as
// fenced. No command would ever end the ownership of any other node.
func (c *checker) checkOwner(x *Service) error {
	o := x.Owner
	switch {
	case x.Seq > c.m.s.Last:
		return fmt.Errorf("the ownership number %d is above the last number %d", x.Seq, c.m.s.Last)
	case o == nil:
		return nil
	case o.Seq != x.Seq:
		return fmt.Errorf("the owner has the ownership number %d, but the service has %d", o.Seq, x.Seq)
	case mutation.Off(mutation.ServiceOneOwner) || mutation.Off(mutation.AdmitNeedsFenced):
		return nil
	}
	switch active := c.m.incarnation(o.Node) == o.Incarnation; {
	case active && o.Fenced:
		return fmt.Errorf("the owner %s is marked as fenced, but incarnation %d is active", o.Node, o.Incarnation)
	case !active && !o.Fenced && c.m.members.Standing(o.Node) != string(members.Evicted):
		return fmt.Errorf("incarnation %d of the owner %s has ended, but is not marked as fenced", o.Incarnation, o.Node)
	}
	return nil
}

func (c *checker) checkRequired(x *Service) error {
	for _, name := range x.Requires() {
		if c.m.s.Services[name] == nil {
			return fmt.Errorf("the required service %s does not exist", name)
		}
	}
	return nil
}

func checkDatabases(x *Service) error {
	for name, d := range x.Databases {
		if d.contradictory() {
			return fmt.Errorf("the record of database %s contradicts itself: %+v", name, d)
		}
	}
	return nil
}

func checkFallback(x *Service) error {
	if x.Fallback != nil && (x.Fallback.Name != x.Name || x.Reverted != nil) {
		return fmt.Errorf("the fallback %s belongs to another service, or to an edit that was reverted", x.Fallback.Name)
	}
	return nil
}
