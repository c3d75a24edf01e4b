package raftlog

import (
	"sync"
	"testing"
)

// A cluster is moved to another network, where two of its nodes have swapped addresses. The Raft
// configuration still has the old addresses, and cannot be corrected until there is a leader.
func TestNodesThatMovedFindEachOther(t *testing.T) {
	var mu sync.Mutex
	at := map[string]string{}
	c := start(t, 3, func(cfg *Config) {
		cfg.Locate = LocatorFunc(func(node string) string {
			mu.Lock()
			defer mu.Unlock()
			return at[node]
		})
	})
	c.set("k", "before")
	for _, n := range c.nodes {
		n.stop()
	}
	a, b, d := c.nodes[0], c.nodes[1], c.nodes[2]
	a.addr, b.addr, d.addr = "", d.addr, b.addr // a gets a free port
	for _, n := range c.nodes {
		n.start()
		mu.Lock()
		at[n.name] = n.addr
		mu.Unlock()
	}
	c.set("moved", "yes")
	c.sameState()
	for _, n := range c.nodes {
		if got := value(n, "moved"); got != "yes" {
			t.Errorf("%s has %q", n.name, got)
		}
	}
}
