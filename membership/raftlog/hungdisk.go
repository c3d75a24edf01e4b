package raftlog

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// While a leader waits for its disk, Raft can neither grant leases nor transfer leadership. Other goroutines
// keep sending heartbeats, so no follower would start an election. A leader whose disk hangs therefore stops
// sending (SAFETY §2.17). That is always safe, because it looks like a failure of the network.

// hungHeartbeats is the time, in heartbeat timeouts, after which a write to the log counts as hung.
const hungHeartbeats = 10

var errLogHangs = errors.New("a write to the Raft log hangs, so this node lets the other voters elect a leader")

// watchedLog records when the current write to the log began. Only Raft's main loop appends entries.
type watchedLog struct {
	raft.LogStore
	clock env.Clock
	limit time.Duration
	began atomic.Int64 // an env.Boot, or 0 between writes
}

// StoreLogs implements raft.LogStore.
func (w *watchedLog) StoreLogs(logs []*raft.Log) error {
	w.began.Store(int64(w.clock.Now()))
	defer w.began.Store(0)
	return w.LogStore.StoreLogs(logs)
}

// StoreLog implements raft.LogStore.
func (w *watchedLog) StoreLog(log *raft.Log) error { return w.StoreLogs([]*raft.Log{log}) }

func (w *watchedLog) hangs() bool {
	began := env.Boot(w.began.Load())
	return began != 0 && w.clock.Now().Sub(began) > w.limit
}

// checkLog returns errLogHangs if this node must not send entries or heartbeats.
func (c *contacts) checkLog() error {
	if c.log != nil && c.log.hangs() && len(c.voters()) > 1 && !mutation.Off(mutation.HungLeaderIsSilent) {
		return errLogHangs
	}
	return nil
}
