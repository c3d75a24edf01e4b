package verbs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { subcommand("volume", (*app).volumeRecoverCmd) }

// recoverArgs holds the arguments of clusteradm volume recover.
type recoverArgs struct {
	volume, from, as, confirm, reason string
	giveUp, nodes                     []string
	replicas                          int
	force, together, skipDamaged      bool
}

// stepFlags lists the flags that only some steps of a recovery use.
var stepFlags = map[string][]api.RecoveryStep{
	"give-up": {api.StepPromote}, "reason": {api.StepPromote}, "together": {api.StepRollBack},
	"replicas": {api.StepRestore}, "node": {api.StepRestore}, "skip-damaged": {api.StepRestore},
	"force": {api.StepPromote, api.StepChoose, api.StepExchange, api.StepRollBack, api.StepRestore},
}

func (a *app) volumeRecoverCmd() *cobra.Command {
	var r recoverArgs
	c := a.verb("recover [NAME]", "List the sources of a volume's data, or continue the volume from one of them", nil)
	c.Long = `List every source of a volume with its age and what it is missing: replicas,
spare copies, snapshots and backups. The volume may be down, deleted, or unknown
to the cluster. Without NAME, the command lists the spare copies of all volumes.
A spare copy is a replica that no live volume uses.

With --from, the volume continues from that source, with its WWID and its LUNs.
The data that it replaces is kept as a spare copy or a snapshot. With --as, a
spare copy or a backup becomes a new volume instead, and NAME stays as it is.

Going back in time is refused while a service or a host uses the volume, because
their cached data would corrupt it. If they cannot stop, reset their hosts and
add --force. A replica is refused while a node with an in-sync replica is not
confirmed to be off.`
	c.Example = `  clusteradm volume recover db
  clusteradm volume recover db --from n2
  clusteradm volume recover db --from @monday
  clusteradm volume recover db --from offsite/20260131-020000-9f0e1a2b3c4d`
	f := c.Flags()
	f.Var((*nonEmptyFlag)(&r.from), "from", "continue from this `SOURCE` in the column FROM")
	f.Var((*nonEmptyFlag)(&r.as), "as", "create a volume with this `NAME` from the source")
	f.StringVar(&r.confirm, "confirm", "", "confirm without a prompt; the value must be the volume's name")
	f.BoolVar(&r.force, "force", false, "continue even if a service or a host is using the volume")
	f.StringSliceVar(&r.giveUp, "give-up", nil, "for a replica: discard the newer replicas on these running nodes")
	f.StringVar(&r.reason, "reason", "", "for a replica: record this reason with the promotion")
	f.BoolVar(&r.together, "together", false, "for a snapshot: roll back all volumes that it covers")
	f.IntVar(&r.replicas, "replicas", 0, "for a backup: number of replicas (default: as the original volume)")
	f.StringSliceVar(&r.nodes, "node", nil, "for a backup: place a replica on this node; can be repeated")
	f.BoolVar(&r.skipDamaged, "skip-damaged", false, "for a backup: continue past damaged objects, and list the lost ranges")
	onlyOnce(c, "from", "as", "replicas")
	a.completeNodes(c, "node")
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	c.RunE = func(c *cobra.Command, args []string) error {
		if r.from == "" || len(args) == 0 {
			for _, flag := range slices.Concat(slices.Sorted(maps.Keys(stepFlags)), []string{"from", "as", "confirm"}) {
				if c.Flags().Changed(flag) {
					return flagUsage(c, "--"+flag+" requires NAME and --from")
				}
			}
			return a.listSources(c.Context(), args)
		}
		r.volume = args[0]
		return a.recoverVolume(c, r)
	}
	return a.withLongTimeout(c)
}

func sourceView(withVolume bool) view[api.RecoverySource] {
	type source = api.RecoverySource
	cols := []col[source]{
		{head: "VOLUME", cell: func(x source) string { return x.Volume }},
		{head: "FROM", cell: func(x source) string { return x.From }},
		{head: "KIND", cell: func(x source) string { return x.Kind }},
		{head: "WRITTEN", cell: func(x source) string { return when(x.Time) }},
		{head: "NODES", cell: func(x source) string { return join(x.Nodes) }},
		{head: "DETAIL", cell: func(x source) string {
			parts := []string{x.Origin, suffix("it is missing ", x.Lacks), suffix("not usable now: ", x.Obstacle)}
			return dash(strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; "))
		}},
	}
	if !withVolume {
		cols = cols[1:]
	}
	return view[source]{kind: "RecoverySource", name: func(x source) string { return x.From }, cols: cols}
}

func (a *app) listSources(ctx context.Context, args []string) error {
	if len(args) == 0 {
		l, err := getInTime(ctx, a, api.RouteListSpareCopies)
		if err != nil {
			return err
		}
		return printList(a, l, sourceView(true))
	}
	s, err := callInTime(ctx, a, api.RouteListRecoverySources, api.RecoveryQuery{Name: args[0]})
	if err != nil {
		return err
	}
	a.warn(s.Warning)
	l := api.List[api.RecoverySource]{APIVersion: s.APIVersion, Kind: "RecoverySourceList", Items: s.Items}
	if err := printList(a, l, sourceView(false)); err != nil || a.format != "table" && a.format != "wide" {
		return err
	}
	fmt.Fprintln(a.Err, "to continue from one of these, run:", advice.Run("volume recover %s --from SOURCE", s.Volume))
	return nil
}

// findSource returns the source that --from names, with the step that the arguments select. The leader explains why it
// refuses a replica, and knows an exchange that was interrupted, so those sources need not be usable or listed.
func (a *app) findSource(ctx context.Context, r recoverArgs) (x api.RecoverySource, err error) {
	x = api.RecoverySource{From: r.from, Volume: r.volume, Step: api.StepPromote}
	switch {
	case strings.Contains(r.from, "/"):
		x.Step, x.CopyStep = api.StepRestore, api.StepRestore
		return x, nil
	case strings.HasPrefix(r.from, "@"):
		x.Step = api.StepRollBack
		return x, nil
	case uuid.Validate(r.from) == nil:
		x.Step = api.StepExchange
	}
	s, err := callInTime(ctx, a, api.RouteListRecoverySources, api.RecoveryQuery{Name: r.volume, SkipBackups: true})
	if err != nil {
		return x, err
	}
	x.Volume = s.Volume
	switch i := slices.IndexFunc(s.Items, func(listed api.RecoverySource) bool { return listed.From == r.from }); {
	case i >= 0 && s.Items[i].Step != "":
		return s.Items[i], nil
	case i >= 0 && x.Step == api.StepExchange:
		return x, api.Errorf(api.CodeRefused, advice.Run("volume recover %s", r.volume), "volume %s cannot continue from %s: %s",
			r.volume, r.from, s.Items[i].Obstacle)
	}
	return x, nil
}

func (a *app) recoverVolume(c *cobra.Command, r recoverArgs) error {
	ctx := c.Context() // prompts and waits have no deadline
	x, err := a.findSource(ctx, r)
	if err != nil {
		return err
	}
	step := x.Step
	if r.as != "" {
		step = x.CopyStep
	}
	if step == "" {
		return flagUsage(c, "--as needs a backup, or a spare copy that is not a volume already")
	}
	for _, flag := range slices.Sorted(maps.Keys(stepFlags)) {
		if c.Flags().Changed(flag) && (!slices.Contains(stepFlags[flag], step) || flag == "force" && r.as != "") {
			return flagUsage(c, "--"+flag+" does not apply to the source "+r.from)
		}
	}
	if r.confirm != "" && r.confirm != x.Volume {
		return flagUsage(c, "--confirm "+r.confirm+" does not match the volume name "+x.Volume)
	}
	a.yes = a.yes || r.confirm != ""
	switch step {
	case api.StepPromote:
		q := api.VolumeForce{Node: r.from, Reason: r.reason, GiveUp: strings.Join(r.giveUp, ","), Force: r.force}
		if a.yes {
			q.Confirm = x.Volume
		}
		return a.promote(ctx, advice.Run("volume recover %s --from %s", x.Volume, r.from), x.Volume, q)
	case api.StepChoose:
		return a.chooseReplica(c, x, r.force)
	case api.StepUndelete:
		return a.undelete(ctx, r.from, r.as)
	case api.StepAdopt:
		return a.adopt(ctx, r.from, r.as)
	case api.StepExchange:
		return a.exchange(ctx, x, r.force)
	case api.StepRollBack:
		rollback, others, err := a.startRollback(ctx, r.volume, r.from[1:], api.SnapshotRollback{Force: r.force, Together: r.together})
		if err != nil {
			return err
		}
		return a.showRollback(c, rollback, others, false)
	case api.StepRestore:
		return a.restoreSource(c, r)
	}
	return api.Errorf(api.CodeRefused, "upgrade clusteradm", "this version does not know the step %q of source %s", step, r.from)
}

func (a *app) chooseReplica(c *cobra.Command, x api.RecoverySource, force bool) error {
	if err := a.confirm(c.Context(), "set aside the replicas of volume "+clean(x.Volume)+" that differ from the one on "+clean(x.From)); err != nil {
		return err
	}
	d, err := callInTime(c.Context(), a, api.RouteVerifyVolume, withName(x.Volume, api.VolumeScrub{From: x.From, Force: force}))
	if err != nil {
		return err
	}
	return a.printDone(d, "")
}

func (a *app) exchange(ctx context.Context, x api.RecoverySource, force bool) error {
	if err := a.confirm(ctx, "replace the contents of volume "+clean(x.Volume)+" with spare copy "+clean(x.From)); err != nil {
		return err
	}
	d, err := callInTime(ctx, a, api.RouteRecoverVolume, withName(x.Volume, api.VolumeRecover{From: x.From, Force: force}))
	if err != nil {
		return err
	}
	return a.printDone(d, "")
}

// restoreSource restores a backup in place, or as a new volume.
func (a *app) restoreSource(c *cobra.Command, r recoverArgs) error {
	repository, id, _ := strings.Cut(r.from, "/")
	q := api.BackupRestore{Volume: cmp.Or(r.as, r.volume), Replicas: r.replicas, Nodes: r.nodes, SkipDamaged: r.skipDamaged}
	q.RequestID = uuid.NewString()
	if repository == "" || id == "" {
		return flagUsage(c, fmt.Sprintf("invalid --from %q: a backup has the form REPOSITORY/ID", r.from))
	}
	start, err := a.restoreRequest(c, []string{repository, id}, api.BackupRestoreInPlace{BackupRestore: q, Force: r.force}, r.as == "")
	if err != nil {
		return err
	}
	return a.runBackupJob(c.Context(), start, false)
}
