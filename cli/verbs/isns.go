package verbs

import (
	"context"
	"net"
	"net/url"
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
			{head: "WHY", cell: func(s api.ISNSServer) string { return dash(s.Error) }},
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
			{head: "WHY", cell: func(r api.ISNSRegistration) string { return dash(r.Error) }},
		},
	}
}

func (a *app) isnsSet(ctx context.Context, q api.ISNSSet, done string) error {
	d, err := post[api.Done](ctx, a, api.PathISNS, q)
	if err != nil {
		return err
	}
	return a.printDone(d, done)
}

func (a *app) isnsCmd() *cobra.Command {
	yes, no := true, false
	show := a.verb("show", "show which nodes answer iSNS", func(ctx context.Context, _ []string) error {
		l, err := get[api.List[api.ISNSServer]](ctx, a, api.PathISNS)
		if err != nil {
			return err
		}
		return printList(a, l, isnsServerView())
	})
	enable := a.verb("enable", "have every storage node answer iSNS", func(ctx context.Context, _ []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Enabled: &yes}, "every storage node answers iSNS")
	})
	enable.Long = `Have every storage node answer iSNS, on port 3205 beside its portals. Hosts then find
the targets that they may log in to, with all portals, by asking one node:
iscsiadm -m discovery -t isns -p NODE. What other targets and hosts register is the
same on every node. iSNS proves nobody's name; only who may log in decides about data.`
	disable := a.verb("disable", "answer iSNS no more", func(ctx context.Context, _ []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Enabled: &no}, "no node answers iSNS")
	})
	clients := a.verb("clients", "list who has registered", func(ctx context.Context, _ []string) error {
		l, err := get[api.List[api.ISNSClient]](ctx, a, api.PathISNSClients)
		if err != nil {
			return err
		}
		return printList(a, l, isnsClientView())
	})
	remove := a.verb("remove CLIENT", "take a client out until it registers again", func(ctx context.Context, args []string) error {
		d, err := a.delete(ctx, api.PathISNSClients+"/"+url.PathEscape(args[0]))
		if err != nil {
			return err
		}
		return a.printDone(d, "client "+args[0]+" is out of the name service until it registers again")
	})
	remove.Long = `Remove the registration of an iSNS client. The client can register again. CLIENT is an
identifier from "clusteradm isns clients", or the @HASH that "clusteradm status" prints
for an identifier with special characters.`
	remove.ValidArgsFunction = complete(a, api.PathISNSClients, func(c api.ISNSClient) string { return c.ID })
	var off bool
	register := a.verb("register [SERVER[:PORT]]", "register the cluster's targets at another name server", func(ctx context.Context, args []string) error {
		if len(args) == 0 && !off {
			r, err := get[api.ISNSRegistration](ctx, a, api.PathISNSRegistration)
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
				if port, err = strconv.Atoi(p); err != nil {
					return usagef("clusteradm isns register --help", "isns register: %q is no port", p)
				}
			}
			q.Address, q.Port = &host, &port
		}
		d, err := post[api.Done](ctx, a, api.PathISNSRegistration, q)
		if err != nil {
			return err
		}
		return a.printDone(d, "recorded")
	})
	register.Long = `Register the cluster's targets at a name server of somebody else, and keep them up to
date there. Without SERVER it says how that goes. Nothing in the cluster waits for that
server, and it does not say who may log in.`
	register.Example = "  clusteradm isns register 192.0.2.5"
	register.Flags().BoolVar(&off, "off", false, "take them out there")
	return a.group(&cobra.Command{Use: "isns", Short: "the name service that tells hosts where targets are"},
		show, enable, disable, alias(clients, "list", "ls"), remove, register, a.isnsControlCmd(), a.isnsDomainCmd())
}

func (a *app) isnsControlCmd() *cobra.Command {
	list := a.verb("list", "list the control nodes", func(ctx context.Context, _ []string) error {
		l, err := get[api.List[api.ISNSControl]](ctx, a, api.PathISNSControl)
		if err != nil {
			return err
		}
		return printList(a, l, isnsControlView())
	})
	add := a.verb("add NAME ADDRESS", "let a host see and change everything by iSNS", func(ctx context.Context, args []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Allow: &api.ISNSControl{Name: args[0], From: args[1]}}, args[0]+" is a control node")
	})
	add.Long = `Let a host see and change everything by iSNS, discovery domains too. It is known by its
iSCSI name and the address, or network, that it comes from: anybody can claim a name.`
	add.Example = "  clusteradm isns control add iqn.1993-08.org.debian:01:abc 192.0.2.9"
	remove := a.verb("remove NAME ADDRESS", "end that", func(ctx context.Context, args []string) error {
		return a.isnsSet(ctx, api.ISNSSet{Deny: &api.ISNSControl{Name: args[0], From: args[1]}}, args[0]+" is no control node")
	})
	return a.group(&cobra.Command{Use: "control", Short: "hosts that administer by iSNS"}, alias(list, "ls"), add, remove)
}

func (a *app) isnsDomainCmd() *cobra.Command {
	list := a.verb("list", "list the discovery domains", func(ctx context.Context, _ []string) error {
		l, err := get[api.List[api.ISNSDomain]](ctx, a, api.PathISNSDomains)
		if err != nil {
			return err
		}
		return printList(a, l, isnsDomainView())
	})
	set := func(ctx context.Context, q api.ISNSDomainSet) error {
		d, err := post[api.ISNSDomain](ctx, a, api.PathISNSDomains, q)
		if err != nil {
			return err
		}
		return printOne(a, d, isnsDomainView())
	}
	add := a.verb("add DOMAIN MEMBER...", "put targets and hosts into a domain", func(ctx context.Context, args []string) error {
		return set(ctx, api.ISNSDomainSet{Name: args[0], Add: args[1:]})
	})
	add.Long = `Put targets and hosts into a domain, which is made if it is not there. A member sees
those that share a domain with it, and nobody else. Whoever is in no domain sees the
targets that it may log in to. MEMBER is an iSCSI name, or the end of a target's.`
	add.Example = "  clusteradm isns domain add mysql disks iqn.1993-08.org.debian:01:abc"
	remove := a.verb("remove DOMAIN [MEMBER...]", "take members out of a domain, or all of it away", func(ctx context.Context, args []string) error {
		if len(args) > 1 {
			return set(ctx, api.ISNSDomainSet{Name: args[0], Remove: args[1:]})
		}
		d, err := a.delete(ctx, api.PathISNSDomains+"/"+url.PathEscape(args[0]))
		if err != nil {
			return err
		}
		return a.printDone(d, "domain "+args[0]+" is deleted; its members are as any others")
	})
	add.Args, remove.Args = atLeast("DOMAIN", "MEMBER"), atLeast("DOMAIN")
	names := complete(a, api.PathISNSDomains, func(d api.ISNSDomain) string { return d.Name })
	add.ValidArgsFunction, remove.ValidArgsFunction = names, names
	return a.group(&cobra.Command{Use: "domain", Short: "who sees whom by iSNS", Aliases: []string{"domains"}}, alias(list, "ls"), add, remove)
}

// atLeast returns a validator that requires one argument for each word and allows more.
func atLeast(words ...string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) < len(words) {
			return usagef(c.CommandPath()+" --help", "%s: missing %s", what(c), strings.Join(words[len(args):], " "))
		}
		return nil
	}
}
