package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// reserveHelp is the help of --reserve.
const reserveHelp = "allocate all disk space on every replica, so that a full disk cannot fail a write"

func (a *app) volumeReserveCmd() *cobra.Command {
	var off bool
	c := a.verb("reserve NAME", "Reserve the disk space of a volume", func(ctx context.Context, args []string) error {
		v, err := call(ctx, a, api.RouteReserveVolume, withName(args[0], api.VolumeReserve{Reserved: !off}))
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Reserve the disk space of a volume (thick provisioning). Every replica allocates
the whole volume and keeps the space after discards, so writes succeed even if
other data fills the disk. If a replica does not have the space, the command
changes nothing. The volume stays in use meanwhile.`
	c.Example = "  clusteradm volume reserve v1\n  clusteradm volume reserve v1 --off"
	c.Flags().BoolVar(&off, "off", false, "make the volume thin-provisioned, and free the space that holds no data")
	return a.withLongTimeout(c)
}

// reservedCell formats whether a volume's space is reserved for a table cell.
func reservedCell(v api.Volume) string {
	if v.ReserveError != "" {
		return "incomplete: " + v.ReserveError
	}
	return yesNo(v.Reserved)
}
