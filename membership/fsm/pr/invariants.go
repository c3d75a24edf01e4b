package pr

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks the invariants of the reservations.
type checker struct{ m *Machine }

func newChecker(m *Machine) invariants.Checker { return checker{m} }

// Size implements invariants.Sizer.
func (c checker) Size() int { return len(c.m.s.Volumes) }

// Check implements invariants.Checker.
func (c checker) Check() error {
	kept, _ := c.m.volumes.(interface{ IsDeleted(uuid string) bool })
	for id, v := range c.m.s.Volumes {
		if _, _, exists := c.m.volumes.Serving(id); !exists && (kept == nil || !kept.IsDeleted(id)) {
			return fmt.Errorf("volume %s has reservations, but does not exist", id)
		}
		if err := cmp.Or(v.checkRegistrations(), v.checkHolder(), v.checkSequence()); err != nil {
			return fmt.Errorf("reservations of volume %s: %w", id, err)
		}
	}
	return nil
}

func (v *Volume) checkRegistrations() error {
	seen := map[pr.Nexus]bool{}
	for _, r := range v.Registrations {
		switch {
		case r.Key == 0:
			return fmt.Errorf("%v is registered without a key", r.Nexus)
		case seen[r.Nexus]:
			return fmt.Errorf("%v is registered twice", r.Nexus)
		}
		seen[r.Nexus] = true
	}
	return nil
}

// checkHolder checks that a persistent reservation belongs to a registered nexus (SPC-4 5.13).
func (v *Volume) checkHolder() error {
	holds := func(r pr.Registration) bool { return pr.Victim{Nexus: r.Nexus, AllPorts: r.AllPorts}.Is(*v.Holder) }
	switch needsHolder := v.Type != 0 && !v.Type.AllRegistrants(); {
	case needsHolder != (v.Holder != nil):
		return fmt.Errorf("the reservation type %d does not match the holder %v", v.Type, v.Holder)
	case needsHolder && !slices.ContainsFunc(v.Registrations, holds):
		return fmt.Errorf("the holder %v is not registered", *v.Holder)
	case v.Type != 0 && len(v.Registrations) == 0:
		return errors.New("the volume is reserved, but has no registrations")
	}
	return nil
}

// checkSequence checks the numbers from which a worker derives the notices that it has missed.
func (v *Volume) checkSequence() error {
	if max(v.Horizon, v.LegacySeq, v.Last.At) > v.Seq {
		return fmt.Errorf("the record refers to a change after the latest change %d", v.Seq)
	}
	for i, n := range v.Notices {
		if n.At > v.Seq || i > 0 && n.At < v.Notices[i-1].At {
			return fmt.Errorf("the notice of change %d is out of order", n.At)
		}
	}
	return nil
}
