package settings

import (
	"cmp"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks the invariants of the settings, and remembers what it needs of the previous state.
type checker struct {
	m               *Machine
	format, version invariants.Counter
	values          map[string]Value
}

func newChecker(m *Machine) invariants.Checker { return &checker{m: m, values: map[string]Value{}} }

// Size implements invariants.Sizer.
func (c *checker) Size() int { return len(c.m.s.Values) }

// Check implements invariants.Checker. A compare-and-set is safe only if no version is reused.
func (c *checker) Check() error {
	s := c.m.s
	for key, v := range s.Values {
		switch was, known := c.values[key]; {
		case v.Version <= v.Prev || v.Version > s.Version:
			return fmt.Errorf("setting %s has version %d, which must be above %d and at most %d", key, v.Version, v.Prev, s.Version)
		case known && (v.Version < was.Version || v.Version == was.Version && v.Value != was.Value):
			return fmt.Errorf("setting %s changed without a version above %d", key, was.Version)
		}
		c.values[key] = *v
	}
	return cmp.Or(c.format.Advance("the cluster format", uint64(s.Format)),
		c.version.Advance("the version of the settings", s.Version))
}
