package shares

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// The generation is part of every file handle, so its form must be the same in all releases.
func TestGeneration(t *testing.T) {
	for want, v := range map[string]*storage.Volume{
		"uuid.0.0": {},
		"uuid.5.0": {LastRollback: 5},
		"uuid.0.7": {Forced: &storage.Forced{Epoch: 7}},
		"uuid.0.3": {Forced: &storage.Forced{Epoch: 7, Lossless: true, EarlierLoss: 3}},
	} {
		v.Config.UUID, v.Config.Epoch = "uuid", 9
		if got := generationOf(v, service.Sharing{RolledBack: true}); got != want {
			t.Errorf("the generation is %q, want %q", got, want)
		}
	}
}

// A forced quorum of release 0.3.0 must not count, or the upgrade would make all NFS mounts stale.
func TestAForcedQuorumBeginsAGeneration(t *testing.T) {
	v := &storage.Volume{Config: core.Config{UUID: "uuid", Lineage: core.RollbackLineage(7)}}
	for counts, want := range map[bool]string{false: "uuid.0.0", true: "uuid.0.0.rollback-7"} {
		if got := generationOf(v, service.Sharing{RolledBack: counts}); got != want {
			t.Errorf("the generation is %q, want %q", got, want)
		}
	}
}
