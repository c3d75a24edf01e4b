package verbs

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// serviceOrders returns the verbs that affect all services, and the verb for a service whose node
// is lost.
func (a *app) serviceOrders() []*cobra.Command {
	lock := a.verb("lock", "let no service start, anywhere", func(ctx context.Context, _ []string) error {
		return a.lockServices(ctx, true)
	})
	lock.Long = `Let no service start, anywhere, until "clusteradm service unlock": for work on the whole
cluster. Services that run stay where they are. One whose node is lost, or stopped, stays off.`
	unlock := a.verb("unlock", "let services start again", func(ctx context.Context, _ []string) error {
		return a.lockServices(ctx, false)
	})

	var q api.ServiceRelease
	release := a.verb("release NAME", "say that nothing of a service runs on its lost node", func(ctx context.Context, args []string) error {
		q.Operator = operator(a.Env)
		s, err := post[api.Service](ctx, a, servicePath(args[0])+"/release", q)
		if err != nil {
			return err
		}
		return printOne(a, s, serviceView())
	})
	release.Long = `Say that nothing of a service runs on the node that had it last, so that it may start
elsewhere. The cluster waits for this word where it cannot know. Look first: two that run
at once destroy their data. --confirm names that node. To say it of a whole machine, use
clusteradm fence_manual.`
	release.Example = "  clusteradm service release db --confirm n1"
	release.Flags().StringVar(&q.Confirm, "confirm", "", "the node on which you have made sure of it")
	release.Flags().StringVar(&q.Reason, "reason", "", "how you made sure, for the record")
	release.ValidArgsFunction = complete(a, api.PathServices, func(s api.Service) string { return s.Name })
	return []*cobra.Command{lock, unlock, release, a.serviceEvacuateCmd()}
}

func (a *app) lockServices(ctx context.Context, on bool) error {
	q := api.ServiceLock{Locked: on}
	if on {
		q.By = operator(a.Env)
	}
	l, err := post[api.ServiceLock](ctx, a, api.PathServiceLock, q)
	if err != nil {
		return err
	}
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, l)
	}
	text := "services are unlocked"
	if l.Locked {
		text = "services are locked: none starts until clusteradm service unlock"
	}
	_, err = fmt.Fprintln(a.Err, text)
	return err
}

// nodeStandbyCmd returns the command clusteradm node standby.
func (a *app) nodeStandbyCmd() *cobra.Command {
	var off bool
	c := a.verb("standby NAME", "have a node give its services away, and take none", func(ctx context.Context, args []string) error {
		d, err := post[api.Done](ctx, a, api.PathNodes+"/"+url.PathEscape(args[0])+"/standby", api.NodeStandby{On: !off})
		if err != nil {
			return err
		}
		if off {
			return a.printDone(d, "node "+args[0]+" takes services again")
		}
		stay, err := a.leftOn(ctx, args[0])
		if err != nil {
			return err
		}
		for _, s := range stay {
			if s.Frozen && s.Why == "" { // a healthy service has no reason set
				s.Why = "it is frozen; clusteradm service freeze --off " + s.Name + " lets it go"
			}
			fmt.Fprintf(a.Err, "service %s stays: %s\n", clean(s.Name), clean(s.Why))
		}
		return a.printDone(d, "node "+args[0]+" is in standby")
	})
	c.Long = `Have a node give its services to others, and take none: for work on that machine. It stays
a member, with its volumes. A service that no other node can run stays where it is.
--off ends it; services do not come back by themselves, unless they were added with
--failback.`
	c.Example = "  clusteradm node standby n1\n  clusteradm node standby --off n1"
	c.Flags().BoolVar(&off, "off", false, "the node takes services again")
	c.ValidArgsFunction = complete(a, api.PathNodes, func(n api.Node) string { return n.Name })
	return c
}

// leftOn waits until a node in standby has handed over every service that another node can run, and
// returns the remaining services.
func (a *app) leftOn(ctx context.Context, node string) (stay []api.Service, err error) {
	for {
		l, err := get[api.List[api.Service]](ctx, a, api.PathServices)
		if err != nil {
			return nil, err
		}
		stay = nil
		goes := ""
		for _, s := range l.Items {
			switch {
			case s.Node != node:
			case s.Frozen, s.For != "" && s.For != api.ForNothing:
				stay = append(stay, s)
			default:
				goes = s.Name
			}
		}
		if goes == "" {
			return stay, nil
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return nil, api.Errorf(api.CodeTimeout, "clusteradm service show "+goes, "node %s is in standby, and service %s is still on it", node, goes)
		}
	}
}
