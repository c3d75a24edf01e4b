package verbs

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
)

// serviceEvacuateCmd is clusteradm service evacuate, which systemd runs when the node shuts down.
func (a *app) serviceEvacuateCmd() *cobra.Command {
	var off bool
	c := a.verb("evacuate", "Stop the services of this node before a shutdown", func(ctx context.Context, _ []string) error {
		return a.evacuate(context.WithoutCancel(ctx), !off) // the stop timeouts apply, not --timeout
	})
	c.Long = `Stop the services on this node so that they start on other nodes. The command
waits as long as their stop timeouts allow. The node accepts no services until
clusterd restarts or you run the command with --off.

To prepare a node for maintenance, use "clusteradm node drain" instead.`
	c.Hidden = true
	c.Flags().BoolVar(&off, "off", false, "allow this node to run services again")
	return c
}

func (a *app) evacuate(ctx context.Context, on bool) error {
	const requestTime = 30 * time.Second
	var deadline time.Time
	loop := poll.Loop{Interval: pollInterval, Request: requestTime, Patience: requestTime, FirstMustSucceed: true}
	_, err := poll.Until(ctx, loop, func(ctx context.Context) (api.ServiceEvacuation, error) {
		e, err := call(ctx, a, api.RouteEvacuateServices, api.ServiceEvacuation{On: on})
		// This request needs no quorum, so that code means that the node belongs to no cluster.
		if err != nil && (api.AsError(err).Code == api.CodeUnreachable || api.AsError(err).Code == api.CodeNoQuorum) {
			_, err = fmt.Fprintln(a.Err, "nothing to do:", api.AsError(err).Message)
		}
		return e, err
	}, func(e api.ServiceEvacuation) (bool, error) {
		if deadline.IsZero() {
			deadline = time.Now().Add(e.LimitNS)
		}
		if len(e.Waiting) > 0 && time.Now().After(deadline) {
			return false, api.Errorf(api.CodeTimeout, "clusteradm service list",
				"these services did not stop within their timeouts: %s", join(e.Waiting))
		}
		return len(e.Waiting) == 0, nil
	})
	return err
}
