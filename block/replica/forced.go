package replica

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// GiveUp returns the configuration in which a volume continues after an operator has abandoned the
// dead replicas that the others are waiting for after a power loss. The running replicas stay in
// sync and determine which of them has the most data (SAFETY §1.29). The primary is one of them.
// GiveUp has no side effects.
func GiveUp(c *Config, primary string, dead func(node string) bool) Config {
	var keep []string
	for _, n := range c.ISR {
		if n == primary || !dead(n) && !mutation.Off(mutation.ReplicaKeepsLiving) {
			keep = append(keep, n)
		}
	}
	return Narrow(c, primary, keep)
}

// Narrow returns the next configuration, in which only the replicas in keep are in sync. One of
// them is named as the primary but has yet to take over. Narrow has no side effects.
func Narrow(c *Config, primary string, keep []string) Config {
	n := c.Clone()
	n.Epoch++
	n.Primary, n.Incarnation, n.ISR = primary, "", slices.Clone(keep)
	for _, o := range c.ISR {
		if !n.InSync(o) {
			n.Others = append(n.Others, core.Other{Node: o, State: "stale", Since: n.Epoch})
		}
	}
	if !n.InSync(n.Preferred) {
		n.Preferred = ""
	}
	return n
}
