package clustersave

import (
	"context"
	"encoding/json"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// savedKeys has the sorted IDs of the master keys that a saved cluster contains.
var savedKeys = setting.Key[[]string]{Name: "saved.master-keys"}

// masterKeyIDs returns the IDs of the master keys that a save of v with the given cluster key contains.
func masterKeyIDs(v machines.View, key seal.Key) (ids []string) {
	masters, _ := keyring.MasterKeysIn(v, key) // without the right key, the save contains none
	for _, k := range masters {
		ids = append(ids, k.ID())
	}
	slices.Sort(ids)
	return ids
}

// Saving calls save, which reports whether it has saved the current cluster, and then records that a save
// contains the master keys. It works only on the leader.
func (b *Backups) Saving(ctx context.Context, save func() bool) {
	ids := b.unsavedKeyIDs() // a key that is imported during the save may be missing from it
	if !save() {
		return
	}
	if err := b.recordSaved(ctx, ids); err != nil { // the save is valid, and status keeps advising another one
		b.Log.Warn("cannot record that the cluster was saved", zap.Error(err))
	}
}

// unsavedKeyIDs returns the IDs of the master keys that a save would contain now, and that savedKeys is
// missing.
func (b *Backups) unsavedKeyIDs() (ids []string) {
	id := b.Identity.Get()
	b.Cluster().Read(func(v machines.View) {
		key := id.ClusterKey
		if wanted := keyring.Wanted(v); wanted != "" {
			key = id.Sealing(wanted)
		}
		saved, _ := savedKeys.In(v) // an unreadable record proves no save
		ids = slices.DeleteFunc(masterKeyIDs(v, key), func(k string) bool { return slices.Contains(saved, k) })
	})
	return ids
}

// recordSaved records that a save contains the given master keys. It ignores the IDs of unknown keys.
func (b *Backups) recordSaved(ctx context.Context, stored []string) error {
	ids := slices.DeleteFunc(b.unsavedKeyIDs(), func(id string) bool { return !slices.Contains(stored, id) })
	if len(ids) == 0 {
		return nil
	}
	_, err := savedKeys.Update(ctx, b.Host, func(saved *[]string) error {
		*saved = slices.Compact(slices.Sorted(slices.Values(append(*saved, ids...))))
		return nil
	})
	return err
}

// recordOwnKeys adds the master keys in the file to the saved state, which was encoded before the cluster
// recorded that save.
func (s *backupFile) recordOwnKeys() (err error) {
	s.state.Read(func(v machines.View) {
		if ids := masterKeyIDs(v, s.fileKeys.sealing); len(ids) > 0 {
			var value []byte
			value, err = json.Marshal(ids)
			v.Settings.Overwrite(savedKeys.Name, string(value))
		}
	})
	return err
}

// unsavedKeys is advice, because scripts expect a healthy cluster after they have created a volume.
func (b *Backups) unsavedKeys(p status.View) []api.Problem {
	encrypted := 0
	for _, v := range p.Storage.Volumes {
		if v.Encrypted {
			encrypted++
		}
	}
	if encrypted == 0 || p.Stale {
		return nil
	}
	unsaved := false
	b.Cluster().Read(func(v machines.View) {
		saved, _ := savedKeys.In(v) // an unreadable record proves no save
		unsaved = slices.ContainsFunc(b.Keys.MasterKeys(v), func(k seal.Key) bool { return !slices.Contains(saved, k.ID()) })
	})
	if !unsaved {
		return nil
	}
	return []api.Problem{{Severity: api.HealthOK, Code: api.ProblemClusterKeyNotSaved, Kind: "cluster",
		What:    "no saved cluster is known to contain every master key of the encrypted volumes",
		Cause:   "the cluster has recorded no save with these keys; the saves of release 0.3.0 and older were not recorded",
		Action:  "save the cluster and keep the file elsewhere; without a save, the loss of data_dir on all nodes makes these volumes unreadable",
		Command: "clusteradm cluster save FILE"}}
}
