package cman

import (
	"fmt"
	"slices"
	"strings"
)

const cmapctlUsage = `Usage:

corosync-cmapctl [-g] [key_name...]

Print the keys that start with the given names, or all keys. With -g, names must match exactly.
Only the keys that fence agents query are available: totem.cluster_name and nodelist.
`

// cmapctl implements the read-only part of corosync-cmapctl(8). fence_scsi derives its keys from
// the cluster name, which it gets from this command (option corosync_cmap_path).
func (a *App) cmapctl(args []string) int {
	opts, err := a.parseOptions("gh", args)
	if err != nil {
		return a.usage(err)
	}
	exact := false
	var names []string
	for _, o := range opts {
		switch o.Short {
		case 'g':
			exact = true
		case 'h':
			fmt.Fprint(a.Out, cmapctlUsage)
			return 0
		case 0:
			names = append(names, o.Arg)
		}
	}
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	type entry struct{ key, typ, value string }
	var all []entry
	for i, n := range c.Nodes {
		at := fmt.Sprintf("nodelist.node.%d.", i)
		all = append(all, entry{at + "name", "str", n.Name}, entry{at + "nodeid", "u32", fmt.Sprint(n.Index)})
		for k, h := range hosts(n) {
			all = append(all, entry{fmt.Sprintf("%sring%d_addr", at, k), "str", h})
		}
		if n.Name == c.Node {
			all = append(all, entry{"nodelist.local_node_pos", "u32", fmt.Sprint(i)})
		}
	}
	all = append(all, entry{"totem.cluster_name", "str", c.Cluster})
	slices.SortFunc(all, func(x, y entry) int { return strings.Compare(x.key, y.key) })
	for _, e := range all {
		if len(names) == 0 || slices.ContainsFunc(names,
			func(s string) bool { return e.key == s || !exact && strings.HasPrefix(e.key, s) }) {
			fmt.Fprintf(a.Out, "%s (%s) = %s\n", e.key, e.typ, clean(e.value))
		}
	}
	if exact {
		for _, s := range names {
			if !slices.ContainsFunc(all, func(e entry) bool { return e.key == s }) {
				fmt.Fprintf(a.Err, "Can't get key %s. Error CS_ERR_NOT_EXIST\n", clean(s))
				return 1
			}
		}
	}
	return 0
}
