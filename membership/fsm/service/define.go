package service

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func (m *Machine) define(index uint64, c *Define) (any, error) {
	op, name := "change service", c.Spec.Name
	s := m.s.Services[name]
	switch {
	case s != nil && s.Request == c.Request:
		return *s.Clone(), nil
	case c.Version == 0:
		op = "add service"
		if s != nil {
			return nil, NameTaken(name)
		}
		s = &Service{Disabled: c.Disabled}
	case s == nil:
		_, err := m.get(op, name)
		return nil, err
	case s.Version != c.Version:
		return nil, &fsm.Error{
			Kind: fsm.KindConflict, Op: op, Object: name, Why: "the service was modified concurrently",
			Next: "check the current definition, then repeat the command",
		}
	}
	changesResources := !SameResources(s.Resources, c.Spec.Resources) || !SameSecrets(&s.Spec, &c.Spec)
	if err := mayDefine(op, s, c.Live, changesResources); err != nil {
		return nil, err
	}
	if err := m.checkRequirements(op, &c.Spec); err != nil {
		return nil, err
	}
	if err := m.checkColocation(op, &c.Spec); err != nil {
		return nil, err
	}
	if err := m.refuseWithShares(op, name); err != nil && !c.Spec.IsNAS() {
		return nil, err
	}
	databases, err := s.databasesAfter(op, c)
	if err != nil {
		return nil, err
	}
	s.Databases = databases
	s.Fallback, s.Reverted = fallbackAfter(s, c, changesResources), nil
	if s.Owner != nil && changesResources {
		previous := s.Spec
		s.Owner.Previous = &previous
	}
	s.Spec, s.Version, s.Request = c.Spec, index, c.Request
	if s.Owner == nil || s.Owner.Phase != Failed { // the planner needs the reason for a current failure
		s.Failures = nil
	}
	m.s.Services[name] = s
	return *s.Clone(), nil
}

// NameTaken returns the error for a new service with the name of an existing one.
func NameTaken(name string) error {
	return &fsm.Error{Kind: fsm.KindExists, Op: "add service", Object: name, Why: "a service with this name already exists",
		Next: "run " + advice.Run("service show %s", name)}
}

// mayDefine returns an error if the configuration of the service cannot be replaced now.
func mayDefine(op string, s *Service, live, changesResources bool) error {
	refuse := func(why, next string) error {
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: s.Name, Why: why, Next: next}
	}
	switch o := s.Owner; {
	case o == nil, live && !changesResources:
		return nil
	case !live, o.Phase == Stuck:
		return ownedError(op, s)
	case s.Frozen:
		return refuse("the service is frozen, so its resources cannot be restarted",
			"run "+advice.Run("service freeze --off %s", s.Name))
	case o.Previous != nil:
		return refuse(o.Node+" has not applied the previous edit yet", "wait, or run "+advice.Run("service stop %s", s.Name))
	}
	return nil
}

// checkRequirements returns an error if the service requires an unknown service, or would wait
// for itself.
func (m *Machine) checkRequirements(op string, spec *Spec) error {
	for _, other := range spec.Requires() {
		if _, err := m.get(op, other); err != nil {
			return err
		}
	}
	if m.s.Services[spec.Name] == nil {
		return nil // no service can require one that does not exist yet
	}
	if path := m.pathTo(spec.Name, spec.Requires(), map[string]bool{}); path != nil {
		slices.Reverse(path)
		return &fsm.Error{
			Kind: fsm.KindRefused, Op: op, Object: spec.Name,
			Why: "circular dependency: " + spec.Name + " depends on " + strings.Join(path, " depends on "),
		}
	}
	return nil
}

// checkColocation returns an error if the service and one that must share its node exclude each other.
func (m *Machine) checkColocation(op string, spec *Spec) error {
	check := func(follower, leader *Spec) error {
		if !leader.Exclusive && !slices.Contains(leader.Apart, follower.Name) {
			return nil
		}
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: spec.Name,
			Next: "run " + advice.Run("service show %s", leader.Name),
			Why: follower.Name + " must run with " + leader.Name +
				", but their constraints do not allow them to share a node"}
	}
	if leader := m.s.Services[spec.With]; leader != nil {
		if err := check(spec, &leader.Spec); err != nil {
			return err
		}
	}
	if m.s.Services[spec.Name] == nil {
		return nil // no service can follow one that does not exist yet
	}
	for _, name := range slices.Sorted(maps.Keys(m.s.Services)) {
		if follower := m.s.Services[name]; follower.With == spec.Name {
			if err := check(&follower.Spec, spec); err != nil {
				return err
			}
		}
	}
	return nil
}

// pathTo returns a chain of requirements that leads from one of the services in from to goal,
// with goal first, or nil.
func (m *Machine) pathTo(goal string, from []string, seen map[string]bool) []string {
	for _, name := range from {
		if name == goal {
			return []string{name}
		}
		if s := m.s.Services[name]; s != nil && !seen[name] {
			seen[name] = true
			if path := m.pathTo(goal, s.Requires(), seen); path != nil {
				return append(path, name)
			}
		}
	}
	return nil
}
