package storage

import "testing"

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
