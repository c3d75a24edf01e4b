package verbs

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

// volumePath returns the API path of a volume or of one of its subresources.
func volumePath(name string, parts ...string) string {
	p := api.PathVolumes + "/" + url.PathEscape(name)
	for _, x := range parts {
		p += "/" + url.PathEscape(x)
	}
	return p
}

// statusView returns the view of a volume's replication and failover state.
func statusView() view[api.Volume] {
	return view[api.Volume]{
		kind: "Volume",
		name: func(v api.Volume) string { return v.Name },
		cols: []col[api.Volume]{
			{head: "NAME", cell: func(v api.Volume) string { return v.Name }},
			{head: "HEALTH", state: true, cell: func(v api.Volume) string { return dash(string(v.Health)) }},
			{head: "PRIMARY", cell: func(v api.Volume) string { return dash(v.Primary) }},
			{head: "NEXT", cell: func(v api.Volume) string { return dash(v.Next) }},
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
			writeLacks(w, v.Members)
		},
	}
}

// writeLacks prints what each replica of a volume that is down is missing, and which replicas are
// newer.
func writeLacks(w io.Writer, copies []api.Replica) {
	for _, m := range copies {
		if m.Lacks == "" {
			continue
		}
		fmt.Fprintf(w, "\nThe copy on %s lacks %s.", clean(m.Node), clean(m.Lacks))
		if m.Newer != "" {
			fmt.Fprintf(w, " Newer: %s.", clean(strings.ReplaceAll(m.Newer, ",", ", then ")))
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
		out += ", " + size.Format(int64(n)) + " replaced"
	} else if s.State == "done" && s.Differ == 0 {
		out += ", all alike"
	}
	if s.Differ > 0 {
		out += ", " + size.Format(int64(s.Differ)) + " still differ (volume verify " + v.Name + " --from NODE)"
	}
	if s.Error != "" {
		out += ": " + s.Error
	}
	return out
}

func replicaView() view[api.Replica] {
	return view[api.Replica]{cols: []col[api.Replica]{
		{head: "NODE", cell: func(r api.Replica) string { return r.Node }},
		{head: "COPY", cell: func(r api.Replica) string { return r.State }},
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
		{head: "WAITS-FOR", cell: func(r api.Replica) string {
			if r.Replaces != "" {
				return strings.TrimPrefix(r.Why+"; replaces "+r.Replaces, "; ")
			}
			return dash(r.Why)
		}},
	}}
}

// replicaCmds returns the verbs for replicated volumes.
func (a *app) replicaCmds() []*cobra.Command {
	status := a.verb("status [NAME]", "how redundant volumes are, and who takes over", func(ctx context.Context, args []string) error {
		if len(args) == 0 {
			l, err := get[api.List[api.Volume]](ctx, a, api.PathVolumes)
			if err != nil {
				return err
			}
			return printList(a, l, statusView())
		}
		v, err := get[api.Volume](ctx, a, volumePath(args[0]))
		if err != nil {
			return err
		}
		return printOne(a, v, statusView())
	})
	status.Long = `Show which copies of a volume are in sync, who serves it and who would be next, how much
the others lack and when they are up to date, what is left of the primary's lease, and
for how long the volume stood still when the primary last changed.`

	var to api.VolumeHandover
	handover := a.verb("handover NAME", "move the primary of a volume to another in-sync node", func(ctx context.Context, args []string) error {
		if to.Stay && to.To == "" {
			return usagef("clusteradm volume handover "+args[0]+" --to NODE --stay", "volume handover: --stay is for a node: --to is missing")
		}
		d, err := post[api.Done](ctx, a, volumePath(args[0], "handover"), to)
		if err != nil {
			return err
		}
		return a.printDone(d, "volume "+args[0]+" is handed over")
	})
	handover.Long = "Move the primary: what runs is ended, the other node takes over, and initiators with\nmultipath see a pause of less than a second."
	handover.Flags().StringVar(&to.To, "to", "", "the node (default: the in-sync one that serves the fewest volumes)")
	handover.Flags().BoolVar(&to.Stay, "stay", false, "the volume comes back to that node after a failover, and is not moved for balance")
	a.completeNodes(handover, "to")

	var sz sizeFlag
	resize := a.verb("resize NAME", "make a volume larger while it is used", func(ctx context.Context, args []string) error {
		if err := needsUnit("volume resize", int64(sz)); err != nil {
			return err
		}
		v, err := post[api.Volume](ctx, a, volumePath(args[0], "resize"), api.VolumeResize{Size: int64(sz)})
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		return printOne(a, v, volumeView(v))
	})
	resize.Long = "Make a volume larger. Every in-sync copy grows first; then initiators are told that the\ncapacity has changed. A volume never shrinks, but a size that the in-sync copies have\nnot all reached yet can be replaced by a smaller one.\n\nA volume on a store of your own (--store) grows after the store: without --size it gets\nall of it.\n\nSizes: " + size.Help + "."
	resize.Flags().Var(&sz, "size", "the new size: "+size.Help)

	var (
		rate sizeFlag
		stop bool
		from string
	)
	verify := a.verb("verify NAME", "compare the copies of a volume with each other in the background", func(ctx context.Context, args []string) error {
		if stop && rate != 0 {
			return usagef("", "volume verify: --stop and --rate: what ends has no rate")
		}
		if stop && from != "" {
			return usagef("", "volume verify: --stop and --from: what ends needs no copy to go by")
		}
		d, err := post[api.Done](ctx, a, volumePath(args[0], "verify"), api.VolumeScrub{Rate: int64(rate), Stop: stop, From: from})
		if err != nil {
			return err
		}
		return a.printDone(d, "the copies of volume "+args[0]+" are being compared")
	})
	verify.Long = "Compare the in-sync copies with each other while the volume is used. What its checksum\ncalls damaged is mended from another copy. Where copies differ and more than half of them\nagree, the others get what they have. Otherwise nothing is changed: \"volume status\" tells\nhow much differs, and --from NODE says whose copy is right. It overwrites the others there."
	verify.Flags().Var(&rate, "rate", "bytes a second at most (default: no limit): "+size.Help)
	verify.Flags().BoolVar(&stop, "stop", false, "end it")
	verify.Flags().StringVar(&from, "from", "", "where copies differ, that of this node is right")
	a.completeNodes(verify, "from")

	volumes := complete(a, api.PathVolumes, func(v api.Volume) string { return v.Name })
	out := []*cobra.Command{status, handover, a.replicaCmd(), verify, resize, a.forcePromoteCmd()}
	for _, c := range out {
		if c.Name() != "replica" {
			c.ValidArgsFunction = volumes
		}
	}
	return out
}

func (a *app) replicaCmd() *cobra.Command {
	add := a.verb("add NAME [NODE]", "give a volume one more copy", func(ctx context.Context, args []string) error {
		var q api.ReplicaAdd
		if len(args) > 1 {
			q.Node = args[1]
		}
		d, err := post[api.Done](ctx, a, volumePath(args[0], "replicas"), q)
		if err != nil {
			return err
		}
		return a.printDone(d, "volume "+args[0]+" gets one more copy")
	})
	add.Long = "Give a volume one more copy, on NODE or on the storage node with the most room. It is\nused meanwhile; \"volume status\" tells when the copy is in sync."
	remove := a.verb("remove NAME NODE", "take the copy on a node away", func(ctx context.Context, args []string) error {
		if err := a.confirm(ctx, "erase the copy of volume "+args[0]+" on "+args[1]); err != nil {
			return err
		}
		d, err := a.delete(ctx, volumePath(args[0], "replicas", args[1]))
		if err != nil {
			return err
		}
		return a.printDone(d, "the copy on "+args[1]+" is removed")
	})
	replace := a.verb("replace NAME OLD [NEW]", "move a copy to another node", func(ctx context.Context, args []string) error {
		q := api.ReplicaAdd{Replaces: args[1]}
		if len(args) > 2 {
			q.Node = args[2]
		}
		d, err := post[api.Done](ctx, a, volumePath(args[0], "replicas"), q)
		if err != nil {
			return err
		}
		return a.printDone(d, "the copy on "+args[1]+" is being replaced")
	})
	replace.Long = "Move the copy on OLD to NEW, or to the storage node with the most room. The old copy\ngoes when the new one is in sync, so there are never fewer than before.\n\nWhere the disk below a copy died and was replaced, and no other node can take it, the copy\nis made anew on OLD."
	return a.group(&cobra.Command{Use: "replica", Short: "the copies of a volume"}, add, alias(remove, "rm"), replace)
}

func (a *app) forcePromoteCmd() *cobra.Command {
	const name = "volume force-promote"
	var (
		q api.VolumeForce
	)
	c := a.verb("force-promote NAME", "go on with a copy that is not in sync, after the others are lost for good", nil)
	c.Long = `Make the copy on a node the truth, whatever it lacks. This is for the day on which no
in-sync copy comes back: writes that were acknowledged since this copy fell behind are lost.

It is refused while an in-sync node is not known to be dead. Afterwards the other copies
are compared with this one and overwritten, also one that returns and has more. Only where
in-sync copies wait for one that is dead, as after a power cut, all of them go on together.

It shows what the copy lacks, and which one is newer, and takes only the volume's name, on a
terminal. A script says --confirm NAME. While the node of a newer copy runs, it is refused, unless
--give-up names that node. Who said it, and why (--reason), is kept in the record.`
	c.Example = "  clusteradm volume force-promote v1 --node n3\n  clusteradm volume force-promote v1 --node n3 --confirm v1 --reason 'the other room burnt'"
	var giveUp []string
	c.RunE = func(c *cobra.Command, args []string) error {
		q.GiveUp = strings.Join(giveUp, ",")
		ctx := c.Context() // the prompt has no deadline
		if q.Node == "" {
			return usagef("clusteradm volume status "+args[0], "%s: --node is missing: whose copy shall be the truth?", name)
		}
		gctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		v, err := get[api.Volume](gctx, a, volumePath(args[0]))
		if err != nil {
			return err
		}
		if err := a.askPromote(ctx, name, &q, &v); err != nil {
			return err
		}
		q.Operator, q.Epoch = operator(a.Env), v.Epoch
		pctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		d, err := post[api.Done](pctx, a, volumePath(v.Name, "force"), q)
		if err != nil {
			return err
		}
		return a.printDone(d, "the copy on "+q.Node+" is volume "+v.Name+" from now on")
	}
	f := c.Flags()
	f.StringVar(&q.Node, "node", "", "the node whose copy is kept (required)")
	f.StringVar(&q.Confirm, "confirm", "", "the volume's name: confirm without a terminal")
	f.StringSliceVar(&giveUp, "give-up", nil, "nodes that run and have a newer copy, with commas: what only they have is lost")
	f.StringVar(&q.Reason, "reason", "", "what happened, for the record")
	a.completeNodes(c, "node")
	return c
}

// askPromote requires the user to confirm by retyping the volume's name.
func (a *app) askPromote(ctx context.Context, name string, q *api.VolumeForce, v *api.Volume) error {
	again := fmt.Sprintf("clusteradm %s %s --node %s --confirm %s", name, v.Name, q.Node, v.Name)
	if q.GiveUp != "" {
		again += " --give-up " + q.GiveUp
	}
	if q.Confirm != "" {
		if q.Confirm != v.Name {
			return api.Errorf(api.CodeRefused, again, "%s: --confirm %s: the volume is called %s", name, q.Confirm, v.Name)
		}
		return nil
	}
	if !isTerminal(a.In) {
		return api.Errorf(api.CodeRefused, again, "%s: there is no terminal to ask on, so nobody says that the other copies of %s are lost", name, v.Name)
	}
	fmt.Fprintf(a.Err, "volume %s, epoch %d; in sync: %s\n\n", clean(v.Name), v.Epoch, clean(join(v.ISR)))
	tableOf(a, v.Members, replicaView()).write(a.Err, "")
	writeLacks(a.Err, v.Members)
	fmt.Fprintf(a.Err, "\nEverything that was written since the copy on %s fell behind is lost for good, and so is\nwhat only the other copies have. Type the name of the volume to go on: ", clean(q.Node))
	word, err := readLine(ctx, a.In)
	if err != nil && word == "" {
		fmt.Fprintln(a.Err)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if word != v.Name {
		fmt.Fprintln(a.Err, "that is not its name; nothing was done")
		return exitStatus(1)
	}
	q.Confirm = word
	return nil
}
