package raftlog

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// failingStable fails a number of writes.
type failingStable struct {
	raft.StableStore
	failures int
}

func (s *failingStable) SetUint64(key []byte, value uint64) error {
	if s.failures--; s.failures >= 0 {
		return syscall.EIO
	}
	return s.StableStore.SetUint64(key, value)
}

func TestTheTermIsSavedWhenTheDiskReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key, running := []byte("CurrentTerm"), false
		s := patientStore{&failingStable{raft.NewInmemStore(), 4}, zap.NewNop(), func() bool { return running }}
		if err := s.SetUint64(key, 7); !errors.Is(err, syscall.EIO) {
			t.Errorf("while Raft does not run: %v", err)
		}
		running = true
		if err := s.SetUint64(key, 7); err != nil {
			t.Error(err)
		}
		if term, err := s.GetUint64(key); term != 7 {
			t.Errorf("the saved term is %d: %v", term, err)
		}
	})
}
