package filesystems

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// RefuseRename returns an error if renaming v to the given name would separate a filesystem from its
// volume. Such a volume may only get the name of its filesystem.
func RefuseRename(view machines.View, v *storage.Volume, to string) error {
	all, err := stored.In(view)
	if err != nil {
		return err
	}
	for name, r := range all {
		// After "volume undelete --as", the volume does not have the name of its filesystem.
		switch owns := r.Volume == v.Config.UUID || r.Volume == "" && name == v.Name; {
		case owns && name == to:
			return nil
		case owns:
			return api.Errorf(api.CodeRefused, "clusteradm fs show "+name,
				"rename volume %s: it belongs to the filesystem %s, whose hosts attach and mount it by its name", v.Name, name).
				WithReason(api.ReasonAttached)
		}
	}
	if all[to] != nil {
		return api.Errorf(api.CodeExists, "clusteradm fs show "+to,
			"rename volume %s: the name %s is reserved for the volume of the filesystem %[2]s", v.Name, to)
	}
	return nil
}
