package storage

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
)

// linkCheck shares the result of one check of this node's replication link among all volumes.
type linkCheck struct {
	mu     sync.Mutex
	until  env.Boot // when cutOff expires
	cutOff bool
}

// isIsolated reports whether this node seems to be on the faulty side of the contest in a CAS. The leader
// then lets the other side go first (SAFETY §1.55).
func (rs *replicas) isIsolated(ctx context.Context, c *core.CAS) bool {
	if c.Contest == core.Uncontested {
		return false
	}
	if c.Contest == core.Outnumbered {
		return true
	}
	check, limit := &rs.linkCheck, rs.cfg.Times().TTL/10
	check.mu.Lock()
	defer check.mu.Unlock()
	if rs.clock.Now() >= check.until {
		own, others := rs.allAddrs()
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		check.cutOff = isCutOff(ctx, own, others, connectOnce)
		check.until = rs.clock.Now().Add(limit)
	}
	return check.cutOff
}

// allAddrs returns the replication addresses, on all networks, of this node and of each other active
// storage node.
func (rs *replicas) allAddrs() (own []string, others [][]string) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for node, addr := range rs.addrs {
		a := rs.want.members.Members[node].Addresses
		all := multihome.OnHosts(addr, multihome.Pair(a.Raft, a.Alt))
		if node == rs.want.node {
			own = all
		} else {
			others = append(others, all)
		}
	}
	return own, others
}

// isCutOff reports whether this node's own replication port is blocked, or whether this node reaches none
// of the others before ctx ends. One other node proves nothing, because its link may be the broken one. A
// node without replicas refuses the connection, which also shows that the network works.
func isCutOff(ctx context.Context, own []string, others [][]string, connect func(context.Context, string) error) bool {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// try connects to all addresses at once, and reports whether ok accepts any of the results.
	try := func(addrs []string, ok func(error) bool) bool {
		results := make(chan error, len(addrs))
		for _, addr := range addrs {
			wg.Go(func() { results <- connect(ctx, addr) })
		}
		for range addrs {
			if ok(<-results) {
				return true
			}
		}
		return false
	}
	if !try(own, func(err error) bool { return err == nil }) {
		return true
	}
	return len(others) > 1 &&
		!try(slices.Concat(others...), func(err error) bool { return err == nil || errors.Is(err, syscall.ECONNREFUSED) })
}

// connectOnce opens a TCP connection and closes it again.
func connectOnce(ctx context.Context, addr string) error {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}
