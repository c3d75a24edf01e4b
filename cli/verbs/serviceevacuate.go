package verbs

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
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
	for {
		rctx, cancel := context.WithTimeout(ctx, requestTime)
		e, err := post[api.ServiceEvacuation](rctx, a, api.PathServiceEvacuation, api.ServiceEvacuation{On: on})
		cancel()
		if err != nil {
			// This request needs no quorum, so that code means that the node belongs to no cluster.
			if code := api.AsError(err).Code; code == api.CodeUnreachable || code == api.CodeNoQuorum {
				_, err = fmt.Fprintln(a.Err, "nothing to do:", api.AsError(err).Message)
			}
			return err
		}
		if len(e.Waiting) == 0 {
			return nil
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(e.LimitNS)
		}
		if time.Now().After(deadline) {
			return api.Errorf(api.CodeTimeout, "clusteradm service list",
				"these services did not stop within their timeouts: %s", join(e.Waiting))
		}
		time.Sleep(200 * time.Millisecond)
	}
}
