package images

import (
	"maps"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

const (
	// exportPatience is how long an export lasts after the last report of its client.
	exportPatience = 3 * time.Minute
	// maxExports limits the exports that are open in the cluster.
	maxExports = 1024
	// maxEnded limits the exports whose result the leader remembers.
	maxEnded = 64
)

// exportTable is what the leader knows about running exports. A new leader learns it from the
// reports of the clients. The zero value is an empty table.
type exportTable struct {
	running map[exportID]exportReport
	// needed holds the last time at which each temporary snapshot was known to be in use.
	needed map[storage.SnapshotRef]env.Boot
	swept  env.Boot
	// ended has the results of the latest exports, the oldest first.
	ended []api.Task
}

type exportReport struct {
	at   env.Boot
	done int64
}

// report records that the client of an export is running.
func (t *exportTable) report(id exportID, done int64, now env.Boot) error {
	if _, known := t.running[id]; !known && len(t.running) >= maxExports {
		return api.Errorf(api.CodeRefused, "clusteradm task list", "the cluster has reached the limit of %d exports", maxExports)
	}
	if t.running == nil {
		t.running = map[exportID]exportReport{}
	}
	t.running[id] = exportReport{now, done}
	return nil
}

// sweep forgets the exports whose clients are silent, and returns the temporary snapshots that no
// client has used for exportPatience.
func (t *exportTable) sweep(s *storage.State, now env.Boot) (abandoned []storage.SnapshotRef) {
	if now.Sub(t.swept) > exportPatience/2 { // another node was the leader, and received the reports
		t.needed = nil
	}
	maps.DeleteFunc(t.running, func(_ exportID, r exportReport) bool { return now.Sub(r.at) > exportPatience })
	reported, needed := map[storage.SnapshotRef]env.Boot{}, map[storage.SnapshotRef]env.Boot{}
	for id, r := range t.running {
		ref := storage.SnapshotRef{Volume: id.volume, ID: id.snapshot}
		reported[ref] = max(reported[ref], r.at)
	}
	for _, ref := range temporarySnapshots(s) {
		last, known := t.needed[ref]
		if !known {
			last = now
		}
		if needed[ref] = max(last, reported[ref]); now.Sub(needed[ref]) > exportPatience {
			abandoned = append(abandoned, ref)
		}
	}
	t.needed, t.swept = needed, now
	return abandoned
}

func temporarySnapshots(s *storage.State) (refs []storage.SnapshotRef) {
	for uuid, v := range s.Volumes {
		for i := range v.Snapshots {
			if isTemporary(&v.Snapshots[i]) {
				refs = append(refs, storage.SnapshotRef{Volume: uuid, ID: v.Snapshots[i].ID})
			}
		}
	}
	return refs
}
