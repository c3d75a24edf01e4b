package verbs

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) lockCmd() *cobra.Command {
	v := view[api.Lockspace]{
		kind: "Lockspace",
		name: func(l api.Lockspace) string { return l.Name },
		cols: []col[api.Lockspace]{
			{head: "LOCKSPACE", cell: func(l api.Lockspace) string { return l.Name }},
			{head: "STATE", cell: func(l api.Lockspace) string { return l.State }},
			{head: "NODES", cell: func(l api.Lockspace) string {
				var out []string
				for _, m := range l.Members {
					s := m.Node
					if m.State != api.LockspaceRunning {
						s += " (" + m.State + ")"
					}
					out = append(out, s)
				}
				return join(out)
			}},
			{head: "LAST CHANGE", cell: func(l api.Lockspace) string { return fmt.Sprintf("%d: %s", l.Change, l.Why) }},
			{head: "WAITING FOR", cell: func(l api.Lockspace) string { return dash(join(l.Waits)) }},
			{head: "ID", wide: true, cell: func(l api.Lockspace) string { return fmt.Sprintf("0x%08x", l.ID) }},
			{head: "CHANGED AT", wide: true, right: true, cell: func(l api.Lockspace) string {
				return strconv.FormatUint(l.Index, 10)
			}},
			{head: "STARTED AT", wide: true, right: true, cell: func(l api.Lockspace) string {
				return strconv.FormatUint(l.Started, 10)
			}},
			{head: "NEXT", cell: func(l api.Lockspace) string { return dash(l.Next) }},
		},
	}
	list := a.listVerb("spaces", "List the lockspaces and their member nodes", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListLockspaces)
		if err != nil {
			return err
		}
		return printList(a, l, v)
	})
	list.Long = `List the DLM lockspaces of the cluster. Each mounted GFS2 filesystem has a
lockspace. The lockspaces of shared volume groups and applications have the
prefix "clusterd:".

A lockspace grants no locks while its membership is changing. If a change takes
long, WAITING FOR shows the reason, and NEXT shows the command to run after you
have reset the node that it names. "-o wide" also shows the Raft indexes at
which the membership changed and at which the lockspace resumed.`
	return a.group(&cobra.Command{Use: "lock", Short: "Inspect cluster-wide locks and run commands under them"},
		append(a.lockReads(), alias(list, "ls"), a.lockRunCmd())...)
}
