package raftlog

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// Hears returns exactly the leader and the voters that are alive.
func TestHears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startInBubble(t, 3)
		l := c.leader()
		heard := func() []string { return slices.Sorted(slices.Values(l.Hears(2 * Fast.Heartbeat()))) }
		testwait.Until(t, "all three are heard", patience, func() bool {
			return slices.Equal(heard(), []string{"n1", "n2", "n3"})
		})

		for _, n := range c.nodes {
			if n != l {
				n.stop()
				testwait.Until(t, "the silence of one is noticed", patience,
					func() bool { return len(heard()) == 2 && !slices.Contains(heard(), n.name) })
				return
			}
		}
	})
}
