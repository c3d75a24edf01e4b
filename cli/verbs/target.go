package verbs

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func targetView() view[api.Target] {
	return view[api.Target]{
		kind: "Target",
		name: func(t api.Target) string { return t.IQN },
		cols: []col[api.Target]{
			{head: "TID", right: true, cell: func(t api.Target) string { return strconv.Itoa(t.TID) }},
			{head: "IQN", cell: func(t api.Target) string { return t.IQN }},
			{head: "LUNS", right: true, cell: func(t api.Target) string { return strconv.Itoa(len(t.LUNs)) }},
			{head: "ACL", cell: func(t api.Target) string { return aclText(t.ACL) }},
			{head: "SESSIONS", right: true, cell: func(t api.Target) string { return strconv.Itoa(t.Sessions) }},
			{head: "PORTALS", cell: func(t api.Target) string { return join(t.Portals) }},
			{head: "ADDRESS", wide: true, cell: func(t api.Target) string { return dash(join(t.Addresses)) }},
			{head: "REDIRECT", wide: true, cell: func(t api.Target) string { return redirectText(t) }},
			{head: "ALIAS", wide: true, cell: func(t api.Target) string { return dash(t.Alias) }},
			{head: "STATE", wide: true, cell: func(t api.Target) string {
				if t.Offline {
					return "offline: refuses logins"
				}
				return "ready"
			}},
		},
		more: func(w io.Writer, a *app, t api.Target) {
			if t.Access != "" {
				writeLines(w, "", t.Access)
			}
			if len(t.LUNs) > 0 {
				fmt.Fprintln(w)
				tableOf(a, t.LUNs, lunView()).write(w, "")
			}
		},
	}
}

func (a *app) targetCmd() *cobra.Command {
	var (
		req   api.TargetCreate
		force bool
	)
	create := a.verb("create NAME", "Create an iSCSI target", func(ctx context.Context, args []string) error {
		req.Name = args[0]
		if req.TID < 0 {
			return usagef("", "target create: invalid --tid %d: must not be negative", req.TID)
		}
		t, err := call(ctx, a, api.RouteCreateTarget, req)
		if err != nil {
			return err
		}
		a.warnAboutTarget(t)
		return printCreated(a, t, targetView(), briefTarget)
	})
	create.Long = `Create an iSCSI target. NAME is an IQN, or a short name from which an IQN is
generated.

No initiator can log in to a new target until you run "clusteradm acl add" or
"clusteradm acl open".`
	f := create.Flags()
	f.Var((*nonEmptyFlag)(&req.Address), "address",
		"give the target a floating `ADDRESS[/PREFIX]` for hosts with a single path (see \"target address\")")
	f.StringVar(&req.Alias, "alias", "", "set the TargetAlias, which initiators display")
	f.IntVar(&req.TID, "tid", 0, "target ID for tgtadm (default: the next free ID)")
	f.BoolVar(&req.IfNotExists, "if-not-exists", false, "succeed if the target already exists")

	list := a.listVerb("list", "List the targets", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListTargets)
		if err != nil {
			return err
		}
		return printList(a, l, targetView())
	})
	show := a.verb("show IQN", "Show a target and its LUNs", func(ctx context.Context, args []string) error {
		t, err := call(ctx, a, api.RouteGetTarget, api.OfTarget[api.None]{IQN: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, t, targetView())
	})
	del := a.verb("delete IQN", "Delete a target, and keep its volumes", func(ctx context.Context, args []string) error {
		if err := a.confirm(ctx, "delete target "+args[0]+" and close its sessions"); err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteDeleteTarget, api.TargetDelete{IQN: args[0], Force: force})
		if err != nil {
			return err
		}
		a.warn(d.Warning)
		return a.printDone(d, "target "+args[0]+" is deleted")
	})
	del.Flags().BoolVar(&force, "force", false,
		"delete the target even if it has LUNs; the LUNs are deleted, but their volumes are kept")
	var permanent, off bool
	redirect := a.verb("redirect IQN [PORTAL]", "Redirect the logins of a target to another portal",
		func(ctx context.Context, args []string) error {
			q := api.TargetSet{Params: map[string]string{api.RedirectAddress: "", api.RedirectPort: "", api.RedirectReason: ""}}
			if (len(args) == 2) == off {
				return usagef("", "target redirect: specify either a portal (ADDRESS or ADDRESS:PORT) or --off")
			}
			if !off {
				host, port, err := splitPortal(args[1])
				if err != nil {
					return err
				}
				q.Params[api.RedirectAddress], q.Params[api.RedirectPort] = host, port
				if permanent {
					q.Params[api.RedirectReason] = "Permanent"
				}
				for k, v := range q.Params {
					if err := api.CheckTargetParam(k, v); err != nil {
						return usagef("", "target redirect: %v", err)
					}
				}
			}
			t, err := call(ctx, a, api.RouteSetTarget, api.OfTarget[api.TargetSet]{IQN: args[0], Body: q})
			if err != nil {
				return err
			}
			return printOne(a, t, targetView())
		})
	redirect.Long = `Redirect initiators to another portal (ADDRESS or ADDRESS:PORT) when they log in
to a target. The redirect happens before authentication. The given portal itself
accepts logins, so you can name a portal of another node to send all new
sessions to that node. Existing sessions are not affected.`
	redirect.Flags().BoolVar(&permanent, "permanent", false, "send a permanent redirect, which initiators remember")
	redirect.Flags().BoolVar(&off, "off", false, "remove the redirect, and accept logins on every portal again")
	redirect.ValidArgsFunction = a.targets()
	show.ValidArgsFunction = a.targets()
	del.ValidArgsFunction = a.targets()
	return a.group(&cobra.Command{Use: "target", Short: "Manage iSCSI targets", Aliases: []string{"tgt"}}, create,
		list, show, a.targetAddressCmd(), redirect, del)
}

func redirectText(t api.Target) string {
	p, forever := api.RedirectOf(t.Params)
	if forever {
		p += " (permanent)"
	}
	return dash(p)
}

// splitPortal splits ADDRESS[:PORT]. An IPv6 address with a port must be in brackets.
func splitPortal(s string) (host, port string, err error) {
	if ip, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return ip.String(), "", nil
	}
	if !strings.Contains(s, ":") {
		return s, "", nil
	}
	host, port, err = net.SplitHostPort(s)
	if err != nil {
		return "", "", usagef("", "invalid portal %q: must be ADDRESS or ADDRESS:PORT, with an IPv6 address in brackets", s)
	}
	return host, port, nil
}

func (a *app) targets() completer {
	return complete(a, api.RouteListTargets, func(t api.Target) string { return t.IQN })
}
