package verbs

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// statusView returns the view of a volume's replication and failover state.
func statusView() view[api.Volume] {
	return view[api.Volume]{
		kind: "Volume",
		name: func(v api.Volume) string { return v.Name },
		cols: []col[api.Volume]{
			{head: "NAME", cell: func(v api.Volume) string { return v.Name }},
			{head: "HEALTH", state: true, cell: func(v api.Volume) string { return dash(string(v.Health)) }},
			{head: "PRIMARY", cell: func(v api.Volume) string { return dash(v.Primary) }},
			{head: "NEXT-PRIMARY", cell: func(v api.Volume) string { return dash(v.Next) }},
			{head: "IN-SYNC", cell: func(v api.Volume) string { return join(v.ISR) }},
			{head: "BEHIND", right: true, cell: behind},
			{head: "READY-IN", right: true, cell: eta},
			{head: "EPOCH", right: true, cell: func(v api.Volume) string { return strconv.FormatUint(v.Epoch, 10) }},
			{head: "LEASE", right: true, cell: func(v api.Volume) string { return spanOr(v.LeaseLeft) }},
			{head: "FAILOVER", right: true, cell: func(v api.Volume) string { return spanOr(v.Failover) }},
			{head: "CAUSE", cell: causeOf},
			{head: "HANDOVER", wide: true, cell: func(v api.Volume) string { return dash(v.Handover) }},
			{head: "GROWS-TO", wide: true, right: true, cell: func(v api.Volume) string { return bytesOr(v.Want) }},
			{head: "COMPARED", wide: true, cell: compared},
			{head: "LINEAGE", wide: true, cell: func(v api.Volume) string { return dash(v.Lineage) }},
		},
		more: func(w io.Writer, a *app, v api.Volume) {
			fmt.Fprintln(w)
			tableOf(a, v.Members, replicaView()).write(w, "")
			writeMissingData(w, v.Members)
		},
	}
}

// writeMissingData prints what each replica of a volume that is down is missing, and which replicas
// are newer.
func writeMissingData(w io.Writer, copies []api.Replica) {
	for _, m := range copies {
		if m.Lacks == "" {
			continue
		}
		fmt.Fprintf(w, "\nThe replica on %s is missing %s.", clean(m.Node), clean(m.Lacks))
		if m.Newer != "" {
			fmt.Fprintf(w, " Newer replicas: %s.", clean(strings.ReplaceAll(m.Newer, ",", ", then ")))
		}
	}
	if slices.ContainsFunc(copies, func(m api.Replica) bool { return m.Lacks != "" }) {
		fmt.Fprintln(w)
	}
}

// bytesOr formats a size, or returns a dash for 0.
func bytesOr(n int64) string {
	if n == 0 {
		return "-"
	}
	return size.Format(n)
}

// spanOr formats a duration, or returns a dash for 0.
func spanOr(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	return span(d)
}

// behind formats the total amount of data that the replicas are missing.
func behind(v api.Volume) string {
	var n int64
	for _, r := range v.Members {
		n += r.Dirty
	}
	return bytesOr(n)
}

// eta formats the estimated time until the last resynchronizing replica is in sync.
func eta(v api.Volume) string {
	var d time.Duration
	for _, r := range v.Members {
		d = max(d, r.ETA)
	}
	return spanOr(d)
}

// compared formats the result of volume verify for a table cell.
func compared(v api.Volume) string {
	s := v.Compared
	if s == nil {
		return "never"
	}
	out := s.State
	if s.Size > 0 && s.State == "running" {
		out += fmt.Sprintf(" at %d %%", s.Done*100/s.Size)
	}
	if n := s.Damaged - s.Differ; n > 0 {
		out += ", " + size.Format(int64(n)) + " repaired"
	} else if s.State == "done" && s.Differ == 0 {
		out += ", in-sync replicas identical"
	}
	if s.Differ > 0 {
		out += ", " + size.Format(int64(s.Differ)) + " still differ (volume recover " + v.Name + " --from NODE)"
	}
	if s.Error != "" {
		out += ": " + s.Error
	}
	return out
}

func replicaView() view[api.Replica] {
	return view[api.Replica]{cols: []col[api.Replica]{
		{head: "NODE", cell: func(r api.Replica) string { return r.Node }},
		{head: "STATE", cell: func(r api.Replica) string { return r.State }},
		{head: "ROLE", cell: func(r api.Replica) string { return dash(r.Role) }},
		{head: "BEHIND", right: true, cell: func(r api.Replica) string { return bytesOr(r.Dirty) }},
		{head: "RESYNC", right: true, cell: func(r api.Replica) string {
			if r.Done == 0 && r.Rate == 0 {
				return "-"
			}
			return fmt.Sprintf("%d %%, %s/s", r.Done*100/max(r.Done+r.Dirty, 1), size.Format(r.Rate))
		}},
		{head: "READY-IN", right: true, cell: func(r api.Replica) string { return spanOr(r.ETA) }},
		{head: "REPAIRED", right: true, cell: func(r api.Replica) string { return strconv.FormatInt(r.Repaired, 10) }},
		{head: "WAITING-FOR", cell: func(r api.Replica) string {
			if r.Replaces != "" {
				return strings.TrimPrefix(r.Why+"; replaces "+r.Replaces, "; ")
			}
			return dash(r.Why)
		}},
	}}
}

// replicaCmds returns the verbs for replicated volumes.
func (a *app) replicaCmds() []*cobra.Command {
	status := a.verb("status [NAME]", "Show the replication state of volumes", func(ctx context.Context, args []string) error {
		if len(args) == 0 {
			l, err := call(ctx, a, api.RouteListVolumes, api.VolumeQuery{})
			if err != nil {
				return err
			}
			return printList(a, l, statusView())
		}
		v, err := call(ctx, a, api.RouteGetVolume, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, v, statusView())
	})
	status.Long = `Show the replication state of all volumes, or of one volume and its replicas.

  PRIMARY       the node that serves the volume
  NEXT-PRIMARY  the node that would take over
  IN-SYNC       the nodes whose replicas are in sync
  BEHIND        how much data the other replicas are missing
  READY-IN      the estimated time until all replicas are in sync
  LEASE         the remaining time of the primary's lease
  FAILOVER      how long the last promotion took; clusteradm history has the whole pause`

	var to api.VolumeHandover
	handover := a.verb("handover NAME", "Move the primary of a volume to another in-sync node",
		func(ctx context.Context, args []string) error {
			if to.Stay && to.To == "" {
				return usagef(advice.Run("volume handover %s --to NODE --stay", args[0]),
					"volume handover: --stay requires --to")
			}
			d, err := call(ctx, a, api.RouteHandOverVolume, withName(args[0], to))
			if err != nil {
				return err
			}
			return a.printDone(d, "volume "+args[0]+" is handed over")
		})
	handover.Long = `Move the primary of a volume to another node with an in-sync replica. The
current primary completes the I/O in progress, and the other node takes over.
Initiators with multipath see a pause of less than a second.

All volumes behind the same floating address move together. The handover is
refused if a host that is logged in has no path to the new primary.`
	handover.Flags().BoolVar(&to.Force, "force", false, "hand over even if a host loses its path, or a clone cannot read its source")
	handover.Flags().StringVar(&to.To, "to", "",
		"move the primary to this node (default: the least busy in-sync node that the hosts reach)")
	handover.Flags().BoolVar(&to.Stay, "stay", false,
		"prefer this node: move the primary back after a failover, and do not move it for load balancing")
	a.completeNodes(handover, "to")

	var sz sizeFlag
	resize := a.verb("resize NAME", "Grow a volume while it is in use", func(ctx context.Context, args []string) error {
		if err := needsUnit("volume resize", int64(sz)); err != nil {
			return err
		}
		v, err := call(ctx, a, api.RouteResizeVolume, withName(args[0], api.VolumeResize{Size: int64(sz)}))
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		return printOne(a, v, volumeView(v))
	})
	resize.Long = `Grow a volume while it is in use. All in-sync replicas grow first, and then
initiators are notified of the new capacity. A volume cannot shrink. However,
you can reduce a requested size as long as not all in-sync replicas have reached
it.

For a volume on your own backing store (--store), grow the backing store first.
Without --size, the volume then grows to the size of the backing store.

Specify a size as ` + size.Help + "."
	resize.Flags().Var(&sz, "size", "new size of the volume: "+size.Help)

	var (
		rate         sizeFlag
		stop         bool
		from, accept string
		forceChoice  bool
		verify       *cobra.Command
	)
	verify = a.verb("verify NAME", "Compare the replicas of a volume in the background",
		func(ctx context.Context, args []string) error {
			if stop && rate != 0 {
				return usagef("", "volume verify: --stop and --rate cannot be used together")
			}
			if stop && from != "" {
				return usagef("", "volume verify: --stop and --from cannot be used together")
			}
			if accept != "" && verify.Flags().Changed("wait") {
				return usagef("", "volume verify: --accept and --wait cannot be used together")
			}
			d, err := call(ctx, a, api.RouteVerifyVolume,
				withName(args[0], api.VolumeScrub{Rate: int64(rate), Stop: stop, From: from, Force: forceChoice, Accept: accept}))
			if err != nil {
				return err
			}
			return a.printDone(d, "the replicas of volume "+args[0]+" are being compared")
		})
	verify.Long = `Compare the in-sync replicas of a volume while it is in use. Blocks with a bad
checksum are repaired from another replica. If the replicas differ and a
majority of them agree, the other replicas are overwritten with the majority's
data.

Without a majority, nothing is changed, and "volume status" shows how much data
differs. Use --from NODE to choose the correct replica. If a verification has
reported a difference, the other replicas are set aside (see "volume recover")
and rebuilt from it. Otherwise the command looks for differences, and you repeat
it if it finds one. The snapshots are compared too, but --wait waits for them
only with --from.

With --accept, nothing is compared. It resolves the blocks that "status" reports
as unverified after a crash. "current" leaves them as hosts read them now.
"kept" restores the versions that were kept from another replica, and requires
that no host is logged in.`
	verify.Flags().Var(&rate, "rate", "maximum bytes per second (default: no limit): "+size.Help)
	verify.Flags().BoolVar(&stop, "stop", false, "stop a running verification")
	verify.Flags().StringVar(&from, "from", "", "where replicas differ, use the data of the replica on this node")
	verify.Flags().BoolVar(&forceChoice, "force", false, "with --from: choose the node even if hosts cannot reach the volume there")
	verify.Flags().StringVar(&accept, "accept", "", "resolve unverified blocks with this version: current or kept")
	a.completeNodes(verify, "from")
	a.addWaitFlag(verify, "the comparison is complete", func(a *app, ctx context.Context, name string) (string, error) {
		if from != "" {
			return a.waitForComparisonFrom(ctx, name, from)
		}
		return a.waitForCheck(ctx, name)
	})

	volumes := complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	out := []*cobra.Command{status, handover, a.replicaCmd(), verify, resize, a.forcePromoteCmd(), a.volumeWaitCmd()}
	for _, c := range out {
		if c.Name() != "replica" {
			c.ValidArgsFunction = volumes
		}
	}
	return out
}

func (a *app) replicaCmd() *cobra.Command {
	add := a.verb("add NAME [NODE]", "Add a replica to a volume", func(ctx context.Context, args []string) error {
		var q api.ReplicaAdd
		if len(args) > 1 {
			q.Node = args[1]
		}
		d, err := call(ctx, a, api.RouteAddReplica, api.ReplicaAddition{Name: args[0], Body: q})
		if err != nil {
			return err
		}
		return a.printDone(d, "adding a replica to volume "+args[0])
	})
	add.Long = `Add a replica to a volume, on NODE or on a storage node that the cluster chooses
as it does for a new volume. The volume stays available. "volume status" shows
when the new replica is in sync.`
	var discardSnapshots bool
	remove := a.verb("remove NAME NODE", "Remove the replica of a volume from a node",
		func(ctx context.Context, args []string) error {
			if err := a.confirm(ctx, "erase the replica of volume "+args[0]+" on "+args[1]); err != nil {
				return err
			}
			d, err := call(ctx, a, api.RouteRemoveReplica,
				api.ReplicaRemove{Name: args[0], Node: args[1], DiscardSnapshots: discardSnapshots})
			if err != nil {
				return err
			}
			return a.printDone(d, "the replica on "+args[1]+" is removed")
		})
	remove.Flags().BoolVar(&discardSnapshots, "discard-snapshots", false,
		"remove the replica even if no other replica has some of its snapshots")
	replace := a.verb("replace NAME OLD [NEW]", "Move a replica to another node",
		func(ctx context.Context, args []string) error {
			q := api.ReplicaAdd{Replaces: args[1]}
			if len(args) > 2 {
				q.Node = args[2]
			}
			d, err := call(ctx, a, api.RouteAddReplica, api.ReplicaAddition{Name: args[0], Body: q})
			if err != nil {
				return err
			}
			return a.printDone(d, "the replica on "+args[1]+" is being replaced")
		})
	replace.Long = `Move the replica on node OLD to node NEW, or to a storage node that the cluster
chooses. The old replica is removed only after the new one is in sync, so
redundancy is never reduced.

If the disk of a replica has failed and was replaced, and no other node is
available, the replica is rebuilt on OLD.`
	a.addWaitFlag(add, "all replicas are in sync", (*app).waitForResync)
	a.addWaitFlag(replace, "all replicas are in sync", (*app).waitForResync)
	return a.group(&cobra.Command{Use: "replica", Short: "Manage the replicas of a volume"}, add, remove, replace)
}

func (a *app) forcePromoteCmd() *cobra.Command {
	const name = "volume force-promote"
	var (
		q api.VolumeForce
	)
	c := a.verb("force-promote NAME", "Promote an out-of-sync replica after all in-sync replicas are permanently lost", nil)
	c.Long = `Make the replica on a node the primary, even though it may be missing data. Use
this command only if no in-sync replica will return. All writes that were
acknowledged after this replica fell behind are missing from the volume.

The command is refused while a node with an in-sync replica is not confirmed to
be down. It is also refused while a node with a newer replica is running, unless
you name that node with --give-up.

An out-of-sync replica is refused while a service runs on the volume, or a host
has it attached or is logged in, because their cached data would corrupt the
older contents. If they cannot stop, reset their hosts and add --force. The
disk is then detached from its hosts.

Afterward, the other replicas are resynchronized from this one. A replica that
may have newer data is set aside first (see "volume adopt"). As an exception, if
several in-sync replicas are only waiting for a dead one, as after a power
failure, they all continue together.

On a terminal, the command shows which writes the replica is missing and which
replicas are newer, and requires you to type the volume's name. A script must
pass --confirm NAME. The cluster records your user name and --reason.`
	c.Example = "  clusteradm volume force-promote v1 --node n3\n  clusteradm volume force-promote v1 --node n3 " +
		"--confirm v1 --reason 'fire in the other server room'"
	var giveUp []string
	c.RunE = func(c *cobra.Command, args []string) error {
		q.GiveUp = strings.Join(giveUp, ",")
		ctx := c.Context() // the prompt has no deadline
		if q.Node == "" {
			return usagef(advice.Run("volume status %s", args[0]),
				"%s: --node is required: specify the node whose replica to promote", name)
		}
		return a.promote(ctx, advice.Run("%s %s --node %s", name, args[0], q.Node), args[0], q)
	}
	f := c.Flags()
	f.StringVar(&q.Node, "node", "", "promote the replica on this node (required)")
	f.StringVar(&q.Confirm, "confirm", "", "confirm without a prompt; the value must be the volume's name")
	f.StringSliceVar(&giveUp, "give-up", nil,
		"discard the newer replicas on these running nodes (comma-separated); writes that only they have are lost")
	f.BoolVar(&q.Force, "force", false, "promote the replica even if a service or a host is using the volume")
	f.StringVar(&q.Reason, "reason", "", "record this reason with the promotion")
	a.completeNodes(c, "node")
	return c
}

// promote force-promotes a replica after the user's confirmation. command is the user's command without its options.
func (a *app) promote(ctx context.Context, command, volume string, q api.VolumeForce) error {
	v, err := callInTime(ctx, a, api.RouteGetVolume, api.ByName{Name: volume})
	if err != nil {
		return err
	}
	if err := a.askPromote(ctx, command, &q, &v); err != nil {
		return err
	}
	q.Operator, q.Epoch = operator(a.Env), v.Epoch
	d, err := callInTime(ctx, a, api.RouteForcePromote, withName(v.Name, q))
	if err != nil {
		return err
	}
	return a.printDone(d, "the replica on "+q.Node+" is promoted to primary of volume "+v.Name)
}

// askPromote requires the user to confirm by retyping the volume's name.
func (a *app) askPromote(ctx context.Context, command string, q *api.VolumeForce, v *api.Volume) error {
	again, name := command+" --confirm "+advice.Quote(v.Name), strings.Join(strings.Fields(command)[1:3], " ")
	if q.GiveUp != "" {
		again += " --give-up " + advice.Quote(q.GiveUp)
	}
	if q.Force {
		again += " --force"
	}
	if q.Confirm != "" {
		if q.Confirm != v.Name {
			return api.Errorf(api.CodeRefused, again, "%s: --confirm %s does not match the volume name %s", name,
				q.Confirm, v.Name)
		}
		return nil
	}
	if !isTerminal(a.In) {
		return api.Errorf(api.CodeRefused, again,
			"%s: cannot confirm that the other replicas of %s are lost, because standard input is not a terminal", name, v.Name)
	}
	fmt.Fprintf(a.Err, "volume %s, epoch %d; in sync: %s\n\n", clean(v.Name), v.Epoch, clean(join(v.ISR)))
	tableOf(a, v.Members, replicaView()).write(a.Err, "")
	writeMissingData(a.Err, v.Members)
	fmt.Fprintf(a.Err, "\nAll writes since the replica on %s fell behind will be lost permanently to this "+
		"volume.\nA newer replica is set aside when its node returns. Type the name of the volume to continue: ", clean(q.Node))
	word, err := readLine(ctx, a.In)
	if err != nil && word == "" {
		fmt.Fprintln(a.Err)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if word != v.Name {
		fmt.Fprintln(a.Err, "the name does not match; nothing was changed")
		return exitStatus(1)
	}
	q.Confirm = word
	return nil
}
