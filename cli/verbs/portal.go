package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { noun((*app).portalCmd) }

func portalView() view[api.Portal] {
	return view[api.Portal]{
		kind: "Portal",
		name: func(p api.Portal) string { return p.Node + " " + p.Address },
		cols: []col[api.Portal]{
			{head: "NODE", cell: func(p api.Portal) string { return dash(p.Node) }},
			{head: "ADDRESS", cell: func(p api.Portal) string { return p.Address }},
			{head: "FROM", cell: func(p api.Portal) string { return p.From }},
			{head: "TAKEOVER", wide: true, cell: func(p api.Portal) string { return dash(p.Takeover) }},
			{head: "HOLDER", wide: true, cell: func(p api.Portal) string { return dash(p.Holder) }},
			{head: "TARGETS", wide: true, cell: func(p api.Portal) string { return dash(p.Targets) }},
			{head: "STATE", state: true, cell: func(p api.Portal) string { return p.State }},
			{head: "REASON", cell: func(p api.Portal) string { return dash(p.Error) }},
		},
	}
}

func (a *app) portalCmd() *cobra.Command {
	list := a.listVerb("list [NODE]", "List the addresses on which nodes accept iSCSI logins",
		func(ctx context.Context, args []string) error {
			l, err := get(ctx, a, api.RouteListPortals)
			if err != nil {
				return err
			}
			if len(args) == 1 {
				items := []api.Portal{}
				for _, p := range l.Items {
					if p.Node == args[0] {
						items = append(items, p)
					}
				}
				if len(items) == 0 {
					return api.Errorf(api.CodeNotFound, "clusteradm node list",
						"portal list: storage node %q not found", args[0])
				}
				l.Items = items
			}
			if l, err = selectItems(a, l); err != nil {
				return err
			}
			return printList(a, l, portalView())
		})
	list.Long = `List the addresses on which nodes accept iSCSI logins. FROM is "file" for a
portal from listen.iscsi in clusterd.toml, "cluster" for a portal from
"portal add", and "target" for a floating address from "target address", which
is listed under the node that has it now. STATE is one of:

  open     The portal accepts logins.
  opening  The portal is being opened.
  closed   The node has no target to serve yet.
  failed   The portal cannot be opened. REASON shows what is using the port.
  unknown  The node does not report its state.`
	add := a.verb("add NODE ADDRESS[:PORT]", "Add an iSCSI portal to a node", func(ctx context.Context, args []string) error {
		p, err := call(ctx, a, api.RouteAddPortal, api.PortalAdd{Node: args[0], Address: args[1]})
		if err != nil {
			return err
		}
		if p.State == "failed" {
			fmt.Fprintf(a.Err, "warning: the portal was added, but is not open yet: %s\n", clean(p.Error))
		}
		return printOne(a, p, portalView())
	})
	add.Long = `Add an address on which a node accepts iSCSI logins. No restart is needed. The
default port is 3260. Enclose an IPv6 address in brackets if you specify a port.

If the portal cannot be opened, the node retries every second. Its other portals
are not affected.`
	add.Example = "  clusteradm portal add n1 192.0.2.11\n  clusteradm portal add n1 [2001:db8::11]:3261"
	rm := a.verb("rm NODE ADDRESS[:PORT]", "Remove a portal that was added with \"portal add\"",
		func(ctx context.Context, args []string) error {
			d, err := call(ctx, a, api.RouteRemovePortal, api.OfPortal[api.None]{Node: args[0], Address: args[1]})
			if err != nil {
				return err
			}
			return a.printDone(d, "portal "+args[1]+" of "+args[0]+" is removed")
		})
	rm.Long = `Remove a portal that was added with "portal add". The portal accepts no new
logins. As with tgtd, existing sessions stay open. To close them, use
"clusteradm session kill".`
	over := a.verb("takeover NODE ADDRESS none|rst|serve", "Set how other nodes take over the address of a lost node",
		func(ctx context.Context, args []string) error {
			if args[2] != "none" && args[2] != "rst" && args[2] != "serve" {
				return usagef("", "portal takeover: invalid mode %q: must be none, rst or serve", args[2])
			}
			d, err := call(ctx, a, api.RouteSetPortalTakeover,
				api.OfPortal[api.PortalTakeover]{Node: args[0], Address: args[1], Body: api.PortalTakeover{Mode: args[2]}})
			if err != nil {
				return err
			}
			return a.printDone(d, "address "+args[1]+" of "+args[0]+": takeover mode is now "+args[2])
		})
	over.Long = `Set what happens to a portal address when its node is lost. ADDRESS is an IPv4
address without a port.

  rst    For hosts with multipath. Another node takes over the address for 20
         seconds and resets the connections to it. Hosts then switch paths
         immediately instead of waiting for a timeout.
  serve  For hosts without multipath. The address is a floating IP address for
         all targets. A target that a host uses there is bound to it, as with
         "target address". Do not configure this address on any machine.
  none   The address is not taken over. This is the default.

A node never takes over an address while another machine responds on it. If an
address in mode rst moves more than three times in 10 minutes, its takeover is
suspended for a period that grows each time.`
	over.Example = "  clusteradm portal takeover n1 192.0.2.11 rst\n  clusteradm portal takeover n1 192.0.2.100 serve"
	nodes := complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	list.ValidArgsFunction, add.ValidArgsFunction, rm.ValidArgsFunction, over.ValidArgsFunction = nodes, nodes, nodes, nodes
	return a.group(&cobra.Command{Use: "portal", Short: "Manage the iSCSI portals of the nodes",
		Aliases: []string{"portals"}}, list, add, rm, over)
}
