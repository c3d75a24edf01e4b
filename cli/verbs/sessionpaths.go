package verbs

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() {
	subcommand("session", (*app).sessionPathsCmd)
	subcommand("session", (*app).sessionForgetCmd)
}

func hostPathsView() view[api.HostPaths] {
	return view[api.HostPaths]{
		kind: "HostPaths",
		name: func(h api.HostPaths) string { return h.Initiator },
		cols: []col[api.HostPaths]{
			{head: "INITIATOR", cell: func(h api.HostPaths) string { return h.Initiator }},
			{head: "TARGET", cell: func(h api.HostPaths) string { return h.Target }},
			{head: "LUNS", cell: func(h api.HostPaths) string {
				var numbers []string
				for _, n := range h.LUNs {
					numbers = append(numbers, strconv.Itoa(n))
				}
				return join(numbers)
			}},
			{head: "NODES", cell: func(h api.HostPaths) string { return join(h.Nodes) }},
			{head: "LOGGED-IN", cell: func(h api.HostPaths) string { return join(h.LoggedIn) }},
		},
	}
}

func (a *app) sessionPathsCmd() *cobra.Command {
	c := a.listVerb("paths", "List the nodes and LUNs that each initiator has used", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListHostPaths)
		if err != nil {
			return err
		}
		return printList(a, l, hostPathsView())
	})
	c.Long = `List the nodes at which each initiator has logged in, and the LUNs that it has
used. The cluster keeps these records after a logout. It uses them to notice a
host that has lost a volume, and to prefer the nodes that hosts reach. The hosts
of disks are listed by "clusteradm disk list" instead.`
	c.Example = "  clusteradm session paths"
	return c
}

func (a *app) sessionForgetCmd() *cobra.Command {
	var q api.HostPathsForget
	c := a.verb("forget INITIATOR", "Delete the recorded paths of an initiator", func(ctx context.Context, args []string) error {
		q.Initiator = args[0]
		d, err := call(ctx, a, api.RouteForgetHostPaths, q)
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	c.Long = `Delete the recorded paths of an initiator that was retired, or that no longer
uses some of its LUNs. The command closes no session. Whatever the initiator
still uses is recorded again. The command also allows a rollback although the
host has not logged out, so run it only if the host has no such LUN in use.`
	c.Example = "  clusteradm session forget iqn.2026-01.com.example:web1"
	c.Flags().StringVar(&q.Target, "target", "", "delete only the record for this target")
	return c
}
