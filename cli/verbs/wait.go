package verbs

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
)

// pollInterval is the pause between two requests of a command that waits.
const pollInterval = 200 * time.Millisecond

// reader returns the function with which poll.Until repeats a request.
func reader[R any](a *app, request api.Request[R]) func(context.Context) (R, error) {
	return func(ctx context.Context) (R, error) { return send(ctx, a, request) }
}

// shortWait returns the loop for a wait that --timeout limits through its context.
func shortWait() poll.Loop { return poll.Loop{Interval: pollInterval} }

// longWait returns the loop for a wait without a limit. --timeout limits each request, and the time
// for which the cluster may be unavailable.
func (a *app) longWait() poll.Loop {
	return poll.Loop{Interval: pollInterval, Request: a.timeout, Patience: a.timeout}
}

// patientWait returns the loop for a wait that outlasts any outage, which it shows in bar.
func (a *app) patientWait(bar *progressBar) poll.Loop {
	return poll.Loop{Interval: pollInterval, Request: a.timeout,
		Tolerated: func(err error) { bar.note("waiting for the cluster: " + api.AsError(err).Message) }}
}

// explicitTimeout returns the context of a command that --timeout limits only if the user has set it.
func (a *app) explicitTimeout(c *cobra.Command) (context.Context, context.CancelFunc) {
	if c.Flags().Changed("timeout") {
		return context.WithTimeout(c.Context(), a.timeout)
	}
	return context.WithCancel(c.Context())
}

// orTimeout returns err, unless it means that the time of a wait has run out. It then returns the
// error of the last request if the cluster was unavailable, and otherwise timeout.
func orTimeout(err, timeout error) error {
	switch expired := poll.AsExpired(err); {
	case expired == nil:
		return err
	case expired.Last != nil:
		return expired.Last
	}
	return timeout
}
