package volumebackup

import (
	"testing"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func recordOf(name string) *storage.Volume {
	return &storage.Volume{Name: name, State: storage.Ready, Config: replica.Config{UUID: uuid.NewString(), Size: 1 << 20,
		BlockSize: 512, Epoch: 1, Primary: "n1", ISR: []string{"n1", "n2"}, Lineage: "l"}}
}

// No schedule backs up a replaced volume, so nothing would end its problem or its alert.
func TestReplacedVolumeIsNotReported(t *testing.T) {
	for name, reported := range map[string]bool{"kept": false, "renamed": true} {
		v := recordOf(name)
		id := v.Config.UUID
		b := backupsWith(t, map[string]*storage.Volume{id: v})
		b.Storage().Volumes[id].Replaced = &storage.Replacement{Name: "kept"}
		s, err := b.state()
		must(t, err)
		s.Series = []*series{{Repository: "r", Volume: id, Failure: "the volume is faulted"}}
		metrics := make(chan prometheus.Metric, 100)
		Metrics(func() *Backups { return b }).Collect(metrics)
		if problems := b.problems(status.View{Storage: b.Storage()}); (len(problems) > 0) != reported || (len(metrics) > 0) != reported {
			t.Errorf("volume %s has %d metrics and the problems %+v", name, len(metrics), problems)
		}
	}
}

func TestFilledVolumeMustFitTheRequest(t *testing.T) {
	j, v := jobOf(api.TaskBackupRestore, "r", "v"), recordOf("restore-1")
	v.Request, v.Loading = v.Name, &storage.Loading{Kind: storage.LoadRestore, State: storage.LoadFilled, Source: loadSource(j)}
	b := backupsWith(t, map[string]*storage.Volume{v.Config.UUID: v})
	for _, c := range []struct {
		replicas int
		nodes    []string
		reused   bool
	}{
		{0, nil, true}, {2, nil, true}, {0, []string{"n2", "n1"}, true},
		{3, nil, false}, {0, []string{"n2", "n3"}, false}, {0, []string{"n1"}, false},
	} {
		if found := b.filledVolume(&inPlace{job: j, replicas: c.replicas, nodes: c.nodes}, v.Config.Size); (found != nil) != c.reused {
			t.Errorf("%+v: found %+v", c, found)
		}
	}
	b.Storage().Volumes[v.Config.UUID].Loading.Damaged = true
	p := inPlace{job: j, entry: &repo.Entry{}}
	p.request.SkipDamaged = true
	if b.filledVolume(&p, v.Config.Size) != nil {
		t.Error("the backup is intact again, but the volume with its lost ranges is used")
	}
}
