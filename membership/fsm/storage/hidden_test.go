package storage

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

var forAnHour = &Keep{At: deletedAt, Until: deletedAt.Add(time.Hour)}

// newTenantLab returns a lab whose volume t.v1 fills the quota of its tenant.
func newTenantLab(t *testing.T, format uint32) *lab {
	l := newLab(t)
	l.members = members{format: format}
	l.BindTenants(fixedQuotas{"t": 1 << 20})
	l.vol().Name, l.vol().Owner = "t.v1", "t"
	return l
}

func TestDeletedVolumeStaysHiddenUntilItsSnapshotsAreGone(t *testing.T) {
	t.Parallel()
	l := newTenantLab(t, FormatWithHidden)
	id, product := l.snapshotOn("a", "n1"), l.vol().ProductID()
	hide, finish := VolumeRemove{UUID: volID, Keep: forAnHour, Hide: true}, VolumeRemove{UUID: volID, Keep: forAnHour, Hide: true, IfHidden: true}
	l.failsWith(fsm.ErrConflict, finish)
	l.must(hide, hide, finish)
	if v := l.vol(); !v.IsHidden() || v.State != Ready || l.UsageOf("t") != (Usage{Volumes: 1, HiddenVolumes: 1}) ||
		l.Visible(DiskCaller{Kind: ByTenant, Name: "t"}, v) {
		t.Fatalf("%+v; usage %+v", v, l.UsageOf("t"))
	}

	// The name and the whole quota are free for a clone of the snapshot.
	clone := l.creation("t.v1", "t", 1<<20)
	clone.Volume.Source = &Source{Origin: Origin{Volume: volID, Snapshot: id}, Size: 1 << 20}
	l.must(clone, VolumeReady{UUID: clone.Request, Epoch: 1}, SnapshotRemove{UUID: volID, ID: id})
	l.failsWith(fsm.ErrExists, VolumeUndelete{Request: "u", UUID: volID, Name: "t.v1"})
	l.failsWith(fsm.ErrRefused, VolumeUndelete{Request: "u", UUID: volID, Name: "t.old"})
	l.failsWith(fsm.ErrRefused, finish)
	l.must(CloneFilled{UUID: clone.Request, Node: "n1"}, finish, VolumeRemoved{UUID: volID, Epoch: 5})
	if v := l.s.Deleted[volID]; v == nil || v.Name != "t.v1" || v.IsHidden() || v.ProductID() != product {
		t.Errorf("the deleted volume is %+v", v)
	}
}

func TestHidingRespectsUsersAndHoldsAndCanBeUndone(t *testing.T) {
	t.Parallel()
	l := newTenantLab(t, FormatWithHidden)
	id, hide := l.snapshotOn("a", "n1"), VolumeRemove{UUID: volID, Keep: forAnHour, Hide: true}
	l.must(TargetCreate{Request: "t", IQN: iqnA}, LunCreate{Request: "l", Target: iqnA, Number: 1, Volume: volID})
	l.failsWith(fsm.ErrRefused, hide)
	l.must(LunDelete{Target: iqnA, Number: 1}, SnapshotHold{UUID: volID, ID: id, Held: true})
	l.failsWith(fsm.ErrRefused, hide)
	undelete := VolumeUndelete{Request: "u", UUID: volID, Name: "t.v1"}
	l.must(SnapshotHold{UUID: volID, ID: id}, hide, undelete, undelete)
	if v := l.vol(); v.IsHidden() || v.Name != "t.v1" || v.Identity.Name != "" || !v.Snapshot(id).Usable() {
		t.Errorf("%+v", v)
	}
}

func TestHiddenVolumeGetsNoNewNameUserOrData(t *testing.T) {
	t.Parallel()
	l := newTenantLab(t, FormatWithHidden)
	id := l.snapshotOn("a", "n1")
	l.must(TargetCreate{Request: "t", IQN: iqnA}, VolumeRemove{UUID: volID, Keep: forAnHour, Hide: true})
	for _, c := range []fsm.Command{
		VolumeRename{UUID: volID, From: l.vol().Name, To: "t.rescued"},
		VolumeResize{UUID: volID, Size: 2 << 20},
		LunCreate{Request: "l", Target: iqnA, Number: 1, Volume: volID},
		RollbackStart{Request: "r", UUID: volID, To: id, UndoName: "undo", Now: deletedAt, Force: true},
	} {
		if err := l.do(c); err == nil || !strings.Contains(err.Error(), "its tenant has deleted") {
			t.Errorf("%T: %v", c, err)
		}
	}
	_, err := l.attachEffect(&DiskAttach{Host: "h"}, l.vol(), FormatWithHidden)
	if err == nil || !strings.Contains(err.Error(), "its tenant has deleted") {
		t.Errorf("attach: %v", err)
	}
	if name := l.vol().Label().Name; name != "t.v1" {
		t.Errorf("the label has the name %s", name)
	}
}

func TestHiddenVolumeOfARecoveredStateNeverExpires(t *testing.T) {
	t.Parallel()
	for name, recoverState := range map[string]func(*lab){
		"restore":       func(l *lab) { l.Resume() },
		"forced quorum": func(l *lab) { l.RollBack(l.index, addEpochs) },
	} {
		l := newTenantLab(t, FormatWithHidden)
		id := l.snapshotOn("a", "n1")
		l.must(VolumeRemove{UUID: volID, Keep: forAnHour, Hide: true})
		recoverState(l)
		l.must(SnapshotRemove{UUID: volID, ID: id}, VolumeRemove{UUID: volID, Keep: forAnHour, Hide: true, IfHidden: true})
		l.must(VolumeRemoved{UUID: volID, Epoch: l.vol().Config.Epoch})
		if v := l.s.Deleted[volID]; v == nil || !v.Kept.Until.IsZero() || v.MaybeUndeleted {
			t.Errorf("after a %s, the deleted volume is %+v", name, v)
		}
	}
}

// Nodes of the releases count the sizes of deleted volumes, and must reach the same result.
func TestSizesOfDeletedVolumesCountOnlyInOldFormats(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]int{FormatWithTenants: 2, FormatWithAllowance: 5} {
		l := newLab(t)
		l.members = members{format: format}
		l.BindTenants(fixedQuotas{"t": 4096})
		created := 0
		for ; created < 5; created++ {
			c := l.creation(fmt.Sprint("t.v", created), "t", 4096)
			if e, refused := errors.AsType[*fsm.Error](l.do(c)); refused {
				if !strings.Contains(e.Why, "2 deleted volumes") {
					t.Errorf("the refusal does not name the deleted volumes: %v", e)
				}
				break
			}
			l.must(VolumeReady{UUID: c.Request, Epoch: 1}, VolumeRemove{UUID: c.Request, Keep: forAnHour},
				VolumeRemoved{UUID: c.Request, Epoch: 1})
		}
		if created != want {
			t.Errorf("format %d: %d volumes were created, want %d", format, created, want)
		}
	}
}
