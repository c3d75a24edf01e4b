package placement

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

func TestIsolatedPrimary(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		paths    []string // of the host
		down     bool     // the other replicas are not running
		isolated []string // the other replicas that are cut off too
		minimum  int
		admitted bool
	}{
		"yields":                          {paths: []string{"n1", "n2", "n3"}},
		"yields if a host reaches one":    {paths: []string{"n1", "n3"}},
		"stays for a host with one path":  {paths: []string{"n1"}, admitted: true},
		"yields if it could not write":    {paths: []string{"n1"}, minimum: 2},
		"stays if the others are down":    {down: true, admitted: true},
		"yields if one other is cut off":  {isolated: []string{"n2"}},
		"stays if all others are cut off": {isolated: []string{"n2", "n3"}, admitted: true},
	} {
		w := newPlannerWorld()
		v := w.add("db", "n1", "n2", "n3")
		v.Config.MinInSync = c.minimum
		export(w.state, "iqn.t", v)
		w.use("a", 1, c.paths...)
		var g IsolationGuard
		alone := func(node string) error {
			next := v.Config.Clone()
			next.Epoch, next.Primary, next.ISR = next.Epoch+1, node, []string{node}
			return g.Check(env.Boot(time.Hour), v, node, &next, func(string) bool { return !c.down }, w.paths)
		}
		for _, node := range c.isolated {
			if alone(node) == nil {
				t.Errorf("%s: %s takes over although it is cut off", name, node)
			}
		}
		if err := alone("n1"); (err == nil) != c.admitted {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
