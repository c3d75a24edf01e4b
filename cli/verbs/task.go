package verbs

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).taskCmd) }

const taskKindsHelp = `The kinds of tasks are these. Those marked with * can be stopped.

  resync            brings a replica in sync
  scrub *           verifies the checksums of a volume
  verify *          compares the replicas of a volume
  resize            grows a volume
  handover          moves the primary of a volume
  rebalance *       spreads replicas and primaries over the nodes
  evacuation *      moves all replicas off a node
  rollback *        restores a volume to one of its snapshots
  snapshot-copy     copies snapshots to a replica that is missing them
  clone             copies a snapshot into a replica of a clone
  import *          fills a new volume from an image
  export            reads a snapshot into an image, or serves it over NBD
  backup *          writes a backup of a volume
  backup-verify *   checks a backup
  backup-restore *  fills a new volume from a backup
  backup-remove *   deletes backups
  filesystem        changes, mounts or unmounts a managed filesystem
  key-rotation      replaces the cluster's keys`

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
		l, err := getList(ctx, a, api.RouteListTasks)
		if err != nil {
			return err
		}
		return printList(a, l, taskView())
	})
	list.Long = `List the long-running operations of the cluster. STATE is one of:

  running   the task is making progress
  waiting   the task cannot continue until the cause in DESCRIPTION is resolved
  unknown   the task is unfinished, and the cluster has no quorum
  done, stopped, failed

Most tasks disappear when they finish. The latest scrub and verification of each
volume, the latest rebalance and the latest key rotation stay in the list.

` + taskKindsHelp
	list.Example = "  clusteradm task list\n  clusteradm task list --filter 'kind=resync state=running' --sort=-eta_ns"
	show := a.verb("show TASK", "Show a task", objectPrinter(a, byID(api.RouteGetTask), taskView()))
	wait, stop := a.taskWaitCmd(), a.taskStopCmd()
	for _, c := range []*cobra.Command{show, wait, stop} {
		c.ValidArgsFunction = complete(a, api.RouteListTasks, func(t api.Task) string { return t.ID })
	}
	return a.group(&cobra.Command{Use: "task", Short: "Manage long-running operations",
		Long: "Manage long-running operations.\n\n" + taskKindsHelp}, list, show, wait, stop)
}

// stopWarnings has the consequence of a stop for the kinds whose own stop command needs a confirmation.
var stopWarnings = map[api.TaskKind]string{
	api.TaskRollback: "which may leave a mixture of old and new blocks",
	api.TaskImport:   "which erases its incomplete volume",
}

func (a *app) taskStopCmd() *cobra.Command {
	c := a.verb("stop TASK", "Stop a task", nil)
	c.Long = `Stop a task. The effect is that of the command that "clusteradm task show"
prints. Stopping an evacuation therefore undrains the node. A rollback, a restore
in place and another user's import need an administrator.
For a kind that cannot be stopped, the command fails and explains why.

` + taskKindsHelp
	c.Example = "  clusteradm task stop verify/db"
	c.RunE = func(c *cobra.Command, args []string) error {
		kind, _, _ := strings.Cut(args[0], "/")
		if warning := stopWarnings[api.TaskKind(kind)]; warning != "" {
			if err := a.confirm(c.Context(), "stop task "+clean(args[0])+", "+warning); err != nil {
				return err
			}
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		d, err := call(ctx, a, api.RouteStopTask, api.ByID{ID: args[0]})
		if err != nil {
			return err
		}
		a.warn(d.Warning)
		return a.printDone(d, "task "+args[0]+" was stopped")
	}
	return c
}
