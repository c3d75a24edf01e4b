package raftlog

import (
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// stableRetry is the time between two attempts to save the term.
const stableRetry = 500 * time.Millisecond

// patientStore repeats a failed write of the term, because hashicorp/raft panics if that write fails. A failing
// disk then stalls Raft as a hung disk does, and the process lives on to report the disk. Raft does not act on a
// term before the write has succeeded.
type patientStore struct {
	raft.StableStore
	log *zap.Logger
	// running reports whether Raft has started and is not shutting down. Otherwise a write fails at once.
	running func() bool
}

// SetUint64 implements raft.StableStore.
func (s patientStore) SetUint64(key []byte, value uint64) error {
	for first := true; ; first = false {
		err := s.StableStore.SetUint64(key, value)
		if err == nil || !s.running() {
			return err
		}
		if first {
			s.log.Error("cannot save the Raft term; this node does not vote until its disk works again", zap.Error(err))
		}
		time.Sleep(stableRetry)
	}
}
