package verbs

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { subcommand("node", (*app).nodeCapacityCmd) }

func (a *app) nodeCapacityCmd() *cobra.Command {
	c := a.listVerb("capacity", "Show the used, provisioned and free space of each node", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListNodeCapacity)
		if err != nil {
			return err
		}
		for _, n := range l.Items {
			if n.State == api.NodeOnline && n.Volumes == nil && n.Data == nil {
				a.warn("node " + clean(n.Node) + " has not reported its disks")
				break
			}
		}
		return printList(a, l, nodeCapacityView())
	})
	c.Long = `Show the filesystem on which each node stores its replicas. For a node without
the storage role, show the filesystem of data_dir.

  USED         the space that replicas and other files occupy
  RECLAIMABLE  the space of deleted volumes, which is freed when it is needed
  PROVISIONED  the total size of the node's replicas
  RATIO        PROVISIONED divided by SIZE; above 1, hosts can fill the disk

"clusteradm status" warns when USE% reaches storage.warn_percent in the node's
clusterd.toml, which is 80 by default.`
	c.Example = "  clusteradm node capacity\n  clusteradm node capacity -o wide"
	return c
}

func nodeCapacityView() view[api.NodeCapacity] {
	type node = api.NodeCapacity
	disk := func(cell func(*api.DiskUsage) string) func(node) string {
		return func(n node) string {
			if u := cmp.Or(n.Volumes, n.Data); u != nil {
				return cell(u)
			}
			return "-"
		}
	}
	percent := func(u *api.DiskUsage) string { return strconv.Itoa(u.Percent()) + "%" }
	return view[node]{
		kind: "NodeCapacity",
		name: func(n node) string { return n.Node },
		cols: []col[node]{
			{head: "NODE", cell: func(n node) string { return n.Node }},
			{head: "STATE", state: true, cell: func(n node) string { return string(n.State) }},
			{head: "SIZE", right: true, cell: disk(func(u *api.DiskUsage) string { return size.Format(u.Size) })},
			{head: "USED", right: true, cell: disk(func(u *api.DiskUsage) string { return size.Format(u.Used) })},
			{head: "RECLAIMABLE", right: true, cell: disk(func(u *api.DiskUsage) string { return size.Format(u.Reclaimable) })},
			{head: "FREE", right: true, cell: disk(func(u *api.DiskUsage) string { return size.Format(u.Free) })},
			{head: "USE%", right: true, cell: disk(percent)},
			{head: "REPLICAS", right: true, cell: func(n node) string { return strconv.Itoa(n.Replicas) }},
			{head: "PROVISIONED", right: true, cell: func(n node) string { return size.Format(n.Provisioned) }},
			{head: "RATIO", right: true, cell: func(n node) string {
				if n.Volumes == nil || n.Volumes.Size == 0 {
					return "-"
				}
				return fmt.Sprintf("%.2f", float64(n.Provisioned)/float64(n.Volumes.Size))
			}},
			{head: "WARN-AT", wide: true, right: true, cell: disk(func(u *api.DiskUsage) string {
				if u.WarnPercent == 0 {
					return "off"
				}
				return strconv.Itoa(u.WarnPercent) + "%"
			})},
			{head: "DATA-USE%", wide: true, right: true, cell: func(n node) string {
				if u := cmp.Or(n.Data, n.Volumes); u != nil {
					return percent(u)
				}
				return "-"
			}},
			{head: "PATH", wide: true, cell: disk(func(u *api.DiskUsage) string { return u.Path })},
		},
	}
}
