package clustersave

import (
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// pathMasterKeys is the route on which the leader receives imported master keys. The node that
// imports them opens the backup file itself, because the file may be too large to be forwarded.
const pathMasterKeys = "/v1/cluster/master-keys"

type masterKeys struct {
	Keys []seal.Key `json:"keys"`
}

// importVolumeKeys adds the master keys in a backup file to the cluster.
func (b *Backups) importVolumeKeys(ctx context.Context, _ api.Principal, q api.VolumeKeyImport) (api.Done, error) {
	found, err := masterKeysIn(q)
	if err != nil {
		return api.Done{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, httpapi.Timeout)
	defer cancel()
	switch leader, us := b.Leader(); {
	case us:
		return b.addMasterKeys(ctx, found)
	case leader.API != "":
		return api.Call(ctx, b.Client(leader), routeMasterKeys, found)
	}
	return api.Done{}, api.Errorf(api.CodeNoQuorum, "clusteradm status", "import the master keys: the cluster has no leader")
}

// masterKeysIn returns the master keys in a backup file, in a saved cluster from a repository, or in the
// node.json of a former cluster.
func masterKeysIn(q api.VolumeKeyImport) (found masterKeys, err error) {
	if key := volumekey.ClusterKeyIn(q.File); key != nil {
		return masterKeys{[]seal.Key{volumekey.FirstMaster(key)}}, nil
	}
	const next = "clusteradm volume key import FILE, with another backup file"
	if repo.IsSave(q.File) {
		q.File, q.Passphrase, err = repo.UnlockSave(q.File, q.Passphrase)
		if errors.Is(err, repo.ErrPassphrase) {
			return found, api.Errorf(api.CodeDenied, "repeat the command with the passphrase of the repository",
				"open the backup file: %v", err)
		} else if err != nil {
			return found, api.Errorf(api.CodeRefused, next, "open the backup file: %v", err)
		}
	}
	s, k, err := decodeFile(q.File, q.Passphrase, next)
	if err != nil {
		return found, err
	}
	s.state.Read(func(v machines.View) { found.Keys, err = keyring.MasterKeysIn(v, k.Sealing) })
	if err != nil {
		return found, api.Errorf(api.CodeRefused, next, "read the backup file: %v", err)
	}
	return found, nil
}

var routeMasterKeys = httpapi.NodeRoute[masterKeys, api.Done]("POST", pathMasterKeys, api.ForMembers)

func (b *Backups) receiveMasterKeys(ctx context.Context, _ api.Principal, q masterKeys) (api.Done, error) {
	return b.addMasterKeys(ctx, q)
}

func (b *Backups) addMasterKeys(ctx context.Context, q masterKeys) (api.Done, error) {
	added, err := b.Keys.CommitMasterKeys(ctx, q.Keys...)
	if err != nil {
		return api.Done{}, err
	}
	if added == 0 {
		return api.Done{APIVersion: api.Version, Message: "the cluster already has every master key in the file"}, nil
	}
	b.Event("keys", "master keys of encrypted volumes were imported", map[string]any{"count": added})
	return api.Done{APIVersion: api.Version, Message: fmt.Sprintf(
		"master keys imported: %d; run clusteradm cluster save, because earlier backups of this cluster do not have them",
		added)}, nil
}
