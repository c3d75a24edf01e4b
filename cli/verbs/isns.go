package verbs

import (
	"context"
	"math"
	"net"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

func init() { noun((*app).isnsCmd) }

func isnsServerView() view[api.ISNSServer] {
	return view[api.ISNSServer]{
		kind: "ISNSServer",
		name: func(s api.ISNSServer) string { return s.Node },
		cols: []col[api.ISNSServer]{
			{head: "NODE", cell: func(s api.ISNSServer) string { return s.Node }},
			{head: "ADDRESS", cell: func(s api.ISNSServer) string { return s.Address }},
			{head: "STATE", state: true, cell: func(s api.ISNSServer) string { return s.State }},
			{head: "REASON", cell: func(s api.ISNSServer) string { return dash(s.Error) }},
		},
	}
}

func isnsClientView() view[api.ISNSClient] {
	return view[api.ISNSClient]{
		kind: "ISNSClient",
		name: func(c api.ISNSClient) string { return c.ID },
		cols: []col[api.ISNSClient]{
			{head: "CLIENT", cell: func(c api.ISNSClient) string { return c.ID }},
			{head: "FROM", cell: func(c api.ISNSClient) string { return c.From }},
			{head: "NODES", cell: func(c api.ISNSClient) string {
				var out []string
				for i, n := range c.Nodes {
					if i < len(c.Types) && c.Types[i] != "" {
						n += " (" + c.Types[i] + ")"
					}
					out = append(out, n)
				}
				return dash(join(out))
			}},
			{head: "PORTALS", wide: true, cell: func(c api.ISNSClient) string { return dash(join(c.Portals)) }},
		},
	}
}

func isnsDomainView() view[api.ISNSDomain] {
	return view[api.ISNSDomain]{
		kind: "ISNSDomain",
		name: func(d api.ISNSDomain) string { return d.Name },
		cols: []col[api.ISNSDomain]{
			{head: "DOMAIN", cell: func(d api.ISNSDomain) string { return d.Name }},
			{head: "MEMBERS", cell: func(d api.ISNSDomain) string { return dash(join(d.Members)) }},
		},
	}
}

func isnsControlView() view[api.ISNSControl] {
	return view[api.ISNSControl]{
		kind: "ISNSControl",
		name: func(c api.ISNSControl) string { return c.Name },
		cols: []col[api.ISNSControl]{
			{head: "NODE", cell: func(c api.ISNSControl) string { return c.Name }},
			{head: "FROM", cell: func(c api.ISNSControl) string { return c.From }},
		},
	}
}

func isnsRegistrationView() view[api.ISNSRegistration] {
	return view[api.ISNSRegistration]{
		kind: "ISNSRegistration",
		name: func(r api.ISNSRegistration) string { return dash(r.Address) },
		cols: []col[api.ISNSRegistration]{
			{head: "SERVER", cell: func(r api.ISNSRegistration) string { return dash(r.Address) }},
			{head: "PORT", cell: func(r api.ISNSRegistration) string { return strconv.Itoa(r.Port) }},
			{head: "STATE", state: true, cell: func(r api.ISNSRegistration) string {
				switch {
				case !r.Enabled:
					return "off"
				case r.Error != "":
					return "failed"
				}
				return "on"
			}},
			{head: "REASON", cell: func(r api.ISNSRegistration) string { return dash(r.Error) }},
		},
	}
}

func (a *app) isnsSet(ctx context.Context, q api.ISNSSet, done string) error {
	d, err := call(ctx, a, api.RouteSetISNS, q)
	if err != nil {
		return err
	}
	return a.printDone(d, done)
}

func (a *app) isnsCmd() *cobra.Command {
	yes, no := true, false
	show := a.verb("show", "Show the state of the iSNS server on each node", func(ctx context.Context, _ []string) error {
		l, err := get(ctx, a, api.RouteListISNSServers)
		if err != nil {
			return err
		}
		return printList(a, l, isnsServerView())
	})
	enable := a.verb("enable", "Start an iSNS server on every storage node", func(ctx context.Context, _ []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Enabled: &yes}, "the iSNS server is enabled on every storage node")
	})
	enable.Long = `Start an iSNS server on every storage node, on port 3205 of its portal
addresses. A host can then query any one node to discover the targets that it
may log in to, with all of their portals:

  iscsiadm -m discovery -t isns -p NODE

Registrations from other targets and hosts are replicated to every node. iSNS
does not authenticate names, so only the ACLs and CHAP accounts of a target
control access to its data.`
	disable := a.verb("disable", "Stop the iSNS server on all nodes", func(ctx context.Context, _ []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Enabled: &no}, "the iSNS server is disabled on all nodes")
	})
	clients := a.listVerb("clients", "List the registered iSNS clients", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListISNSClients)
		if err != nil {
			return err
		}
		return printList(a, l, isnsClientView())
	})
	remove := a.verb("remove CLIENT", "Remove the registration of an iSNS client",
		func(ctx context.Context, args []string) error {
			d, err := call(ctx, a, api.RouteRemoveISNSClient, api.ByID{ID: args[0]})
			if err != nil {
				return err
			}
			return a.printDone(d, "client "+args[0]+" is removed from iSNS until it registers again")
		})
	remove.Long = `Remove the registration of an iSNS client. The client can register again. CLIENT
is an identifier from "clusteradm isns clients", or the @HASH that "clusteradm
status" prints for an identifier with special characters.`
	remove.ValidArgsFunction = complete(a, api.RouteListISNSClients, func(c api.ISNSClient) string { return c.ID })
	var off bool
	register := a.verb("register [SERVER[:PORT]]", "Register the cluster's targets with an external iSNS server",
		func(ctx context.Context, args []string) error {
			if len(args) == 0 && !off {
				r, err := get(ctx, a, api.RouteGetISNSRegistration)
				if err != nil {
					return err
				}
				return printOne(a, r, isnsRegistrationView())
			}
			on := !off
			q := api.ISNSRegister{Enabled: &on}
			if len(args) == 1 {
				host, port := args[0], wire.Port
				if h, p, err := net.SplitHostPort(args[0]); err == nil {
					host = h
					if port, err = parseNumber(p, math.MinInt, math.MaxInt); err != nil {
						return usagef("clusteradm isns register --help", "isns register: invalid port %q: must be a number", p)
					}
				}
				q.Address, q.Port = &host, &port
			}
			d, err := call(ctx, a, api.RouteSetISNSRegistration, q)
			if err != nil {
				return err
			}
			return a.printDone(d, "the iSNS registration setting is saved")
		})
	register.Long = `Register the cluster's targets with an external iSNS server, and keep the
registration up to date. Without SERVER, the command shows the state of the
registration.

The cluster does not depend on the external server, and that server does not
control which initiators may log in.`
	register.Example = "  clusteradm isns register 192.0.2.5"
	register.Flags().BoolVar(&off, "off", false, "deregister the targets from the external server")
	return a.group(&cobra.Command{Use: "isns", Short: "Manage target discovery through iSNS"},
		show, enable, disable, alias(clients, "list", "ls"), remove, register, a.isnsControlCmd(), a.isnsDomainCmd())
}

func (a *app) isnsControlCmd() *cobra.Command {
	list := a.listVerb("list", "List the iSNS control nodes", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListISNSControl)
		if err != nil {
			return err
		}
		return printList(a, l, isnsControlView())
	})
	add := a.verb("add NAME ADDRESS", "Allow a host to read and change all iSNS objects",
		func(ctx context.Context, args []string) error {
			return a.isnsSet(ctx, api.ISNSSet{Allow: &api.ISNSControl{Name: args[0], From: args[1]}},
				args[0]+" is a control node")
		})
	add.Long = `Add an iSNS control node, which may read and change all iSNS objects, including
discovery domains. Any host can claim any iSCSI name, so a control node is
identified by both its NAME and the ADDRESS or network that it connects from.`
	add.Example = "  clusteradm isns control add iqn.1993-08.org.debian:01:abc 192.0.2.9"
	remove := a.verb("remove NAME ADDRESS", "Remove an iSNS control node", func(ctx context.Context, args []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Deny: &api.ISNSControl{Name: args[0], From: args[1]}},
			args[0]+" is no longer a control node")
	})
	return a.group(&cobra.Command{Use: "control", Short: "Manage iSNS control nodes"}, list, add, remove)
}

func (a *app) isnsDomainCmd() *cobra.Command {
	list := a.listVerb("list", "List the discovery domains", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListISNSDomains)
		if err != nil {
			return err
		}
		return printList(a, l, isnsDomainView())
	})
	set := func(ctx context.Context, q api.ISNSDomainSet) error {
		d, err := call(ctx, a, api.RouteSetISNSDomain, q)
		if err != nil {
			return err
		}
		return printOne(a, d, isnsDomainView())
	}
	add := a.verb("add DOMAIN MEMBER...", "Add targets and hosts to a discovery domain",
		func(ctx context.Context, args []string) error {
			return set(ctx, api.ISNSDomainSet{Name: args[0], Add: args[1:]})
		})
	add.Long = `Add targets and hosts to a discovery domain. The domain is created if it does
not exist. MEMBER is an iSCSI name, or the last part of a target's name.

A member of a domain discovers only the targets and hosts that share a domain
with it. A host that is not in any domain discovers the targets that it may log
in to.`
	add.Example = "  clusteradm isns domain add mysql disks iqn.1993-08.org.debian:01:abc"
	remove := a.verb("remove DOMAIN [MEMBER...]", "Remove members from a discovery domain, or delete the domain",
		func(ctx context.Context, args []string) error {
			if len(args) > 1 {
				return set(ctx, api.ISNSDomainSet{Name: args[0], Remove: args[1:]})
			}
			d, err := call(ctx, a, api.RouteRemoveISNSDomain, api.ByName{Name: args[0]})
			if err != nil {
				return err
			}
			return a.printDone(d, "domain "+args[0]+" is deleted, and no longer limits what its members discover")
		})
	add.Args, remove.Args = atLeast("DOMAIN", "MEMBER"), atLeast("DOMAIN")
	names := complete(a, api.RouteListISNSDomains, func(d api.ISNSDomain) string { return d.Name })
	add.ValidArgsFunction, remove.ValidArgsFunction = names, names
	return a.group(&cobra.Command{Use: "domain", Short: "Manage iSNS discovery domains", Aliases: []string{"domains"}},
		list, add, remove)
}

// atLeast returns a validator that requires one argument for each word and allows more.
func atLeast(words ...string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) < len(words) {
			return usagef(c.CommandPath()+" --help", "%s: missing %s", commandName(c), strings.Join(words[len(args):], " "))
		}
		return nil
	}
}
