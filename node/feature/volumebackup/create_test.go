package volumebackup

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// Status must report a chain that a backup found damaged, and retention must not count it.
func TestDamageOfThePreviousChainIsRecorded(t *testing.T) {
	var s state
	j := jobOf(api.TaskBackup, "r", "v")
	for _, damage := range []*repo.Damage{{Backup: "old"}, {Backup: "old"}, nil} {
		s.recordWritten(j, repo.Written{Manifest: repo.Manifest{ID: "new"}, BaseDamage: damage})
		if len(s.Damaged) != 1 || s.damageIn("r")["old"] == nil || s.seriesOf(j).Base.Backup != "new" {
			t.Fatalf("damage %+v, series %+v", s.Damaged, s.seriesOf(j))
		}
	}
}
