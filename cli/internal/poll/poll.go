// Package poll has the loop with which all commands wait for the cluster. The loop continues after a
// temporary error, such as those of an election or a restart of clusterd, and ends at a refusal.
package poll

import (
	"context"
	"errors"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// maxInternal is the number of internal errors in a row that a Loop tolerates once a request has
// succeeded. A response that is cut off when clusterd exits causes such an error.
const maxInternal = 3

// Loop holds the settings of a wait.
type Loop struct {
	// Interval is the pause between two requests.
	Interval time.Duration
	// Request limits each request. If it is 0, only the context does.
	Request time.Duration
	// Patience is how long temporary errors may last. If it is 0, only the context limits that.
	Patience time.Duration
	// FirstMustSucceed ends the wait at any error of the first request. A command that has not reached
	// the cluster yet sets it, so that it reports a wrong address immediately.
	FirstMustSucceed bool
	// Tolerated is called with each error after which the loop continues. It may be nil.
	Tolerated func(error)
}

// Expired is the error of a wait whose context has ended. It wraps the error of the context.
type Expired struct {
	error
	// Last is the error of the last request, or nil if that request has succeeded. A request that the end
	// of the context has interrupted counts only if it was the first.
	Last error
}

func (e *Expired) Unwrap() error { return e.error }

// AsExpired returns err as an *Expired, or nil if it is another error.
func AsExpired(err error) *Expired {
	e, _ := errors.AsType[*Expired](err)
	return e
}

// temporary reports whether a request may succeed later without any action of the user.
func temporary(err error) bool {
	e := api.AsError(err)
	return e.Code == api.CodeUnreachable || e.Code == api.CodeNoQuorum || e.Code == api.CodeTimeout ||
		e.Reason == api.ReasonRateLimit
}

// Until calls read, and passes each result to done, until done returns true or an error. It returns the
// last result of read. Its error is that of done, an error of read that it does not tolerate, or an
// *Expired.
func Until[T any](ctx context.Context, l Loop, read func(context.Context) (T, error),
	done func(T) (bool, error)) (latest T, _ error) {
	var failure error
	internalLeft, lastAnswer := 0, time.Now()
	for first := true; ; first = false {
		switch value, err := readOnce(ctx, l.Request, read); {
		case err == nil:
			latest, failure, internalLeft, lastAnswer = value, nil, maxInternal, time.Now()
			if ok, err := done(value); ok || err != nil {
				return latest, err
			}
		case first && l.FirstMustSucceed:
			return latest, err
		case ctx.Err() != nil:
			if first {
				failure = err
			}
		case !temporary(err) && (api.AsError(err).Code != api.CodeInternal || internalLeft == 0),
			l.Patience > 0 && time.Since(lastAnswer) >= l.Patience:
			return latest, err
		default:
			failure = err
			if !temporary(err) {
				internalLeft--
			}
			if l.Tolerated != nil {
				l.Tolerated(err)
			}
		}
		select {
		case <-ctx.Done():
			return latest, &Expired{ctx.Err(), failure}
		case <-time.After(l.Interval):
		}
	}
}

func readOnce[T any](ctx context.Context, limit time.Duration, read func(context.Context) (T, error)) (T, error) {
	if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	return read(ctx)
}
