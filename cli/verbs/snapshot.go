package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).snapshotCmd) }

func (a *app) snapshotCmd() *cobra.Command {
	verbs := []*cobra.Command{a.snapshotCreateCmd(), a.snapshotListCmd(), a.snapshotShowCmd(), a.snapshotRemoveCmd(),
		a.snapshotRollbackCmd(), a.snapshotQuotaCmd(), a.snapshotCloneCmd(), a.snapshotAttachCmd(), a.snapshotDetachCmd(),
		a.snapshotHoldCmd(), a.snapshotReleaseCmd()}
	for _, c := range verbs {
		c.ValidArgsFunction = a.completeSnapshot
	}
	return a.group(&cobra.Command{Use: "snapshot", Aliases: []string{"snapshots"}, Short: "Manage the snapshots of volumes",
		Long: `Manage the snapshots of volumes. A snapshot keeps the contents that a volume had
at one point in time, on the same disks as the volume. You can write VOLUME@NAME
instead of VOLUME NAME.`}, verbs...)
}

// completeSnapshot completes a volume, and then one of its snapshots.
func (a *app) completeSnapshot(c *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	switch {
	case len(args) == 0:
		return complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })(c, nil, prefix)
	case len(args) == 1 && args[0] != "" &&
		slices.Contains([]string{"show", "remove", "rollback", "clone", "attach", "detach", "hold", "release"}, c.Name()):
		request := api.RouteListSnapshots.With(api.SnapshotQuery{Volume: args[0]})
		return completeFrom(a, request, func(s api.Snapshot) string { return s.Name })(c, nil, prefix)
	}
	return nil, cobra.ShellCompDirectiveNoFileComp
}

// snapshotWords splits a first argument of the form VOLUME@NAME.
func snapshotWords(args []string) []string {
	if len(args) == 0 {
		return nil
	}
	return append(strings.SplitN(args[0], "@", 2), args[1:]...)
}

// snapshotVerb is like verb, for a command whose first arguments are a volume and a snapshot.
func (a *app) snapshotVerb(use, short string, run func(ctx context.Context, args []string) error) *cobra.Command {
	c := a.verb(use, short, func(ctx context.Context, args []string) error { return run(ctx, snapshotWords(args)) })
	c.Args = func(c *cobra.Command, args []string) error { return argsOf(use)(c, snapshotWords(args)) }
	return c
}

func snapshotView() view[api.Snapshot] {
	type s = api.Snapshot
	return view[s]{kind: "Snapshot", name: func(x s) string { return x.Volume + "@" + x.Name }, cols: []col[s]{
		{head: "VOLUME", cell: func(x s) string { return x.Volume }},
		{head: "NAME", cell: func(x s) string { return x.Name }},
		{head: "STATE", state: true, cell: func(x s) string { return string(x.State) }},
		{head: "CREATED", cell: func(x s) string { return when(x.Created) }},
		{head: "USED", right: true, cell: func(x s) string { return size.Format(x.Used) }},
		{head: "COPIES", cell: snapshotCopiesCell},
		{head: "PURPOSE", cell: func(x s) string {
			return x.Purpose + suffix(" ", x.By) + either(x.Consistent, " (consistent)", "") + either(x.Held, " (held)", "")
		}},
		{head: "SIZE", wide: true, right: true, cell: func(x s) string { return size.Format(x.Size) }},
		{head: "NODES", wide: true, cell: func(x s) string { return join(x.Nodes) }},
		{head: "GROUP", wide: true, cell: func(x s) string { return join(x.Group) }},
		{head: "CLONES", wide: true, cell: func(x s) string { return join(x.Clones) }},
		{head: "HOLD", wide: true, cell: func(x s) string { return x.Hold.Round(100 * time.Microsecond).String() }},
		{head: "LABELS", wide: true, cell: func(x s) string { return formatLabels(x.Labels) }},
		{head: "ID", wide: true, cell: func(x s) string { return x.ID }},
		{head: "CAUSE", wide: true, cell: func(x s) string { return dash(x.Cause) }},
	}}
}

func snapshotCopiesCell(s api.Snapshot) string {
	if s.State != api.SnapshotReady {
		return "-"
	}
	return fmt.Sprintf("%d of %d", len(s.Nodes), len(s.Nodes)+len(s.Missing)) + suffix(", damaged on ", strings.Join(s.Damaged, ","))
}

// printSnapshotGroup prints the snapshots that a command has taken.
func (a *app) printSnapshotGroup(g api.SnapshotGroup) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeObject(a.Out, "SnapshotGroup", g)
	}
	a.warn(g.Warning)
	return printList(a, api.List[api.Snapshot]{Items: g.Snapshots}, snapshotView())
}

func (a *app) snapshotCreateCmd() (c *cobra.Command) {
	var req api.SnapshotCreate
	var labels []string
	c = a.snapshotVerb("create VOLUME NAME", "Take a snapshot of one or several volumes", func(ctx context.Context, args []string) (err error) {
		req.Volumes, req.Name, req.RequestID = strings.Split(args[0], ","), args[1], uuid.NewString()
		if slices.Contains(req.Volumes, "") {
			return usagef("clusteradm snapshot create --help", "snapshot create: the list %q has an empty volume name", args[0])
		}
		if req.Labels, err = parseLabels(c, labels); err != nil {
			return err
		}
		g, err := call(ctx, a, api.RouteCreateSnapshot, req)
		if err != nil {
			return err
		}
		return a.printSnapshotGroup(g)
	})
	c.Long = `Take a snapshot of a volume while it is in use. The snapshot has every write that
was acknowledged before the command started, but not the data that hosts still
have in their caches. A managed filesystem is frozen for the snapshot, which then
has that data too. To cover several volumes at the same point, separate their
names with commas.`
	c.Example = "  clusteradm snapshot create v1 before-upgrade\n  clusteradm snapshot create data,log monday"
	c.Flags().StringArrayVar(&labels, "label", nil, "set the label `KEY=VALUE`; may be repeated")
	c.Flags().BoolVar(&req.IfNotExists, "if-not-exists", false, "succeed if these volumes already have this snapshot")
	return c
}

func (a *app) snapshotListCmd() (c *cobra.Command) {
	var selectors []string
	c = a.listVerb("list [VOLUME]", "List snapshots, oldest first", func(ctx context.Context, args []string) (err error) {
		var q api.SnapshotQuery
		if len(args) > 0 {
			if q.Volume = args[0]; q.Volume == "" { // the request would select all volumes
				return usagef("", "invalid query: volume must not be empty")
			}
		}
		if len(selectors) > 0 {
			if q.Selector, err = api.ParseSelector(strings.Join(selectors, ",")); err != nil {
				return err
			}
		}
		l, err := sendList(ctx, a, api.RouteListSnapshots.With(q))
		if err != nil {
			return err
		}
		return printList(a, l, snapshotView())
	})
	c.Flags().StringArrayVarP(&selectors, "selector", "l", nil, "list only snapshots whose labels match these `TERMS`")
	return c
}

func (a *app) snapshotShowCmd() *cobra.Command {
	return a.snapshotVerb("show VOLUME NAME", "Show a snapshot", func(ctx context.Context, args []string) error {
		s, err := call(ctx, a, api.RouteGetSnapshot, api.OfSnapshot[api.None]{Volume: args[0], Name: args[1]})
		if err != nil {
			return err
		}
		return printOne(a, s, snapshotView())
	})
}

func (a *app) snapshotRemoveCmd() *cobra.Command {
	c := a.snapshotVerb("remove VOLUME NAME", "Remove a snapshot", func(ctx context.Context, args []string) error {
		s, err := call(ctx, a, api.RouteGetSnapshot, api.OfSnapshot[api.None]{Volume: args[0], Name: args[1]})
		if err == nil && s.State != api.SnapshotLost {
			err = a.confirm(ctx, "permanently remove snapshot "+s.Volume+"@"+s.Name)
		}
		if err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteRemoveSnapshot, api.OfSnapshot[api.None]{Volume: s.Volume, Name: s.ID})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	c.Long = `Remove a snapshot permanently. The volume and its other snapshots do not change.
If the snapshot covers several volumes, the other volumes keep it.`
	return c
}

func (a *app) snapshotHoldCmd() *cobra.Command {
	c := a.snapshotVerb("hold VOLUME NAME", "Protect a snapshot from eviction and removal", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteHoldSnapshot, api.OfSnapshot[api.None]{Volume: args[0], Name: args[1]})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	c.Long = `Protect a snapshot until you run "clusteradm snapshot release". No quota, full
disk or schedule deletes it, and neither it nor its volume can be removed.

If the disk fills up, writes to this volume fail before those to any other
volume. If the snapshot covers several volumes, hold it on each of them.`
	c.Example = "  clusteradm snapshot hold v1 before-upgrade"
	return c
}

func (a *app) snapshotReleaseCmd() *cobra.Command {
	c := a.snapshotVerb("release VOLUME NAME", "Release the hold on a snapshot", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteReleaseSnapshot, api.OfSnapshot[api.None]{Volume: args[0], Name: args[1]})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	c.Long = `Release the hold on a snapshot. The volume's snapshot quota, a full disk or the
snapshot's schedule can then delete the snapshot.`
	return c
}

func (a *app) snapshotQuotaCmd() *cobra.Command {
	var req api.SnapshotQuota
	c := a.verb("quota VOLUME [SIZE]", "Show or set the space that a volume's snapshots may use", func(ctx context.Context, args []string) (err error) {
		var u api.SnapshotUsage
		switch {
		case len(args) == 2:
			if req.Bytes, err = parseSnapshotQuota(args[1]); err == nil {
				u, err = call(ctx, a, api.RouteSetSnapshotQuota, withName(args[0], req))
			}
		case req.Force:
			err = usagef("clusteradm snapshot quota --help", "snapshot quota: --force requires SIZE")
		default:
			u, err = call(ctx, a, api.RouteGetSnapshotQuota, api.ByName{Name: args[0]})
		}
		if err != nil {
			return err
		}
		return printOne(a, u, snapshotUsageView())
	})
	c.Long = `Show or set the disk space that the snapshots of a volume may use on each
replica. SIZE is a size, or "none" or "default" for no limit. Without a quota,
snapshots stay for as long as the disk has free space.

Writes to the volume never fail because of the quota. When every replica exceeds
it, the cluster evicts as few snapshots as it must, preferring those of
schedules and then the oldest.`
	c.Example = "  clusteradm snapshot quota v1 50G"
	c.Flags().BoolVar(&req.Force, "force", false, "set the quota even if this evicts snapshots")
	return c
}

func parseSnapshotQuota(text string) (int64, error) {
	switch text {
	case "none":
		return api.NoSnapshotQuota, nil
	case "default":
		return 0, nil
	}
	n, err := size.Parse(text)
	if err != nil || n <= 0 {
		return 0, usagef("clusteradm snapshot quota --help", "invalid quota %q: must be a size such as 50G, none or default", text)
	}
	return n, nil
}

func snapshotUsageView() view[api.SnapshotUsage] {
	type u = api.SnapshotUsage
	return view[u]{kind: "SnapshotUsage", name: func(x u) string { return x.Volume }, cols: []col[u]{
		{head: "VOLUME", cell: func(x u) string { return x.Volume }},
		{head: "SNAPSHOTS", cell: func(x u) string { return strconv.Itoa(x.Count) }},
		{head: "USED", cell: func(x u) string { return size.Format(x.Used) }},
		{head: "QUOTA", cell: snapshotQuotaCell},
	}}
}

func snapshotQuotaCell(u api.SnapshotUsage) string {
	switch {
	case u.Quota == api.NoSnapshotQuota:
		return "none"
	case u.Default: // from a leader of release 0.3.0
		return size.Format(u.Quota) + " (default)"
	}
	return size.Format(u.Quota)
}

func volumeSnapshotsCell(v api.Volume) string {
	if v.Snapshots == nil {
		return "-"
	}
	return fmt.Sprintf("%d, using %s, quota %s", v.Snapshots.Count, size.Format(v.Snapshots.Used), snapshotQuotaCell(*v.Snapshots))
}
