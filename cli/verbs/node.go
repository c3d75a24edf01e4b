package verbs

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func (a *app) nodeView() view[api.Node] {
	return view[api.Node]{
		kind: "Node",
		name: func(n api.Node) string { return n.Name },
		cols: []col[api.Node]{
			{head: "NAME", cell: func(n api.Node) string { return n.Name }},
			{head: "STATE", state: true, cell: nodeState},
			{head: "VOTE", state: true, cell: func(n api.Node) string { return dash(n.Vote) }},
			{head: "ROLES", cell: func(n api.Node) string { return join(n.Roles) }},
			{head: "CONTROL", state: true, cell: func(n api.Node) string { return dash(n.Control) }},
			{head: "WORKERS", cell: workers},
			{head: "LEASE", right: true, cell: lease},
			{head: "SINCE", cell: func(n api.Node) string { return a.ago(n.Since) }},
			{head: "ADDRESS", cell: nodeAddress},
			{head: "LABELS", wide: true, cell: func(n api.Node) string { return formatLabels(n.Labels) }},
			{head: "INDEX", wide: true, right: true, cell: func(n api.Node) string { return strconv.Itoa(n.Index) }},
			{head: "INCARNATION", wide: true, right: true, cell: func(n api.Node) string {
				return strconv.FormatUint(n.Incarnation, 10)
			}},
			{head: "API", wide: true, cell: func(n api.Node) string { return dash(n.API) }},
			{head: "RAFT", wide: true, cell: func(n api.Node) string { return dash(n.Raft) }},
			{head: "GOSSIP", wide: true, cell: func(n api.Node) string { return dash(n.Gossip) }},
			{head: "PORTALS", wide: true, cell: func(n api.Node) string { return join(n.Portals) }},
			{head: "INITIATOR", wide: true, cell: func(n api.Node) string { return dash(n.Initiator) }},
			{head: "LOGIN", wide: true, cell: func(n api.Node) string {
				switch {
				case n.Initiator == "":
					return "-"
				case n.CHAP:
					return "CHAP"
				}
				return "name only"
			}},
			{head: "BOOT-ID", wide: true, cell: func(n api.Node) string { return dash(n.BootID) }},
			{head: "FORMAT", wide: true, right: true, cell: func(n api.Node) string {
				return strconv.FormatUint(uint64(n.Format), 10)
			}},
			{head: "WATCHDOG", wide: true, cell: selfFence},
			{head: "QUORUM-DISK", wide: true, cell: quorumDisk},
			{head: "REASON", wide: true, cell: func(n api.Node) string { return dash(n.Reason) }},
			{head: "VOLUME-FREE", wide: true, cell: func(n api.Node) string { return space(n.Space) }},
			{head: "DATA-FREE", wide: true, cell: func(n api.Node) string { return space(n.DataSpace) }},
		},
		more: func(w io.Writer, a *app, n api.Node) {
			if len(n.Workers) == 0 {
				return
			}
			t := &table{colors: a.colors(a.Out)}
			t.head("WORKER", false, false)
			t.head("STATE", false, true)
			t.head("PID", true, false)
			t.head("UP", true, false)
			t.head("INDEX", true, false)
			t.head("INCARNATION", false, false)
			for _, k := range slices.Sorted(maps.Keys(n.Workers)) {
				wk := n.Workers[k]
				t.row(k, wk.State, strconv.Itoa(wk.PID), a.ago(wk.Started), strconv.FormatUint(wk.Index, 10),
					dash(wk.Incarnation))
			}
			fmt.Fprintln(w)
			t.write(w, "")
		},
	}
}

// workers formats the workers of a node for a table cell, such as "storage serving, locks idle".
func workers(n api.Node) string {
	var s []string
	for _, k := range slices.Sorted(maps.Keys(n.Workers)) {
		s = append(s, k+" "+n.Workers[k].State)
	}
	return dash(strings.Join(s, ", "))
}

func lease(n api.Node) string {
	if n.LeaseLeft <= 0 {
		return "-"
	}
	return span(n.LeaseLeft)
}

func (a *app) nodeCmd() *cobra.Command {
	list := a.listVerb("list", "List the nodes of the cluster", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListNodes)
		if err != nil {
			return err
		}
		return printList(a, l, a.nodeView())
	})
	show := a.verb("show NAME", "Show the details of a node", func(ctx context.Context, args []string) error {
		n, err := call(ctx, a, api.RouteGetNode, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, n, a.nodeView())
	})
	remove := a.verb("remove NAME", "Remove a node that has left the cluster or is fenced",
		func(ctx context.Context, args []string) error {
			if err := a.confirm(ctx, "remove node "+args[0]+" from the cluster"); err != nil {
				return err
			}
			d, err := call(ctx, a, api.RouteRemoveNode, api.ByName{Name: args[0]})
			if err != nil {
				return err
			}
			return a.printDone(d, "node "+args[0]+" is removed")
		})
	remove.Long = `Remove a node that has left the cluster or is fenced. The cluster no longer
admits the node.

A node that was stolen, sold or simply turned off still has the cluster's keys
on its disk. Anyone who reads these keys can decrypt the CHAP secrets in a copy
of the Raft log. A node with the voter role, except a witness, also has the CA
key, which grants everything that root on a node can do.
Unless the disk has been destroyed, run "clusteradm cluster rotate-keys". A node
that leaves with "clusteradm leave" erases its keys.`
	address := a.verb("address NAME HOST[:PORT]", "Set the new address of a node that has moved",
		func(ctx context.Context, args []string) error {
			d, err := call(ctx, a, api.RouteSetNodeAddress,
				withName(args[0], api.NodeAddress{Address: args[1]}))
			if err != nil {
				return err
			}
			return a.printDone(d, "node "+args[0]+" will be contacted at "+args[1])
		})
	address.Long = `Set the address at which this node contacts another member. PORT is the API
port, and is needed only if it has changed (the default is 7420).

A node that moves announces its new address automatically, as long as the other
nodes are still reachable at their old addresses. If the whole cluster moves,
the nodes cannot find each other. In that case, start clusterd on all nodes, and
run this command on one node for each of the other nodes. The nodes then
exchange the remaining addresses automatically.`
	address.Example = "  clusteradm node address n2 10.1.0.2"
	names := complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	show.ValidArgsFunction, remove.ValidArgsFunction, address.ValidArgsFunction = names, names, names
	return a.group(&cobra.Command{Use: "node", Short: "Manage the nodes of the cluster"}, list, show,
		remove, address, a.nodeStandbyCmd(), a.nodeChapCmd(), a.nodeSecretCmd())
}

// space formats the free space of a filesystem.
func space(s *api.Space) string {
	if s == nil {
		return "-"
	}
	text := size.Format(s.Free) + " of " + size.Format(s.Size)
	if s.Deleted > 0 {
		text += ", plus " + size.Format(s.Deleted) + " used by deleted volumes"
	}
	return text
}

func selfFence(n api.Node) string {
	f := n.SelfFence
	if f == nil {
		return "-"
	}
	s := f.Watchdog
	if f.SBD != "" {
		s += ", sbd " + f.SBD
	}
	return s
}

func quorumDisk(n api.Node) string {
	d := n.QuorumDisk
	if d == nil {
		return "-"
	}
	s := d.State
	if d.MinScore > 0 && d.State == api.QDiskAlive {
		s += fmt.Sprintf(", score %d (needs %d)", d.Score, d.MinScore)
	}
	return s
}

// nodeAddress returns the node's cluster address without a port, followed by its second address.
func nodeAddress(n api.Node) string {
	host, _, _ := net.SplitHostPort(n.Raft)
	return dash(strings.Trim(host+","+n.AltAddress, ","))
}
