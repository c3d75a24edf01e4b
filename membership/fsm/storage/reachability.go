package storage

// ReachedAt reports whether hosts can find a target's LUNs on a storage node. That is the case if
// the node exposes ports for one of the target's volumes, or if the target has no LUNs yet.
func (s *State) ReachedAt(t *Target, node string) bool {
	for _, l := range t.LUNs {
		if v := s.Volumes[l.Volume]; v != nil && v.Shown(node) {
			return true
		}
	}
	return len(t.LUNs) == 0
}
