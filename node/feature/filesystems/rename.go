package filesystems

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// RefuseRename returns an error if renaming v to the given name would separate a filesystem from its
// volume. Hosts attach the volume by the name of the filesystem.
func RefuseRename(view machines.View, v *storage.Volume, to string) error {
	all, err := stored.In(view)
	if err != nil {
		return err
	}
	if r := all[v.Name]; r != nil && (r.Volume == "" || r.Volume == v.Config.UUID) {
		return api.Errorf(api.CodeRefused, "clusteradm fs show "+v.Name,
			"rename volume %s: it belongs to the filesystem %[1]s, whose hosts attach and mount it by that name", v.Name).
			WithReason(api.ReasonAttached)
	}
	if all[to] != nil {
		return api.Errorf(api.CodeExists, "clusteradm fs show "+to,
			"rename volume %s: the name %s is reserved for the volume of the filesystem %[2]s", v.Name, to)
	}
	return nil
}
