package storage

import (
	"fmt"
	"testing"
	"time"
)

// force completes c, and applies it while no other replica can serve.
func (l *lab) force(c VolumeForce) {
	l.s.Workers["n1"].Incarnation, l.s.Workers["n2"].Incarnation = "", ""
	c.UUID, c.Epoch, c.Operator, c.Reason, c.Now = volID, l.vol().Config.Epoch, "kim", "fire", time.Unix(1, 0)
	c.Request, c.Lineage = fmt.Sprint("force", c.Epoch), fmt.Sprint("after", c.Epoch)
	l.must(c)
}

func TestALosslessPromotionKeepsTheLastLoss(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.members = members{4}
	var want uint64
	for i, lossless := range []bool{true, false, true, true, false} {
		l.force(VolumeForce{Node: "n2", Lossless: lossless})
		if !lossless {
			want = l.vol().Config.Epoch
		}
		if got := l.vol().Forced.LastLoss(); got != want {
			t.Errorf("after promotion %d, the last loss is in epoch %d, want %d", i, got, want)
		}
	}
}

func TestNoHostContinuesOnAnOutdatedReplica(t *testing.T) {
	t.Parallel()
	for _, attached := range []bool{true, false} {
		l := newLab(t)
		l.members = members{4}
		l.must(attachOf("h1"))
		if !attached {
			l.must(DiskDetach{Volume: volID, Host: "h1"})
		}
		l.force(VolumeForce{Node: "n3", Detach: true})
		if d := l.vol().Disk; len(d.Hosts) > 0 || d.Last != "" {
			t.Errorf("attached=%t: a host may continue with its cached data: %+v", attached, d)
		}
	}
}

func TestNoHostContinuesAfterARollback(t *testing.T) {
	t.Parallel()
	for _, format := range []members{{3}, {4}} {
		for _, attached := range []bool{true, false} {
			l := newLab(t)
			l.members = format
			to := l.snapshotOn("a", "n1")
			l.must(attachOf("h1"))
			resume := attachOf("h1")
			resume.InUse, resume.Grant = true, l.vol().Disk.Grant
			if !attached {
				l.must(DiskDetach{Volume: volID, Host: "h1"})
			}
			l.must(RollbackStart{Request: "r", UUID: volID, To: to, UndoName: "undo", Now: snapshotTime, Force: attached})
			l.must(RollbackEnd{UUID: volID, Undo: l.vol().Rollback.Undo})
			frozen := l.format() < FormatWithUses
			if (l.holders() != "") != (attached && frozen) || l.vol().Disk.Last != "h1" {
				t.Errorf("format %d, attached=%t: the disk is %+v", l.format(), attached, l.vol().Disk)
			}
			if err := l.do(resume); (err == nil) != frozen {
				t.Errorf("format %d, attached=%t: continuing with cached data returned %v", l.format(), attached, err)
			}
			l.must(attachOf("h1"))
		}
	}
}

func TestAnOverruledReplicaCanBePromotedIfItIsComplete(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.force(VolumeForce{Node: "n2"})
	c := VolumeForce{UUID: volID, Epoch: l.vol().Config.Epoch, Node: "n1"}
	if l.CheckForce(&c) == nil {
		t.Error("a replica that is recorded as new is accepted without evidence")
	}
	l.force(VolumeForce{Node: "n1", Complete: true})
}
