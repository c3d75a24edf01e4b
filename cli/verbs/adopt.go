package verbs

import (
	"context"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func (a *app) volumeAdoptCmd() *cobra.Command {
	var req api.VolumeAdopt
	lost := view[api.LostVolume]{
		kind: "LostVolume",
		name: func(v api.LostVolume) string { return v.UUID },
		cols: []col[api.LostVolume]{
			{head: "NAME", cell: func(v api.LostVolume) string { return dash(v.Name) }},
			{head: "SIZE", right: true, cell: func(v api.LostVolume) string { return size.Format(v.Size) }},
			{head: "REPLICAS", cell: func(v api.LostVolume) string { return join(v.Replicas) }},
			{head: "UUID", cell: func(v api.LostVolume) string { return v.UUID }},
			{head: "CAUSE", cell: func(v api.LostVolume) string { return dash(lostCause(v)) }},
		},
	}
	const short = "Recover a volume from replica files that the cluster has no record of"
	c := a.verb("adopt [NAME]", short, func(ctx context.Context, args []string) error {
		if len(args) == 0 {
			l, err := get(ctx, a, api.RouteListLostVolumes)
			if err != nil {
				return err
			}
			return printList(a, l, lost)
		}
		return a.adopt(ctx, args[0], req.As)
	})
	c.Long = `Recover a volume, with its data and its WWID, from the replica files that remain
on the nodes. Use this command if the cluster state was lost on every node and
no file from "cluster save" contains the volume.

Without NAME, the command lists the volumes that can be recovered. NAME may also
be the volume's UUID. The volume is served only after its newest replica is
found, so first start every node that had a replica.

The list also has the replicas that were set aside after a forced quorum, a
forced promotion or "volume verify --from". Such a replica becomes a new volume
with its snapshots and a new WWID, and needs --as. To erase it instead, use
"clusteradm volume discard".`
	c.Flags().StringVar(&req.As, "as", "", "recover the volume under this name")
	return c
}

// adopt turns the replica files with a name or a UUID into a volume. as is its new name, or empty.
func (a *app) adopt(ctx context.Context, name, as string) error {
	v, err := callInTime(ctx, a, api.RouteAdoptVolume, withName(name, api.VolumeAdopt{As: as, RequestID: uuid.NewString()}))
	if err != nil {
		return err
	}
	a.warn(v.Warning)
	return printOne(a, v, volumeView(v))
}

// lostCause returns why a volume is listed, or why one of its replicas cannot be read.
func lostCause(v api.LostVolume) string {
	switch s := v.SetAside; {
	case s == nil:
		return v.Cause
	case s.Partial:
		return "set aside during a resync, after " + s.Reason
	default:
		return "set aside after " + s.Reason
	}
}

func (a *app) volumeDiscardCmd() *cobra.Command {
	c := a.verb("discard NAME", "Erase a replica that was set aside", func(ctx context.Context, args []string) error {
		if err := a.confirm(ctx, "erase the set-aside replica "+args[0]+" and the writes and snapshots that only it has"); err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteDiscardLostVolume, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "the set-aside replica "+args[0]+" was erased")
	})
	c.Long = `Erase a replica that was set aside, with its snapshots and its key. This cannot
be undone. The volume to which the replica belonged is not affected.

"clusteradm volume recover" lists these replicas. NAME is the UUID in that list,
or the volume's name if only one of its replicas was set aside.`
	return c
}
