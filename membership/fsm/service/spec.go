package service

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// FormatWithEdits is the cluster format that can edit a running service, and that stores
// timeouts, check intervals and placement constraints.
const FormatWithEdits = 3

// Limits of a configuration. Release 0.2.0 had none, so they apply only to new definitions.
const (
	// MaxTimeout is the longest timeout of an action, and the longest check interval.
	MaxTimeout = 24 * time.Hour
	// MinTimeout is the shortest timeout of an action, and the shortest check interval.
	MinTimeout = time.Second
)

// Timeouts limit the actions of one resource. Zero selects the default of the resource's type.
type Timeouts struct {
	Start time.Duration `json:"start_ns,omitempty"`
	Stop  time.Duration `json:"stop_ns,omitempty"`
	Check time.Duration `json:"check_ns,omitempty"`
}

// Requires returns the services that must run before this service starts. The service stops
// before any of them stops.
func (s *Spec) Requires() []string {
	var out []string
	for _, name := range slices.Concat([]string{s.Depend, s.With}, s.After) {
		if name != "" && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// NeedsEditFormat reports whether the configuration uses a field that FormatWithEdits added.
func (s *Spec) NeedsEditFormat() bool {
	return s.Interval != 0 || len(s.After) > 0 || s.With != "" || len(s.Apart) > 0 || s.NoProbe || s.Sealed != nil ||
		s.listsSecrets() ||
		anyResource(s.Resources, func(r *Resource) bool { return r.Timeouts != Timeouts{} })
}

// anyResource reports whether match is true for a resource of the tree.
func anyResource(rs []Resource, match func(*Resource) bool) bool {
	for i := range rs {
		if match(&rs[i]) || anyResource(rs[i].Children, match) {
			return true
		}
	}
	return false
}

// SameResources reports whether two trees of resources are identical, including their timeouts.
// It does not compare which parameters are secret, nor their sealed values.
func SameResources(a, b []Resource) bool {
	return slices.EqualFunc(a, b, func(x, y Resource) bool {
		return x.Type == y.Type && x.Name == y.Name && x.Timeouts == y.Timeouts &&
			maps.Equal(x.Params, y.Params) && SameResources(x.Children, y.Children)
	})
}

// InUse returns the configuration with every resource that the owner may be running. While the
// owner applies an edit, those are the old and the new resources.
func (s *Service) InUse() *Spec {
	if s.Owner == nil || s.Owner.Previous == nil {
		return &s.Spec
	}
	both := s.Spec
	both.Resources = slices.Concat(s.Owner.Previous.Resources, s.Resources)
	return &both
}

// validateLimits checks the fields that FormatWithEdits added.
func (s *Spec) validateLimits() error {
	invalid := func(d time.Duration) bool { return d != 0 && (d < MinTimeout || d > MaxTimeout) }
	if invalid(s.Interval) || anyResource(s.Resources, func(r *Resource) bool {
		return invalid(r.Timeouts.Start) || invalid(r.Timeouts.Stop) || invalid(r.Timeouts.Check)
	}) {
		return fmt.Errorf("service %s: timeouts and the check interval must be between %v and %v",
			s.Name, MinTimeout, MaxTimeout)
	}
	if s.With == s.Name || slices.Contains(s.After, s.Name) || slices.Contains(s.Apart, s.Name) {
		return fmt.Errorf("service %s: a constraint must name another service", s.Name)
	}
	if s.Exclusive && s.With != "" {
		return fmt.Errorf("service %s cannot be exclusive and also run with %s", s.Name, s.With)
	}
	if slices.Contains(s.Apart, s.With) {
		return fmt.Errorf("service %s cannot run both with and apart from %s", s.Name, s.With)
	}
	return nil
}

// Allows reports whether the domain lets a node run its service.
func (d *Domain) Allows(node string) bool {
	_, member := d.Nodes[node]
	return member || !d.Restricted || len(d.Nodes) == 0
}
