package reset

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"runtime/debug"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// recordedReplicas returns the names of the volumes, by UUID, that have a replica on the stopped node according to its
// Raft log. That includes the volumes that can be undeleted.
func recordedReplicas(dataDir, node string) (_ map[string]string, err error) {
	// The log's database panics on a damaged page, and faults beyond the end of a truncated file.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("the Raft log is damaged: %v", cause)
		}
	}()
	state, end, err := raftlog.PreviewOf(raftlog.Config{Dir: filepath.Join(dataDir, "raft"), Name: node, Log: zap.NewNop()})
	if err == nil {
		err = state.Err()
	}
	if err != nil {
		return nil, err
	}
	if end.Index == 0 {
		return nil, errors.New("the Raft log is missing or empty")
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

// possibleReplicas describes, by ID, the replicas that may need the state of a stopped node. The volume directory alone
// proves nothing, because storage.dir may have been changed, for example by a purge of the package.
func possibleReplicas(cfg *config.Config, found replicaList) map[string]string {
	all := map[string]string{}
	id, member, err := identity.Load(cfg.DataDir)
	if member {
		all, err = recordedReplicas(cfg.DataDir, id.Node)
	}
	if err != nil {
		all = map[string]string{"unknown": fmt.Sprintf("unknown volumes (%v)", err)}
	}
	for _, r := range found {
		all[r.id] = r.String()
	}
	return all
}
