package verbs

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { noun((*app).serviceCmd) }

func serviceView() view[api.Service] {
	return view[api.Service]{
		kind: "Service",
		name: func(s api.Service) string { return s.Name },
		more: printServiceSettings,
		cols: []col[api.Service]{
			{head: "SERVICE", cell: func(s api.Service) string { return s.Name }},
			{head: "STATE", state: true, cell: func(s api.Service) string {
				if s.Frozen {
					return s.State + " (frozen)"
				}
				return s.State
			}},
			{head: "NODE", cell: func(s api.Service) string { return dash(s.Node) }},
			{head: "RESOURCES", cell: func(s api.Service) string {
				var out []string
				for _, r := range s.Resources {
					out = append(out, r.Type+":"+r.Name)
				}
				return dash(join(out))
			}},
			{head: "REASON", cell: func(s api.Service) string { return dash(s.Why) }},
			{head: "NODES", wide: true, cell: func(s api.Service) string { return dash(join(s.Nodes)) }},
			{head: "LAST FAILURE", wide: true, cell: func(s api.Service) string {
				if len(s.Failures) == 0 {
					return "-"
				}
				return s.Failures[len(s.Failures)-1]
			}},
			{head: "NEXT", wide: true, cell: func(s api.Service) string { return dash(s.Next) }},
		},
	}
}

// serviceWait polls a service until done returns true, and then prints the service. If the service
// cannot reach that state, it returns an error with the reason.
func (a *app) serviceWait(ctx context.Context, name string, done func(api.Service) bool) error {
	s, err := a.serviceUntil(ctx, name, done)
	if err != nil {
		return err
	}
	return printOne(a, s, serviceView())
}

func (a *app) serviceUntil(ctx context.Context, name string, done func(api.Service) bool) (api.Service, error) {
	s, err := poll.Until(ctx, shortWait(), reader(a, api.RouteGetService.With(api.ByName{Name: name})), func(s api.Service) (bool, error) {
		if ok := done(s); ok || !isBlocked(s) {
			return ok, nil
		}
		next := cmp.Or(s.Next, advice.Run("service show %s", name))
		if s.For == api.ForNode && s.Node == "" && len(s.Failures) > 0 {
			// The hint is "service start", which the user may have just run.
			next += ", after you have fixed the cause"
		}
		if s.State == api.ServiceDisabled { // the reason already mentions the state
			return false, api.Errorf(api.CodeInternal, next, "service %s is not running: %s", name, s.Why)
		}
		return false, api.Errorf(api.CodeInternal, next, "service %s is %s: %s", name, s.State, s.Why)
	})
	return s, orTimeout(err, api.Errorf(api.CodeTimeout, advice.Run("service show %s", name),
		"service %s is still %s: %s; the cluster keeps trying", name, s.State, dash(s.Why)))
}

// isBlocked reports whether a service makes no progress without outside intervention.
func isBlocked(s api.Service) bool {
	switch s.For {
	case api.ForPerson, api.ForStart, api.ForThaw, api.ForUnlock, api.ForNode, api.ForVolume:
		return true
	}
	return s.State == api.ServiceStuck
}

// serviceMove moves a service to node. If the service cannot run there, it withdraws the request,
// so that the service does not move unexpectedly later.
func (a *app) serviceMove(ctx context.Context, name, node string, force bool) error {
	was, err := call(ctx, a, api.RouteChangeService, withName(name, api.ServiceChange{To: node, Force: force}))
	if err != nil {
		return err
	}
	s, err := a.serviceUntil(ctx, name, func(s api.Service) bool {
		return isRunning(s) && (s.Node == node || s.For == api.ForNode || s.Run != was.Run && len(s.Failures) > 0)
	})
	if err != nil {
		return err
	}
	if s.Node == node {
		return printOne(a, s, serviceView())
	}
	if _, err := call(ctx, a, api.RouteChangeService, withName(name, api.ServiceChange{To: s.Node})); err != nil {
		return err
	}
	why := s.Why
	if why == "" {
		why = s.Failures[len(s.Failures)-1]
	}
	return api.Errorf(api.CodeConflict, advice.Run("service show %s", name),
		"service %s runs on %s, not on %s: %s", name, s.Node, node, why)
}

func (a *app) serviceChange(ctx context.Context, name string, c api.ServiceChange, done func(api.Service) bool) error {
	if _, err := call(ctx, a, api.RouteChangeService, withName(name, c)); err != nil {
		return err
	}
	return a.serviceWait(ctx, name, done)
}

func isRunning(s api.Service) bool { return s.State == api.ServiceStarted }

func (a *app) serviceCmd() *cobra.Command {
	yes, no := true, false
	list := a.listVerb("list", "List the services and their states", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListServices)
		if err != nil {
			return err
		}
		return printList(a, l, serviceView())
	})
	show := a.verb("show NAME", "Show the state, resources and settings of a service",
		func(ctx context.Context, args []string) error {
			s, err := call(ctx, a, api.RouteGetService, api.ByName{Name: args[0]})
			if err != nil {
				return err
			}
			return printOne(a, s, serviceView())
		})
	start := a.verb("start NAME", "Start a stopped service", func(ctx context.Context, args []string) error {
		return a.serviceChange(ctx, args[0], api.ServiceChange{Disabled: &no}, isRunning)
	})
	start.Long = `Start a stopped service. This also clears the record of the nodes on which the
service has failed.`
	stop := a.verb("stop NAME", "Stop a service and keep it stopped", func(ctx context.Context, args []string) error {
		return a.serviceChange(ctx, args[0], api.ServiceChange{Disabled: &yes},
			func(s api.Service) bool { return s.Node == "" })
	})
	var force bool
	move := a.verb("move NAME NODE", "Move a service to another node", func(ctx context.Context, args []string) error {
		return a.serviceMove(ctx, args[0], args[1], force)
	})
	move.Flags().BoolVar(&force, "force", false, "move the service even if the node is not ready for it")
	move.Long = `Move a service to another node once. The move does not create a placement
constraint, so the cluster may move the service again later.

The node first checks whether it could start the service. The move is refused if
it could not, or if one of its settings would change the meaning of a database's
data.

A service with --failback moves to a more preferred node the next time that such
a node returns after being offline.`
	restart := a.verb("restart NAME", "Restart a service on the same node", func(ctx context.Context, args []string) error {
		was, err := call(ctx, a, api.RouteGetService, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return a.serviceChange(ctx, args[0], api.ServiceChange{Restart: true}, func(s api.Service) bool {
			return isRunning(s) && s.Run != was.Run
		})
	})
	var off bool
	freeze := a.verb("freeze NAME", "Suspend the management of a service for maintenance",
		func(ctx context.Context, args []string) error {
			on := !off
			s, err := call(ctx, a, api.RouteChangeService, withName(args[0], api.ServiceChange{Frozen: &on}))
			if err != nil {
				return err
			}
			return printOne(a, s, serviceView())
		})
	freeze.Long = `Freeze a service so that you can work on it manually. The cluster ignores failed
checks, and does not start, stop or move the service, even if its node is lost.
The service still stops when clusterd stops on its node.

Use --off to unfreeze the service.`
	freeze.Flags().BoolVar(&off, "off", false, "unfreeze the service, so that the cluster manages it again")
	rm := a.verb("remove NAME", "Remove a stopped service", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteRemoveService, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "service "+args[0]+" is removed")
	})
	edit := a.withLongTimeout(a.serviceEditCmd())
	names := complete(a, api.RouteListServices, func(s api.Service) string { return s.Name })
	for _, c := range []*cobra.Command{show, edit, start, stop, move, restart, freeze, rm} {
		c.ValidArgsFunction = names
	}
	all := []*cobra.Command{list, show, a.withLongTimeout(a.serviceAddCmd()), edit, alias(start, "enable"),
		alias(stop, "disable"), move, restart, freeze,
		rm, a.servicePlanCmd()}
	all = append(all, a.serviceSnapshotCmd())
	return a.group(&cobra.Command{Use: "service", Short: "Manage highly available services",
		Aliases: []string{"services"}}, append(all, a.serviceControlCmds()...)...)
}

func (a *app) servicePlanCmd() *cobra.Command {
	var what []string
	c := a.verb("plan", "Simulate where services would run after a change", func(ctx context.Context, _ []string) error {
		l, err := call(ctx, a, api.RoutePlanServices, api.ServicePlanQuery{If: strings.Join(what, ",")})
		if err != nil {
			return err
		}
		return printList(a, l, view[api.ServicePlan]{
			kind: "ServicePlan",
			name: func(p api.ServicePlan) string { return p.Service },
			cols: []col[api.ServicePlan]{
				{head: "SERVICE", cell: func(p api.ServicePlan) string { return p.Service }},
				{head: "CURRENT", cell: func(p api.ServicePlan) string { return dash(p.Now) }},
				{head: "PLANNED", cell: func(p api.ServicePlan) string { return dash(p.Then) }},
				{head: "REASON", cell: func(p api.ServicePlan) string { return dash(p.Why) }},
			},
		})
	})
	c.Long = `Show where the services would run after the events in --if. An event is "NODE
down", "NODE standby", "NODE up", "locked" or "unlocked". Separate several
events with commas. The command changes nothing.`
	c.Example = `  clusteradm service plan --if "n1 down"`
	c.Flags().StringArrayVar(&what, "if", nil, "events to simulate, such as \"n1 down, n2 standby\"")
	return c
}
