package verbs

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// aclText formats an ACL for a table cell.
func aclText(l api.ACL) string {
	var s []string
	if l.Open {
		s = append(s, "open")
	} else if l.Closed {
		s = append(s, "closed")
	}
	for _, n := range l.Initiators {
		if account := l.Accounts[n]; account != "" {
			n += " as " + account
		}
		s = append(s, n)
	}
	s = append(s, l.Addresses...)
	if len(s) == 0 {
		return "none"
	}
	return strings.Join(s, ",")
}

// admitsNone reports whether an ACL refuses every login.
func admitsNone(l api.ACL) bool {
	return !l.Open && (l.Closed || len(l.Initiators)+len(l.Addresses) == 0)
}

// aclRow is one line of acl list.
type aclRow struct {
	Target string `json:"target"`
	Kind   string `json:"kind"` // open, closed, initiator, address
	Value  string `json:"value"`
	// Account is the only account with which this initiator may log in.
	Account string `json:"account,omitempty"`
}

func aclRows(ts []api.Target) []aclRow {
	rows := []aclRow{}
	for _, t := range ts {
		if t.ACL.Open {
			rows = append(rows, aclRow{Target: t.IQN, Kind: "open", Value: "everybody"})
		} else if t.ACL.Closed {
			rows = append(rows, aclRow{Target: t.IQN, Kind: "closed", Value: "nobody"})
		}
		for _, n := range t.ACL.Initiators {
			rows = append(rows, aclRow{Target: t.IQN, Kind: "initiator", Value: n, Account: t.ACL.Accounts[n]})
		}
		for _, n := range t.ACL.Addresses {
			rows = append(rows, aclRow{Target: t.IQN, Kind: "address", Value: n})
		}
	}
	return rows
}

func aclView() view[aclRow] {
	return view[aclRow]{
		kind: "ACL",
		name: func(r aclRow) string { return r.Target + " " + r.Value },
		cols: []col[aclRow]{
			{head: "TARGET", cell: func(r aclRow) string { return r.Target }},
			{head: "KIND", cell: func(r aclRow) string { return r.Kind }},
			{head: "ALLOWED", cell: func(r aclRow) string { return r.Value }},
			{head: "ACCOUNT", wide: true, cell: func(r aclRow) string { return cmp.Or(r.Account, "any") }},
		},
	}
}

// parseACL splits entries into initiator names (RFC 7143 §4.2.7: iqn., eui., naa.) and addresses.
func parseACL(cmd string, entries []string) (api.ACL, error) {
	var l api.ACL
	for _, e := range entries {
		low := strings.ToLower(e)
		if strings.HasPrefix(low, "iqn.") || strings.HasPrefix(low, "eui.") || strings.HasPrefix(low, "naa.") {
			l.Initiators = append(l.Initiators, low) // names are case-insensitive
			continue
		}
		if e == "ALL" && cmd != aclRemove { // tgt's keyword for all initiators
			return l, usagef("clusteradm acl open TARGET",
				"%s: %q is not an address; use acl open to allow all initiators", cmd, e)
		}
		plain := e
		if in, rest, ok := strings.Cut(e, "]"); ok && strings.HasPrefix(in, "[") { // IPv6 brackets, as in URLs
			plain = in[1:] + rest
		}
		if p, err := netip.ParsePrefix(plain); err == nil {
			l.Addresses = append(l.Addresses, p.Masked().String())
			continue
		}
		ip, err := netip.ParseAddr(plain)
		if err != nil && cmd == aclRemove { // tgtadm -Q accepts names of any form
			l.Initiators = append(l.Initiators, low)
			continue
		}
		if err != nil || ip.Zone() != "" {
			return l, usagef("clusteradm acl add --help",
				"%s: invalid entry %q: must be an initiator name (iqn., eui. or naa.), an IP address or a CIDR network", cmd, e)
		}
		l.Addresses = append(l.Addresses, netip.PrefixFrom(ip, ip.BitLen()).String())
	}
	return l, nil
}

const aclRemove = "acl remove"

func (a *app) aclCmd() *cobra.Command {
	change := func(ctx context.Context, c api.ACLChange) error {
		t, err := call(ctx, a, api.RouteChangeACL, c)
		if err != nil {
			return err
		}
		a.warn(t.Warning)
		if a.format != "table" && a.format != "wide" {
			return printOne(a, t, targetView())
		}
		fmt.Fprintf(a.Err, "the ACL of target %s is now: %s\n", t.IQN, clean(aclText(t.ACL)))
		if t.Access != "" && t.Warning == "" { // a warning has the same information
			writeLines(a.Err, t.Access)
		}
		if len(c.Add.Initiators)+len(c.Add.Addresses) > 0 {
			writeLines(a.Err, "next: "+nextForTarget(t))
		}
		return nil
	}
	var force, widen bool
	several := func(c *cobra.Command, run func(ctx context.Context, args []string) error) *cobra.Command {
		c.Args = func(c *cobra.Command, args []string) error {
			if len(args) == 0 || len(args) == 1 && !widen {
				return usagef(c.CommandPath()+" --help",
					"%s: specify the target and at least one initiator name, IP address or CIDR network", commandName(c))
			}
			return nil
		}
		c.RunE = func(c *cobra.Command, args []string) error {
			ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
			defer cancel()
			return run(ctx, args)
		}
		c.ValidArgsFunction = a.targets()
		return c
	}

	list := a.verb("list [IQN]", "List the initiators that may log in to each target",
		func(ctx context.Context, args []string) error {
			l, err := get(ctx, a, api.RouteListTargets)
			if err != nil {
				return err
			}
			ts := l.Items
			if len(args) == 1 {
				// this route accepts short names
				t, err := call(ctx, a, api.RouteGetTarget, api.OfTarget[api.None]{IQN: args[0]})
				if err != nil {
					return err
				}
				ts = []api.Target{t}
			}
			return printList(a, api.List[aclRow]{Stale: l.Stale, Index: l.Index, Items: aclRows(ts)}, aclView())
		})
	list.ValidArgsFunction = a.targets()

	var account string
	add := several(&cobra.Command{
		Use: "add IQN INITIATOR...", Short: "Allow initiators to log in to a target",
		Long: `Allow initiators to log in to a target. INITIATOR is an initiator name (iqn.,
eui. or naa.), an IP address or a CIDR network. If the ACL contains both names
and addresses, an initiator must match a name and an address. The first name or
the first address therefore locks out the hosts that it does not match, and the
command is refused if one of them is logged in.

Initiator names are not authenticated, so any host can claim any name. With
--account, the given names can log in only with that CHAP account. The account
must be bound to the target.`,
		Example: `  clusteradm acl add iqn.2026-11.example:disks iqn.1993-08.org.debian:01:abc 192.0.2.0/24
  clusteradm acl add iqn.2026-11.example:disks iqn.1993-08.org.debian:01:abc --account alice`,
	}, func(ctx context.Context, args []string) error {
		l, err := parseACL("acl add", args[1:])
		if err != nil {
			return err
		}
		if account != "" && len(l.Initiators) == 0 {
			return usagef("clusteradm acl add --help", "acl add: --account needs an initiator name")
		}
		for _, n := range l.Initiators {
			if account == "" {
				break
			}
			if l.Accounts == nil {
				l.Accounts = map[string]string{}
			}
			l.Accounts[n] = account
		}
		return change(ctx, api.ACLChange{Target: args[0], Add: l, Force: force})
	})
	add.Flags().StringVar(&account, "account", "", "require this CHAP account for the given initiator names")
	add.Flags().BoolVar(&force, "force", false, "add the entries even if that closes the sessions of other hosts")
	remove := several(&cobra.Command{
		Use: "remove IQN INITIATOR...", Short: "Remove initiators from the ACL of a target",
		Long: `Remove names or addresses from the ACL of a target, and close the sessions that
depend on them. A removal never admits an initiator.

If the ACL has both names and addresses, removing the last entry of one kind
closes the target until you add another entry of that kind. With --widen, the
remaining entries alone decide instead. To widen an ACL that is closed already,
give --widen without an INITIATOR.`,
		Example: `  clusteradm acl remove iqn.2026-11.example:disks iqn.1993-08.org.debian:01:abc
  clusteradm acl remove iqn.2026-11.example:disks 192.0.2.0/24 --widen`,
	}, func(ctx context.Context, args []string) error {
		l, err := parseACL(aclRemove, args[1:])
		if err != nil {
			return err
		}
		return change(ctx, api.ACLChange{Target: args[0], Remove: l, Widen: widen})
	})
	remove.Flags().BoolVar(&widen, "widen", false, "stop checking names or addresses when the last one is removed")
	var off bool
	open := a.verb("open IQN", "Allow any initiator to log in to a target", func(ctx context.Context, args []string) error {
		v := !off
		return change(ctx, api.ACLChange{Target: args[0], Open: &v})
	})
	open.Flags().BoolVar(&off, "off", false, "allow only the initiators in the ACL again")
	open.ValidArgsFunction = a.targets()
	return a.group(&cobra.Command{Use: "acl", Short: "Manage the access control lists (ACLs) of targets"},
		list, add, remove, open)
}
