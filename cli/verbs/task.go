package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).taskCmd) }

func taskView() view[api.Task] {
	return view[api.Task]{
		kind: "Task",
		name: func(t api.Task) string { return t.ID },
		cols: []col[api.Task]{
			{head: "TASK", cell: func(t api.Task) string { return t.ID }},
			{head: "STATE", state: true, cell: func(t api.Task) string { return string(t.State) }},
			{head: "PROGRESS", right: true, cell: func(t api.Task) string {
				if t.Size <= 0 {
					return "-"
				}
				return fmt.Sprintf("%d%% of %s", int(100*float64(t.Done)/float64(t.Size)), size.Format(t.Size))
			}},
			{head: "LEFT", right: true, cell: func(t api.Task) string {
				if t.ETA <= 0 {
					return "-"
				}
				return span(t.ETA)
			}},
			{head: "BEGAN", wide: true, cell: func(t api.Task) string { return when(t.Began) }},
			{head: "ENDED", wide: true, cell: func(t api.Task) string { return when(t.Ended) }},
			{head: "STOP WITH", wide: true, cell: func(t api.Task) string { return dash(t.Stop) }},
			{head: "DESCRIPTION", cell: func(t api.Task) string { return t.What + suffix(": ", t.Why) }},
		},
	}
}

func (a *app) taskCmd() *cobra.Command {
	list := a.listVerb("list", "List the long-running operations and their progress", func(ctx context.Context, _ []string) error {
		l, err := getList[api.Task](ctx, a, api.PathTasks)
		if err != nil {
			return err
		}
		return printList(a, l, taskView())
	})
	list.Long = `List the resyncs, scrubs, verifications, resizes, handovers, rebalances,
evacuations, filesystem steps and key rotations of the cluster. STATE is one of:

  running   the task is making progress
  waiting   the task cannot continue until the cause in DESCRIPTION is resolved
  unknown   the task is unfinished, and the cluster has no quorum
  done, stopped, failed

Most tasks disappear when they finish. The latest scrub and verification of each
volume, the latest rebalance and the latest key rotation stay in the list.`
	list.Example = "  clusteradm task list\n  clusteradm task list --filter 'kind=resync state=running' --sort=-eta_ns"
	return a.group(&cobra.Command{Use: "task", Short: "Show long-running operations"}, alias(list, "ls"))
}
