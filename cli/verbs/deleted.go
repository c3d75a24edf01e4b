package verbs

import (
	"context"
	"fmt"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func deletedView() view[api.DeletedVolume] {
	return view[api.DeletedVolume]{
		kind: "DeletedVolume",
		name: func(v api.DeletedVolume) string { return v.Name },
		cols: []col[api.DeletedVolume]{
			{head: "NAME", cell: func(v api.DeletedVolume) string { return v.Name }},
			{head: "SIZE", right: true, cell: func(v api.DeletedVolume) string { return size.Format(v.Size) }},
			{head: "USED", right: true, cell: func(v api.DeletedVolume) string { return bytesOr(v.Takes) }},
			{head: "DELETED", cell: func(v api.DeletedVolume) string { return when(v.Deleted) }},
			{head: "KEPT-UNTIL", cell: func(v api.DeletedVolume) string { return when(v.Until) }},
			{head: "REPLICAS", cell: func(v api.DeletedVolume) string { return join(v.Replicas) }},
			{head: "UUID", cell: func(v api.DeletedVolume) string { return v.UUID }},
			{head: "CAUSE", wide: true, cell: func(v api.DeletedVolume) string { return dash(v.Cause) }},
		},
	}
}

func (a *app) volumeDeleteCmd() *cobra.Command {
	var now bool
	var c *cobra.Command
	c = a.verb("delete NAME", "Delete a volume and its data", func(ctx context.Context, args []string) error {
		ask := "delete volume " + args[0] + " and all of its data"
		if now {
			ask = "erase volume " + args[0] + " and all of its data permanently"
		}
		if err := a.confirm(ctx, ask); err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteDeleteVolume, api.VolumeDelete{Name: args[0], Now: now})
		// A repeated command must not continue with an earlier volume of the same name.
		erasesDeleted := now && (!isOn(c, ifExists) || uuid.Validate(args[0]) == nil)
		if erasesDeleted && err != nil && api.AsError(err).Code == api.CodeNotFound {
			d, err = call(ctx, a, api.RoutePurgeVolume, api.ByName{Name: args[0]})
		}
		if err != nil {
			return err
		}
		return a.printDone(d, "volume "+args[0]+" is deleted")
	})
	c.Long = `Delete a volume that has no LUN. You can restore the volume with "volume
undelete" for one day (keep_deleted in clusterd.toml), unless its nodes need the
space sooner.

With --now, the replicas are erased immediately. This also works for a volume
that is already deleted. With --if-exists, such a volume must be given by its
UUID, so that a repetition never erases an earlier volume of the same name.

A file or device that you provided with --store is never erased.`
	c.Flags().BoolVar(&now, "now", false, "erase the replicas immediately, so that the volume cannot be undeleted")
	return c
}

func (a *app) volumeUndeleteCmd() *cobra.Command {
	var req api.VolumeUndelete
	c := a.verb("undelete NAME", "Restore a deleted volume", func(ctx context.Context, args []string) error {
		return a.undelete(ctx, args[0], req.As)
	})
	c.Long = `Restore a deleted volume with its data and its WWID. The restored volume has no
LUN. To create one, run "clusteradm lun create NAME --target TARGET".

If several deleted volumes have the same name, specify the UUID that "clusteradm
volume list --deleted" shows.`
	c.Flags().StringVar(&req.As, "as", "", "restore the volume under this name")
	c.ValidArgsFunction = complete(a, api.RouteListDeletedVolumes, func(v api.DeletedVolume) string { return v.Name })
	return c
}

// undelete restores the deleted volume with a name or a UUID. as is its new name, or empty.
func (a *app) undelete(ctx context.Context, name, as string) error {
	req := api.VolumeUndelete{As: as, RequestID: uuid.NewString()}
	v, err := callInTime(ctx, a, api.RouteUndeleteVolume, withName(name, req))
	if err != nil {
		return err
	}
	a.warn(v.Warning)
	if err := printOne(a, v, volumeView(v)); err != nil || len(v.LUNs) > 0 || v.Tenant != "" ||
		a.format != "table" && a.format != "wide" {
		return err
	}
	fmt.Fprintf(a.Err, "the volume has no LUN yet; next: %s\n", advice.Run("lun create %s --target TARGET", v.Name))
	return nil
}
