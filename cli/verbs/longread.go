package verbs

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// minRepeatTime is the least time in which a repeated request can show that a read still advances.
const minRepeatTime = 2 * time.Second

// whileInProgress repeats a request for as long as the cluster reports that it is still reading, and ctx has time left.
func whileInProgress[R any](ctx context.Context, a *app, request func() (R, error)) (R, error) {
	for first := true; ; first = false {
		r, err := request()
		deadline, limited := ctx.Deadline()
		if err == nil || api.AsError(err).Reason != api.ReasonInProgress || limited && time.Until(deadline) < minRepeatTime {
			return r, err
		}
		if first {
			a.progressNote(api.AsError(err).Message)
		}
	}
}
