package service

import "slices"

// FormatWithPlacementCheck is the first cluster format with version 2 of Place.
const FormatWithPlacementCheck = 4

// hasLateConflict reports whether a service that cannot share a node with s was placed on c.Node after the
// leader planned c. The leader plans again when a commit times out, but that commit may still succeed
// (SAFETY §8.25).
func (m *Machine) hasLateConflict(s *Service, c *Place) bool {
	if c.NextSeq == 0 {
		return false
	}
	claims := s.InUse().Claims()
	for _, other := range m.s.Services {
		if o := other.Owner; o == nil || o.Node != c.Node || o.Seq < c.NextSeq {
			continue
		}
		if s.Exclusive || other.Exclusive || slices.Contains(s.Apart, other.Name) || slices.Contains(other.Apart, s.Name) ||
			slices.ContainsFunc(other.InUse().Claims(), func(x Claim) bool { return slices.Contains(claims, x) }) {
			return true
		}
	}
	return false
}
