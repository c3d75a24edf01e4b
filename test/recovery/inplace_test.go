package recovery

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// This file tests restores in place together with the other recoveries (SAFETY §10.4).

// backUpV writes a text to the volume v, backs it up, and returns the command that restores it in place.
func (w *world) backUpV(n *cluster.Node) (restore string) {
	w.t.Helper()
	w.eventually("the host writes", func() error { _, err := w.sector(n, "v", "backed up"); return err })
	w.must(n, "backup repository add vault %s", w.t.TempDir())
	w.must(n, "backup create vault v")
	var backups api.List[api.Backup]
	if err := json.Unmarshal([]byte(w.must(n, "backup list vault -o json")), &backups); err != nil || len(backups.Items) != 1 {
		w.t.Fatal(err, backups)
	}
	w.eventually("the host writes", func() error { _, err := w.sector(n, "v", "damaged"); return err })
	return "volume recover v --from vault/" + backups.Items[0].ID
}

// expectRestored checks the data and the WWID of the only LUN.
func (w *world) expectRestored(n *cluster.Node, wwid string) {
	w.t.Helper()
	var got string
	w.eventually("the host reads", func() (err error) { got, err = w.sector(n, "v", ""); return err })
	if now := w.wwidOfLUN(n); got != "backed up" || now != wwid {
		w.t.Fatalf("the host reads %q from %s, which was %s", got, now, wwid)
	}
}

func (w *world) wwidOfLUN(n *cluster.Node) string {
	w.t.Helper()
	var luns api.List[api.LUN]
	if err := json.Unmarshal([]byte(w.must(n, "lun list -o json")), &luns); err != nil || len(luns.Items) != 1 {
		w.t.Fatal(err, luns)
	}
	return luns.Items[0].WWID
}

func TestSaveThatIsOlderThanARestoreInPlace(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 1})
	n := w.Nodes[0]
	w.addLUN("n1")
	restore, wwid, old := w.backUpV(n), w.wwidOfLUN(n), w.volume(n, "v").UUID
	w.reserveOut("a", scsi.SARegister, scsi.PROut{NewKey: 1, APTPL: true})
	w.reserveOut("a", scsi.SAReserve, scsi.PROut{Key: 1})
	w.save()
	w.must(n, "%s --yes", restore)
	if w.expectRestored(n, wwid); w.writes("b") || !w.writes("a") {
		t.Error("the persistent reservation has not followed the identity")
	}
	w.awaitLabel(n, old, func(l *storage.LabelState) bool { return l.Replaced != nil })
	w.awaitLabel(n, "v", func(l *storage.LabelState) bool { return l.Revision > 0 })

	w.restoreAlone("--reservations keep")
	if v := w.volume(n, old); !strings.HasPrefix(v.Name, "v-replaced-") || len(v.LUNs) > 0 {
		t.Fatalf("the replaced data is back: %+v", v)
	}
	kept := w.volume(n, old).Name
	w.eventually("status names the deleted LUN", func() error {
		s, err := w.status()
		if p := cluster.Problem(s, api.ProblemBackupRestoreUnrecorded, kept); p == nil || !strings.Contains(p.Action, "create LUN ") {
			return fmt.Errorf("the problem is %+v: %w", p, err)
		}
		return nil
	})
	w.must(n, "volume adopt v")
	if s, err := w.status(); err != nil || cluster.Problem(s, api.ProblemBackupRestoreUnrecorded, kept) != nil {
		t.Errorf("the problem has outlasted the adoption: %v", err)
	}
	w.must(n, "lun create v --target disks")
	w.expectRestored(n, wwid)
}

// The node of the original is off during the restore, so its label still has the identity.
func TestRestoreInPlaceOfAFaultedVolume(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.addLUN("n3")
	w.eventually("the host writes", func() error { _, err := w.sector(n3, "v", "outdated"); return err })
	w.must(n3, "snapshot create v old")
	restore, wwid, old := w.backUpV(n3), w.wwidOfLUN(n1), w.volume(n1, "v").UUID
	w.must(n3, "backup create vault v@old") // this backup is written last, but has the older data
	w.eventually("the leader has read the repository", func() error {
		if b := w.volume(n3, "v").Backups; b == nil || b.LastGood == nil {
			return fmt.Errorf("the backups are %+v", b)
		}
		return nil
	})
	w.powerOff(n3)
	w.must(n1, "fence_manual n3 --yes-i-reset-it n3")
	w.eventually("status advises the restore", func() error {
		s, err := w.status()
		if p := cluster.Problem(s, api.ProblemBackupRestorable, "vault/v"); p == nil || p.Command != "clusteradm "+restore {
			return fmt.Errorf("the problem is %+v: %w", p, err)
		}
		return nil
	})
	w.must(n1, "%s --node n1 --yes", restore)
	w.expectRestored(n1, wwid)
	w.powerOn(n3)
	w.awaitLabel(n3, old, func(l *storage.LabelState) bool { return l.Replaced != nil })
	if got, err := w.sector(n3, "v", ""); err == nil && got != "backed up" {
		t.Errorf("n3 exports %q", got)
	}
}

// The surviving replica has newer data than the backup, so status must not tell the operator to restore.
func TestSurvivingReplicaComesBeforeABackup(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	w.must(n1, "volume handover v --to n3")
	restore := w.backUpV(n3)
	w.writeExtent(0, "after the backup")
	w.awaitInSync("n1", "n3")
	w.powerOff(w.Nodes...)
	w.powerOn(n1, n2)
	w.eventually("status names the restore only as the last resort", func() error {
		s, err := w.status()
		p := cluster.Problem(s, api.ProblemBackupRestorable, "vault/v")
		if p == nil || strings.Contains(p.Command, restore) || !strings.Contains(p.Action, restore) {
			return fmt.Errorf("the problem is %+v: %w", p, err)
		}
		return nil
	})
	w.must(n1, "fence_manual n3 --yes-i-reset-it n3")
	w.expectSector("v", "after the backup")
	w.powerOn(n3)
	w.awaitInSync("n3")
	w.awaitSetAside() // n1 had every flushed write, so n3 had only fallen behind
}
