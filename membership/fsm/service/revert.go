package service

import "cmp"

// FormatWithRevert is the cluster format that undoes an edit with which a service does not start.
const FormatWithRevert = 4

// fallbackAfter returns the value of Service.Fallback after a Define. Only resources that have run
// are worth returning to.
func fallbackAfter(s *Service, c *Define, changesResources bool) *Spec {
	switch {
	case !changesResources && s.Fallback != nil: // a revert must not undo this later edit
		return withResources(c.Spec, s.Fallback)
	case changesResources && c.Revertible && s.Owner != nil && s.Owner.Phase == Started:
		return new(s.Spec)
	}
	return nil
}

// withResources returns spec with the resources and the secrets of another configuration.
func withResources(spec Spec, from *Spec) *Spec {
	spec.Resources, spec.Sealed = from.Resources, from.Sealed
	return &spec
}

// revert restores the configuration from before an edit whose start has failed with f. The failure
// is not held against the node, which is about to start the service again.
func (m *Machine) revert(index uint64, s *Service, f Failure) {
	const op = "revert service"
	restored := s.Fallback
	if cmp.Or(m.checkRequirements(op, restored), m.checkColocation(op, restored)) != nil {
		restored = withResources(s.Spec, restored) // other services have changed since the edit
	}
	s.Spec, s.Version, s.Fallback, s.Reverted = *restored, index, nil, &f
	s.To = cmp.Or(s.To, f.Node)
}
