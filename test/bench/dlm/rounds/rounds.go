// Package rounds makes clients repeat an operation for a fixed time and reports the count and the
// latency. The lock benchmark measures every system with it.
package rounds

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"
)

// Result is the result of a run.
type Result struct {
	Rounds int           `json:"rounds"`
	Took   time.Duration `json:"took"`
	P50    time.Duration `json:"p50"` // of a round
	P99    time.Duration `json:"p99"`
}

// Rate returns the number of rounds per second, summed over all clients.
func (r Result) Rate() float64 { return float64(r.Rounds) / r.Took.Seconds() }

// warm sets the warm-up, which lasts 1/warm of the run's duration and is not measured.
const warm = 4

// Run makes clients 0 to n-1 call once repeatedly for the duration d, and stops at the first error.
// The clients share one CPU, which leaves the others to the system being measured.
func Run(
	ctx context.Context, n int, d time.Duration, once func(ctx context.Context, client int) error,
) (Result, error) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	begin := time.Now().Add(d / warm)
	end := begin.Add(d)
	times := make([][]time.Duration, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			for at := time.Now(); at.Before(end); {
				if err := once(ctx, i); err != nil {
					cancel(err)
					return
				}
				now := time.Now()
				if at.After(begin) && now.Before(end) {
					times[i] = append(times[i], now.Sub(at))
				}
				at = now
			}
		})
	}
	wg.Wait()
	if err := context.Cause(ctx); err != nil {
		return Result{}, err
	}

	all := slices.Concat(times...)
	if len(all) == 0 {
		return Result{}, errors.New("no round completed in time")
	}
	slices.Sort(all)
	return Result{Rounds: len(all), Took: d, P50: all[len(all)/2], P99: all[len(all)*99/100]}, nil
}
