package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { noun((*app).erasureCmd) }

func (a *app) erasureCmd() *cobra.Command {
	list := a.verb("list", "List the automatic erasures that are due but must wait", a.listErasures)
	list.Long = `List the replicas, snapshots and deleted volumes that the cluster would erase
now. Such an erasure waits after a restore or a forced quorum, while the
replicas of its volume differ, and while the clocks of the nodes disagree.`
	resume := a.verb("resume", "Resume automatic erasure after a restore or a forced quorum", nil)
	resume.RunE = func(c *cobra.Command, _ []string) error { return a.resumeErasure(c.Context()) }
	resume.Long = `Show what the cluster would erase, ask for confirmation, and end the pause that
follows a restore or a forced quorum. First repeat the changes to quotas and
schedules that the recovery has undone, and hold the snapshots that must stay.`
	resume.Example = "  clusteradm erasure list\n  clusteradm erasure resume"
	return a.group(&cobra.Command{Use: "erasure", Short: "Manage the automatic erasure of data"}, list, resume)
}

func (a *app) listErasures(ctx context.Context, _ []string) error {
	if a.format == "name" {
		return usagef("", "erasure list: -o name is not supported by this command")
	}
	list, err := get(ctx, a, api.RouteGetErasures)
	if err != nil {
		return err
	}
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, list)
	}
	a.printErasures(list)
	if list.Paused {
		fmt.Fprintln(a.Out, "automatic erasure is paused; to resume it, run clusteradm erasure resume")
	}
	return nil
}

// resumeErasure limits each request by itself, so that the question has no time limit.
func (a *app) resumeErasure(ctx context.Context) error {
	list, err := getInTime(ctx, a, api.RouteGetErasures)
	if err != nil {
		return err
	}
	if list.Paused {
		if a.format == "table" || a.format == "wide" {
			a.printErasures(list)
		}
		if err := a.confirm(ctx, fmt.Sprintf("resume automatic erasure (erasures that are waiting: %d)", len(list.Items))); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := call(ctx, a, api.RouteResumeErasure, api.ErasureResume{Plan: list.Plan})
	if err != nil {
		return err
	}
	return a.printDone(d, "automatic erasure is resumed")
}

func (a *app) printErasures(list api.Erasures) {
	if list.Warning != "" {
		fmt.Fprintln(a.Err, "warning: "+list.Warning)
	}
	if len(list.Items) == 0 {
		fmt.Fprintln(a.Out, "no erasure is waiting")
		return
	}
	tableOf(a, list.Items, view[api.Erasure]{cols: []col[api.Erasure]{
		{head: "VOLUME", cell: func(e api.Erasure) string { return e.Volume }},
		{head: "KIND", cell: func(e api.Erasure) string { return string(e.Kind) }},
		{head: "NAME", cell: func(e api.Erasure) string { return dash(e.Snapshot + e.Node + e.Backup) }},
		{head: "REASON", cell: func(e api.Erasure) string { return e.Reason }},
		{head: "WAITS BECAUSE", cell: func(e api.Erasure) string { return e.Cause }},
	}}).write(a.Out, "")
}
