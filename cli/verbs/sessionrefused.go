package verbs

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { subcommand("session", (*app).sessionRefusedCmd) }

func refusedLoginView() view[api.RefusedLogin] {
	return view[api.RefusedLogin]{
		kind: "RefusedLogin",
		name: func(r api.RefusedLogin) string { return r.Initiator },
		cols: []col[api.RefusedLogin]{
			{head: "INITIATOR", cell: func(r api.RefusedLogin) string { return r.Initiator }},
			{head: "ADDRESS", cell: func(r api.RefusedLogin) string { return r.Address }},
			{head: "TARGET", cell: func(r api.RefusedLogin) string { return dash(r.Target) }},
			{head: "NODES", wide: true, cell: func(r api.RefusedLogin) string { return join(r.Nodes) }},
			{head: "COUNT", right: true, cell: func(r api.RefusedLogin) string { return strconv.Itoa(r.Count) }},
			{head: "FIRST", wide: true, cell: func(r api.RefusedLogin) string { return when(r.First) }},
			{head: "LAST", cell: func(r api.RefusedLogin) string { return when(r.Last) }},
			{head: "CAUSE", cell: func(r api.RefusedLogin) string { return r.Cause }},
		},
	}
}

func (a *app) sessionRefusedCmd() *cobra.Command {
	c := a.listVerb("refused", "List the initiators whose login was refused recently", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListRefusedLogins)
		if err != nil {
			return err
		}
		if err := printList(a, l, refusedLoginView()); err != nil {
			return err
		}
		if len(l.Items) > 0 && !slices.Contains([]string{"json", "yaml", "name"}, a.format) {
			a.suggestAdmission(ctx, l.Items)
		}
		return nil
	})
	c.Long = `List the iSCSI logins that failed and the discoveries that found no target
within the last 24 hours, newest first, and the commands that admit the hosts.

A login disappears when it succeeds on the nodes that refused it, and a
discovery when a target allows the initiator. Each node keeps its 256 newest
entries in memory, so the entries of a node that is down are missing. COUNT is a
lower bound, because a node reports at most five failures of an address per
minute.`
	c.Example = "  clusteradm session refused\n  clusteradm session refused --filter auth_failed=true"
	return c
}

// maxAdmissions limits the commands that session refused suggests.
const maxAdmissions = 5

// suggestAdmission prints the commands that would admit refused initiators. It prints nothing if it
// cannot read the targets, because the list is complete without the suggestions.
func (a *app) suggestAdmission(ctx context.Context, refused []api.RefusedLogin) {
	targets, err := get(ctx, a, api.RouteListTargets)
	if err != nil {
		return
	}
	disks, err := get(ctx, a, api.RouteListDisks)
	if err != nil {
		return
	}
	// The ACL of a disk's target cannot be edited.
	commands := admissionCommands(refused, slices.DeleteFunc(targets.Items, func(t api.Target) bool {
		return slices.ContainsFunc(disks.Items, func(d api.Disk) bool { return d.Target == t.IQN })
	}))
	if len(commands) == 0 {
		return
	}
	fmt.Fprintln(a.Err, "next: if a host should use all LUNs of a target, admit it with its command:")
	for _, command := range commands[:min(len(commands), maxAdmissions)] {
		fmt.Fprintln(a.Err, " ", clean(command))
	}
	if more := len(commands) - maxAdmissions; more > 0 {
		fmt.Fprintf(a.Err, "  and %d more for other hosts or targets\n", more)
	}
}

// admissionCommands returns an acl add command for each initiator and each target that has refused it.
func admissionCommands(refused []api.RefusedLogin, targets []api.Target) (commands []string) {
	seen := map[string]bool{}
	for _, r := range refused {
		// The initiator has chosen its name, which acl add could take for a network.
		if l, err := parseACL("acl add", []string{r.Initiator}); r.AuthFailed || err != nil || len(l.Initiators) == 0 {
			continue
		}
		for _, t := range targets {
			missing := missingEntries(t.ACL, r)
			if len(missing) == 0 || r.Target != "" && r.Target != t.IQN {
				continue
			}
			if command := advice.Run("acl add %s %s", t.IQN, missing); !seen[command] {
				seen[command], commands = true, append(commands, command)
			}
		}
	}
	return commands
}

// missingEntries returns the entries that an ACL needs to allow an initiator. An ACL with only addresses
// gets no name, because its first name would lock out every other host. A closed ACL needs both kinds.
func missingEntries(l api.ACL, r api.RefusedLogin) (missing []string) {
	if l.Open {
		return nil
	}
	if (l.Closed || len(l.Initiators) > 0 || len(l.Addresses) == 0) && !slices.Contains(l.Initiators, r.Initiator) {
		missing = append(missing, r.Initiator)
	}
	from, err := netip.ParseAddr(r.Address)
	contains := func(network string) bool {
		p, err := netip.ParsePrefix(network)
		return err == nil && p.Contains(from)
	}
	if err == nil && (l.Closed || len(l.Addresses) > 0) && !slices.ContainsFunc(l.Addresses, contains) {
		missing = append(missing, r.Address)
	}
	return missing
}
