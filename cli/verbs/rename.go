package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("volume", (*app).volumeRenameCmd) }

func (a *app) volumeRenameCmd() *cobra.Command {
	c := a.verb("rename OLD NEW", "Rename a volume", func(ctx context.Context, args []string) error {
		v, err := call(ctx, a, api.RouteRenameVolume, withName(args[0], api.VolumeRename{To: args[1]}))
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Rename a volume. Its LUNs stay online, and hosts see no change, because the WWID,
the serial number and the SCSI product ID stay the same. Host tokens and
schedules keep the volume under its new name.

The command is refused while a host has the volume attached with "disk attach",
or while a service or a filesystem of "fs create" refers to it by its name.`
	c.Example = "  clusteradm volume rename v1 mail"
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	return c
}
