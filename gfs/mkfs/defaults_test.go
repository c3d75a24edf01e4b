package mkfs

import (
	"testing"
	"time"
)

// TestZeroConfig checks that each filesystem gets its own UUID and creation time by default.
func TestZeroConfig(t *testing.T) {
	t.Parallel()
	began := time.Now().Unix()
	plan := func(c Config) *Layout {
		c.LockProto = "lock_nolock"
		l, err := Plan(c, 256<<20, Topology{})
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	a, b := plan(Config{}), plan(Config{})
	if a.UUID == ([16]byte{}) || a.UUID == b.UUID || a.Now < began {
		t.Errorf("UUIDs %x and %x, time %d", a.UUID, b.UUID, a.Now)
	}
	if c := plan(Config{UUID: a.UUID, Now: 1}); c.UUID != a.UUID || c.Now != 1 {
		t.Errorf("what was chosen: %x, %d", c.UUID, c.Now)
	}
}
