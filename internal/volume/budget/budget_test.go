package budget

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// withBudget runs a test with a fake clock, and lets the timers of the budget end afterward.
func withBudget(t *testing.T, test func(t *testing.T, b *Budget)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := new(Budget)
		test(t, b)
		if time.Sleep(time.Minute); b.active.Load() {
			t.Error("the timer is still running without any work")
		}
	})
}

func running(resyncs []*Resync) (indexes []int) {
	for i, r := range resyncs {
		if r.Window() > 0 {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func TestOrderOfResyncs(t *testing.T) {
	withBudget(t, func(t *testing.T, b *Budget) {
		var all []*Resync
		for _, d := range []Demand{{2, 1 << 30}, {1, 1 << 40}, {1, 1 << 39}, {2, 1 << 20}, {0, 1 << 41}} {
			all = append(all, b.Queue(Incoming, d, func() {}))
		}
		// One place serves the least redundant volume, and the other one the shortest resync.
		for _, step := range []struct{ want, end []int }{{[]int{3, 4}, []int{3, 4}}, {[]int{0, 2}, []int{2}}, {[]int{0, 1}, []int{0, 1}}} {
			open := slices.DeleteFunc(running(all), func(i int) bool { return !slices.Contains(b.resyncs[Incoming], all[i]) })
			if !slices.Equal(open, step.want) {
				t.Errorf("the resyncs %v are running, want %v", open, step.want)
			}
			for _, i := range step.end {
				all[i].Close()
			}
		}
	})
}

func TestStuckResyncGivesUpItsPlace(t *testing.T) {
	withBudget(t, func(t *testing.T, b *Budget) {
		var all []*Resync
		for i := range int64(3) {
			all = append(all, b.Queue(Incoming, Demand{1, 1<<30 + i}, func() {}))
			defer all[i].Close()
		}
		outgoing := b.Queue(Outgoing, Demand{2, 1 << 40}, func() {})
		defer outgoing.Close()
		if got := running(all); !slices.Equal(got, []int{0, 1}) || outgoing.Window() == 0 {
			t.Fatalf("the resyncs %v are running, and the outgoing one has the window %d", got, outgoing.Window())
		}
		for i := range int64(stuckAfter/time.Second) + 1 {
			all[0].Update(Demand{1, 1<<30 - (i+1)<<20})
			time.Sleep(time.Second)
		}
		if all[1].Window() != minWindow || all[2].Window() < minWindow {
			t.Errorf("the stuck resync has the window %d, and the next one %d", all[1].Window(), all[2].Window())
		}
	})
}

// stepTime returns how long eight concurrent steps of 10 ms take together.
func stepTime(t *testing.T, b *Budget) time.Duration {
	began := time.Now()
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if err := b.Step(t.Context(), minWindow, func() error { time.Sleep(10 * time.Millisecond); return nil }); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	return time.Since(began)
}

func TestStepsYield(t *testing.T) {
	const together, halfOfTheTime = 10 * time.Millisecond, 150 * time.Millisecond
	withBudget(t, func(t *testing.T, b *Budget) {
		if took := stepTime(t, b); took != together {
			t.Errorf("the steps took %v on an idle disk", took)
		}
		r := b.Queue(Incoming, Demand{1, 1 << 30}, func() {})
		if took := stepTime(t, b); took != halfOfTheTime {
			t.Errorf("the steps took %v next to a resync", took)
		}
		r.Close()
		for range 1000 {
			b.Observe(time.Millisecond)
		}
		time.Sleep(interval)
		if took := stepTime(t, b); took != halfOfTheTime {
			t.Errorf("the steps took %v next to hosts", took)
		}
	})
}

func TestHungStepHoldsUpOthersOnlyBriefly(t *testing.T) {
	withBudget(t, func(t *testing.T, b *Budget) {
		done, _ := b.Acquire(t.Context(), maxStepBytes)
		defer done()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := b.Acquire(ctx, Piece); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a step beyond the budget has returned %v", err)
		}
		if took := stepTime(t, b); took > hungAfter {
			t.Errorf("the steps have waited for %v", took)
		}
	})
}

// bubbleClock follows the fake time of a synctest bubble.
type bubbleClock struct {
	env.Real
	began time.Time
}

func (c bubbleClock) Now() env.Boot { return env.Boot(time.Hour + time.Since(c.began)) }

func TestWalkFollowsTheData(t *testing.T) {
	const size = 4<<40 + 512
	data := []int64{0, 5 * Piece, 6 * Piece, 1 << 40, 4 << 40}
	withBudget(t, func(t *testing.T, b *Budget) {
		var mu sync.Mutex
		var checked []int64
		lookups, done, began := 0, int64(0), time.Now()
		w := Walk{Budget: b, Clock: bubbleClock{began: began}, From: Piece + 1, Size: size, Rate: Piece,
			Hole: func(_ context.Context, off, n int64) (int64, error) {
				lookups++
				next, _ := slices.BinarySearch(data, off)
				return min(data[next]-off, n), nil
			},
			Check: func(_ context.Context, off, _ int64) error {
				mu.Lock()
				defer mu.Unlock()
				checked = append(checked, off)
				return nil
			},
			Advance: func(to int64) { done = to }}
		if err := w.Run(t.Context()); err != nil || done != size || !slices.Equal(checked, data[1:]) {
			t.Errorf("the walk has checked %v and ended at %d: %v", checked, done, err)
		}
		if took := time.Since(began).Round(time.Second); lookups > size/maxSkip+20 || took != 3*time.Second {
			t.Errorf("the walk needed %d lookups and %v for 3 MiB at 1 MiB/s", lookups, took)
		}
	})
}

// The progress of a walk never passes a piece that has failed, although later pieces are checked concurrently.
func TestWalkStopsAtTheFirstFailure(t *testing.T) {
	withBudget(t, func(t *testing.T, b *Budget) {
		failure, done := errors.New("failure"), int64(0)
		var inProgress atomic.Int64
		w := Walk{Budget: b, Clock: env.Real{}, Size: 100 * Piece, Advance: func(to int64) { done = to },
			Hole: func(context.Context, int64, int64) (int64, error) { return 0, nil },
			Check: func(_ context.Context, off, _ int64) error {
				inProgress.Add(1)
				defer inProgress.Add(-1)
				if off == 7*Piece {
					time.Sleep(time.Second)
					return failure
				}
				return nil
			}}
		if err := w.Run(t.Context()); !errors.Is(err, failure) || done != 7*Piece || inProgress.Load() != 0 {
			t.Errorf("the walk has ended at %d with %d checks in progress: %v", done, inProgress.Load(), err)
		}
	})
}
