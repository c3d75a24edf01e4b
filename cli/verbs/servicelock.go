package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// serviceControlCmds returns the verbs that affect all services, and the verb for a service whose
// node is lost.
func (a *app) serviceControlCmds() []*cobra.Command {
	lock := a.verb("lock", "Prevent all services from starting", func(ctx context.Context, _ []string) error {
		return a.lockServices(ctx, true)
	})
	lock.Long = `Prevent services from starting on any node until you run "clusteradm service
unlock". Use this for maintenance of the whole cluster.

Running services keep running. If the node of a service is lost or stopped, the
service does not fail over and stays stopped.`
	unlock := a.verb("unlock", "Allow services to start again", func(ctx context.Context, _ []string) error {
		return a.lockServices(ctx, false)
	})

	var q api.ServiceRelease
	release := a.verb("release NAME", "Confirm that a service is no longer running on its lost node",
		func(ctx context.Context, args []string) error {
			q.Operator = operator(a.Env)
			s, err := call(ctx, a, api.RouteReleaseService, withName(args[0], q))
			if err != nil {
				return err
			}
			return printOne(a, s, serviceView())
		})
	release.Long = `Confirm that no part of a service is running on its last node, so that the
service can start on another node. The cluster waits for this confirmation if it
cannot verify this itself. You must name the node with --confirm.

Check the node first, because two running instances of a service will corrupt
its data. To confirm that the whole node is down, use "clusteradm fence_manual".`
	release.Example = "  clusteradm service release db --confirm n1"
	release.Flags().StringVar(&q.Confirm, "confirm", "",
		"name of the node on which you have verified that the service is not running")
	release.Flags().StringVar(&q.Reason, "reason", "", "record how you verified that the service is not running")
	release.ValidArgsFunction = complete(a, api.RouteListServices, func(s api.Service) string { return s.Name })
	return []*cobra.Command{lock, unlock, release, a.serviceEvacuateCmd()}
}

func (a *app) lockServices(ctx context.Context, on bool) error {
	q := api.ServiceLock{Locked: on}
	if on {
		q.By = operator(a.Env)
	}
	l, err := call(ctx, a, api.RouteSetServiceLock, q)
	if err != nil {
		return err
	}
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, l)
	}
	text := "services are unlocked"
	if l.Locked {
		text = "services are locked: no service starts until you run clusteradm service unlock"
	}
	_, err = fmt.Fprintln(a.Err, text)
	return err
}

// nodeStandbyCmd returns the command clusteradm node standby.
func (a *app) nodeStandbyCmd() *cobra.Command {
	var off bool
	c := a.verb("standby NAME", "Move all services off a node for maintenance", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteSetStandby, withName(args[0], api.NodeStandby{On: !off}))
		if err != nil {
			return err
		}
		if off {
			return a.printDone(d, "node "+args[0]+" can run services again")
		}
		stay, err := a.waitForStandby(ctx, args[0])
		if err != nil {
			return err
		}
		for _, s := range stay {
			if s.Frozen && s.Why == "" { // a healthy service has no reason set
				s.Why = "it is frozen; to let it move, run " + advice.Run("service freeze --off %s", s.Name)
			}
			fmt.Fprintf(a.Err, "service %s remains on the node: %s\n", clean(s.Name), clean(s.Why))
		}
		return a.printDone(d, "node "+args[0]+" is in standby")
	})
	c.Long = `Put a node in standby for maintenance. Its services move to other nodes, and it
accepts no new services. The node remains a member and keeps serving its
volumes. A service that no other node can run remains on the node.

Use --off to end standby. Services move back automatically only if they have
--failback.`
	c.Example = "  clusteradm node standby n1\n  clusteradm node standby --off n1"
	c.Flags().BoolVar(&off, "off", false, "end standby, so that the node can run services again")
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}

// waitForStandby waits until a node in standby has handed over every service that another node can
// run, and returns the remaining services.
func (a *app) waitForStandby(ctx context.Context, node string) (stay []api.Service, err error) {
	var goes string
	_, err = poll.Until(ctx, shortWait(), reader(a, api.RouteListServices.With(api.None{})),
		func(l api.List[api.Service]) (bool, error) {
			stay, goes = nil, ""
			for _, s := range l.Items {
				switch {
				case s.Node != node:
				case s.Frozen, s.For != "" && s.For != api.ForNothing:
					stay = append(stay, s)
				default:
					goes = s.Name
				}
			}
			return goes == "", nil
		})
	return stay, orTimeout(err, api.Errorf(api.CodeTimeout, advice.Run("service show %s", goes),
		"node %s is in standby, but service %s has not moved off it yet", node, goes))
}
