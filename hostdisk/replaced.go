package hostdisk

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// The records of a disk are stored under the name of its volume, but they belong to the volume with
// the recorded WWID, which is derived from the volume's UUID. The name may have passed to another
// volume while this host was down, or the cluster may have been created again.

// errReplaced means that the cluster has granted another volume than the one in this host's records.
var errReplaced = errors.New("this host's records belong to another volume of that name")

// replaced reports whether the records of a disk belong to another volume than the granted one.
func replaced(g *api.DiskGrant, before *Wish, was *runtimeRecord) bool {
	recorded := cmp.Or(was.WWID, before.WWID)
	return recorded != "" && recorded != g.WWID
}

// forgetReplaced removes the records, the units and the sessions of the earlier volume of a name. It
// also releases the new volume, because that was requested with the settings in those records. It
// refuses to remove a device that is in use.
func (h *Host) forgetReplaced(ctx context.Context, c Cluster, volume string, was *runtimeRecord) error {
	if was.WWID != "" && inUse(ctx, was.WWID) {
		if err := c.Detach(ctx, volume); err != nil {
			return fmt.Errorf("release the different volume that is now named %s: %w", volume, err)
		}
		return api.Errorf(api.CodeConflict, advice.Run("disk detach %s --force", volume),
			"attach %s: this host still uses the device of an earlier volume of that name", volume)
	}
	h.log("removing the records of an earlier volume named %s", volume)
	if err := h.detach(ctx, c, volume, false); err != nil {
		return fmt.Errorf("detach the earlier volume named %s: %w", volume, err)
	}
	return nil
}
