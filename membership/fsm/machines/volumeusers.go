package machines

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/shareddisk/fsrecord"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// volumeUsers implements storage.Users.
type volumeUsers struct {
	services *service.Machine
	settings *settings.Machine
}

func (u volumeUsers) VolumeUsers(uuid, name string) storage.Uses {
	uses := u.filesystems(uuid, name)
	for _, s := range u.services.ServicesOfVolume(uuid, name) {
		uses = append(uses, storage.Use{Kind: storage.UsedByService, Name: s.Name,
			Next: "run " + advice.Run("service stop %s", s.Name),
			Idle: s.Owner == nil && s.Disabled, Running: s.Owner != nil,
			ByName: slices.Contains(s.Volumes(), name), Shared: s.Shares(uuid, name)})
	}
	return uses
}

func (u volumeUsers) filesystems(uuid, name string) (uses storage.Uses) {
	var all map[string]fsrecord.Use
	stored, ok := u.settings.Get(fsrecord.Setting)
	if !ok || json.Unmarshal([]byte(stored.Value), &all) != nil {
		return nil // the feature reports a setting that cannot be decoded
	}
	for _, fs := range slices.Sorted(maps.Keys(all)) {
		r := all[fs]
		if uuid != "" && r.Volume == uuid || fs == name && (uuid == "" || r.Volume == "") {
			uses = append(uses, storage.Use{Kind: storage.UsedByFilesystem, Name: fs, Next: "run " + advice.Run("fs show %s", fs),
				Idle: r.Removing || r.Volume == ""})
		}
	}
	return uses
}

// VolumeReplaced makes the services and the managed filesystem of the volume old use its replacement. The
// filesystem's record then reflects a rollback that the volume does not have, so the hosts adopt the
// filesystem again before they mount it (SAFETY §9.19).
func (u volumeUsers) VolumeReplaced(index uint64, old, replacement string) {
	u.services.VolumeReplaced(old, replacement)
	stored, _ := u.settings.Get(fsrecord.Setting)
	if value, changed := fsrecord.ReplaceVolume(stored.Value, old, replacement, index); changed {
		u.settings.Overwrite(fsrecord.Setting, value)
	}
}
