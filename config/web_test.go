package config

import "testing"

func TestDefaultWebPortYieldsToOtherListeners(t *testing.T) {
	t.Parallel()
	for replica, want := range map[string]string{"": "", "192.0.2.2:7426": "", "192.0.2.1:7426": "listen.replica",
		":7426": "listen.replica", "[::]:7426": "listen.replica"} {
		c := Default()
		c.Name, c.Listen.API, c.Listen.Replica = "n1", "192.0.2.1:7420", replica
		if got, errs := c.WebConflict(), c.check(); got != want || len(errs) != 0 {
			t.Errorf("with listen.replica %q, the conflict is %q, want %q; errors: %v", replica, got, want, errs)
		}
	}
}
