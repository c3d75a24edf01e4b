package storage

import (
	"context"
	"errors"
	"maps"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// linkCheck shares the result of one check of this node's replication link among all volumes.
type linkCheck struct {
	mu     sync.Mutex
	until  env.Boot // when cutOff expires
	cutOff bool
}

// isIsolated reports whether this node seems to be on the faulty side of the contest in a CAS. The leader
// then lets the other side go first (SAFETY §1.55).
func (w *worker) isIsolated(ctx context.Context, c *core.CAS) bool {
	if c.Contest == core.Uncontested || w.reps.format.Load() < ipc.FormatWithIsolation {
		return false
	}
	if c.Contest == core.Outnumbered {
		return true
	}
	check, limit := &w.reps.link, w.cfg.Times().TTL/10
	check.mu.Lock()
	defer check.mu.Unlock()
	if w.clock.Now() >= check.until {
		w.reps.mu.Lock()
		node, addrs := w.reps.want.node, maps.Clone(w.reps.addrs)
		w.reps.mu.Unlock()
		check.cutOff = isCutOff(ctx, node, addrs, limit, connectOnce)
		check.until = w.clock.Now().Add(limit)
	}
	return check.cutOff
}

// isCutOff reports whether the replication port of node is blocked, or whether node reaches none of the
// other nodes. One other node proves nothing, because its link may be the broken one. A node without
// replicas refuses the connection, which also shows that the network works. The function takes ownership
// of addrs.
func isCutOff(ctx context.Context, node string, addrs map[string]string, limit time.Duration,
	connect func(ctx context.Context, addr string) error) bool {
	own, known := addrs[node]
	if !known {
		return false // the node is not active, so the leader refuses its requests anyway
	}
	delete(addrs, node)
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	results := make(chan error, len(addrs))
	for _, addr := range addrs {
		wg.Go(func() { results <- connect(ctx, addr) })
	}
	if connect(ctx, own) != nil {
		return true
	}
	if len(addrs) < 2 {
		return false
	}
	for range addrs {
		if err := <-results; err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			return false
		}
	}
	return true
}

// connectOnce opens a TCP connection and closes it again.
func connectOnce(ctx context.Context, addr string) error {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}
