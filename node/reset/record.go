package reset

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// recordedReplicas returns the names of the volumes, by UUID, of which the stopped node's Raft log gives the
// node a replica. That includes the volumes that can be undeleted.
func recordedReplicas(dataDir, node string) (map[string]string, error) {
	state, end, err := raftlog.PreviewOf(raftlog.Config{Dir: filepath.Join(dataDir, "raft"), Name: node, Log: zap.NewNop()})
	if err == nil {
		err = state.Err()
	}
	if err != nil {
		return nil, err
	}
	if end.Index == 0 {
		return nil, errors.New("it is empty")
	}
	names := map[string]string{}
	state.Read(func(v machines.View) {
		all := v.Storage.State()
		for _, volumes := range []map[string]*storage.Volume{all.Volumes, all.Deleted} {
			for id, volume := range volumes {
				if volume.Made(node) {
					names[id] = cmp.Or(volume.DeletedName, volume.Name)
				}
			}
		}
	})
	return names, nil
}

// unseenReplicas returns the reason why a stopped member may have replicas outside its volume directory, or "".
// An empty directory proves nothing, because storage.dir may have been changed, for example by a purge of the package.
func unseenReplicas(cfg *config.Config, node string) string {
	recorded, err := recordedReplicas(cfg.DataDir, node)
	if err != nil {
		return fmt.Sprintf("the Raft log does not show which replicas this node had: %v", err)
	}
	found, _, err := replicasIn(cfg.VolumeDir())
	if err != nil {
		return err.Error()
	}
	for _, r := range found {
		delete(recorded, r.id)
	}
	if len(recorded) == 0 {
		return ""
	}
	return fmt.Sprintf("this node had replicas of %s, which were not in %s",
		strings.Join(slices.Sorted(maps.Values(recorded)), ", "), cfg.VolumeDir())
}
