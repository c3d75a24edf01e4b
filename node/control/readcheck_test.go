package control

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Concurrent callers share one check, and no caller gets the result of a check that began before
// its call.
func TestBatchedChecksAreSharedAndFresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p checkBatcher
		var wg, callers sync.WaitGroup
		var clock, made atomic.Int64 // counters; clock ticks once per event
		var began atomic.Int64       // start time of the most recently finished check
		prove := func() error {
			at := clock.Add(1)
			time.Sleep(time.Millisecond)
			began.Store(at)
			made.Add(1)
			return nil
		}
		for range 50 {
			callers.Go(func() {
				for range 20 {
					asked := clock.Add(1)
					if err := p.wait(t.Context(), &wg, prove); err != nil {
						t.Error(err)
					}
					if b := began.Load(); b < asked {
						t.Errorf("asked at %d, and the proof began at %d", asked, b)
					}
				}
			})
		}
		callers.Wait()
		wg.Wait()
		if n := made.Load(); n < 20 || n > 200 {
			t.Errorf("%d proofs for 50 who asked 20 times", n)
		}
	})
}

func TestBatchedCheckFailsOrHangs(t *testing.T) {
	var p checkBatcher
	var wg sync.WaitGroup
	defer wg.Wait()
	deposed := errors.New("deposed")
	if err := p.wait(t.Context(), &wg, func() error { return deposed }); !errors.Is(err, deposed) {
		t.Errorf("got %v", err)
	}
	wg.Wait()
	hang := make(chan struct{})
	defer close(hang)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := p.wait(ctx, &wg, func() error { <-hang; return nil }); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
}
