package storage

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
)

func TestOnlyAReplicaThatIsAheadMakesTheRecordsUnproven(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	stored := l.vol().Config.Clone()
	l.must(RecordsOutdated{Stored: stored, Now: deletedAt})
	if l.vol().Unproven() {
		t.Fatal("a replica with the recorded configuration has made the record unproven")
	}
	stored.Epoch++
	l.must(RecordsOutdated{Stored: stored, Now: deletedAt})
	if v := l.vol(); !v.Unproven() || v.IsBehind(&stored) {
		t.Errorf("the record must be unproven, and ahead of epoch %d: %+v", stored.Epoch, v)
	}
}

func TestAReplicaThatTheRecordHadDroppedProvesARollback(t *testing.T) {
	t.Parallel()
	v := newLab(t).vol() // n3 has been out of sync since epoch 4
	for epoch, want := range map[uint64]bool{3: false, 4: true} {
		stored := replica.Config{Epoch: epoch, Primary: "n3", ISR: []string{"n3"}, Lineage: v.Config.Lineage}
		if got := v.IsBehind(&stored); got != want {
			t.Errorf("n3 was in sync in epoch %d, and the record is outdated: %t", epoch, got)
		}
	}
}
