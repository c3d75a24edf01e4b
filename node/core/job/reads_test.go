package job

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestReadLastsWhileItAdvancesAndIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads Reads[int]
		started, ended := 0, make(chan error, 10)
		// request waits 25 s for a read that advances every 10 s, and that hangs afterward if hangs is set.
		request := func(steps int, hangs bool) (int, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
			defer cancel()
			return reads.Do(ctx, t.Context(), fakeHost{}, Read[int]{Run: func(ctx context.Context, progressed func()) (int, error) {
				started++
				for i := 0; i < steps && ctx.Err() == nil; i++ {
					time.Sleep(10 * time.Second)
					progressed()
				}
				if hangs {
					<-ctx.Done()
				}
				ended <- context.Cause(ctx)
				return started, context.Cause(ctx)
			}})
		}
		inProgress := func(_ int, err error) {
			t.Helper()
			if err == nil || api.AsError(err).Reason != api.ReasonInProgress {
				t.Fatalf("got %v, want a read in progress", err)
			}
		}
		inProgress(request(7, false))
		inProgress(request(7, false))
		if n, err := request(7, false); n != 1 || err != nil || <-ended != nil {
			t.Errorf("the read returned %d and %v", n, err)
		}

		inProgress(request(1, true))
		if n, err := request(1, true); n != 2 || !errors.Is(err, context.DeadlineExceeded) || <-ended == nil {
			t.Errorf("a read that hangs returned %d and %v", n, err)
		}

		inProgress(request(100, false))
		if err := <-ended; err == nil {
			t.Error("a read that no request awaits has run to its end")
		}
	})
}
