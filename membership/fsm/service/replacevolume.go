package service

import (
	"maps"
	"slices"
)

// VolumeReplaced changes the resources that refer to a volume by the UUID old. The storage state machine
// calls it when a restored volume takes the identity of that volume.
func (m *Machine) VolumeReplaced(old, replacement string) {
	for _, s := range m.s.Services {
		s.Resources = withVolume(s.Resources, old, replacement)
		if s.Fallback != nil {
			s.Fallback = new(*s.Fallback) // readers share the old one
			s.Fallback.Resources = withVolume(s.Fallback.Resources, old, replacement)
		}
	}
}

// withVolume returns a copy of rs in which the volume old is replaced.
func withVolume(rs []Resource, old, replacement string) []Resource {
	rs = slices.Clone(rs)
	for i := range rs {
		r := &rs[i]
		if r.Params["volume"] == old {
			r.Params = maps.Clone(r.Params)
			r.Params["volume"] = replacement
		}
		r.Children = withVolume(r.Children, old, replacement)
	}
	return rs
}
