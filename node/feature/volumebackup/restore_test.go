package volumebackup

import (
	"bytes"
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// localLeader applies commands without Raft.
type localLeader struct {
	localnode.Host
	cluster *machines.Cluster
}

func (l localLeader) Cluster() *machines.Cluster { return l.cluster }

func (l localLeader) Apply(_ context.Context, c fsm.Command) (fsm.Result, error) {
	entry, err := fsm.Encode(c)
	if err != nil {
		return fsm.Result{}, err
	}
	r := l.cluster.ApplyEntry(l.cluster.Index()+1, entry)
	return r, r.Err
}

// backupsWith returns the backups of a cluster that has the given volumes and jobs.
func backupsWith(t *testing.T, records map[string]*storage.Volume, jobs ...*job) *Backups {
	t.Helper()
	cluster, err := machines.New(zap.NewNop())
	must(t, err)
	cluster.Read(func(v machines.View) {
		text, err := json.Marshal(storage.State{Volumes: records, Targets: map[string]*storage.Target{}, Gone: map[string]*storage.Gone{}})
		must(t, err)
		install, err := v.Storage.Restore(v.Storage.Version(), bytes.NewReader(text))
		must(t, err)
		install()
		text, err = json.Marshal(state{Jobs: jobs})
		must(t, err)
		v.Settings.Overwrite(head.Name, string(text))
	})
	return New(feature.Deps{Base: localnode.Base{Host: localLeader{cluster: cluster}, Config: config.Default(),
		Clock: env.Real{}, Log: zap.NewNop()}, Life: func() uint64 { return 0 }}, nil, nil)
}

// When many volumes are restored, most jobs wait for hours. Status must not advise deleting their volumes.
func TestWaitingRestoreIsNotAbandoned(t *testing.T) {
	waiting, orphan := uuid.NewString(), uuid.NewString()
	records := map[string]*storage.Volume{}
	for name, id := range map[string]string{"waiting": waiting, "orphan": orphan} {
		records[id] = &storage.Volume{Name: name, State: storage.Ready,
			Config:  replica.Config{UUID: id, Size: 1 << 20, BlockSize: 512, Epoch: 1, Primary: "n1", ISR: []string{"n1"}, Lineage: "l"},
			Loading: &storage.Loading{Kind: storage.LoadRestore, State: storage.LoadFilling, Active: time.Now().Add(-time.Hour)}}
	}
	j := jobOf(api.TaskBackupRestore, "r", "v")
	j.Target = waiting
	b := backupsWith(t, records, j)
	for _, task := range b.Feature().LeaderTasks[1:] { // the first task would start the job
		task.Run(t.Context())
	}
	for id, v := range b.Storage().Volumes {
		if why := volumes.LoadObstacle(v.Loading, time.Now()); (why != "") != (id == orphan) {
			t.Errorf("volume %s has the obstacle %q", v.Name, why)
		}
	}
}
