package machines_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/scsi"
	targetpr "github.com/blockhouse-san/blockhouse/target/pr"
)

func TestReservationsLastUntilAVolumeIsErased(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]bool{storage.FormatWithKeptReservations - 1: false, storage.FormatWithKeptReservations: true} {
		l := &log{t: t, c: empty(t)}
		l.apply(members.Bootstrap{Cluster: "c1", UUID: clusterUUID, Node: newNode("n1", machines.Format)})
		l.apply(settings.Activate{Format: format})
		vol := newVolume(t, "db", 1, "n1")
		id := vol.Config.UUID
		must[storage.Volume](l, storage.VolumeCreate{Request: "c", Volume: vol})
		must[storage.Volume](l, storage.VolumeReady{UUID: id, Epoch: 1})
		for i, action := range []int{scsi.SARegisterAndIgnoreKey, scsi.SAReserve} {
			must[pr.Done](l, pr.Change{Node: "n1", Worker: "w", Seq: uint64(i + 1), Volume: id, Epoch: 1, Request: targetpr.Request{
				Kind: targetpr.KindOut, SA: action, Type: scsi.PRWriteExclusiveRegOnly, Param: &scsi.PROut{Key: 1, NewKey: 1},
				Nexus: targetpr.Nexus{ID: scsi.TransportID{Name: "iqn.2026-01.example:survivor"}, Port: 1}}})
		}
		remove := func() storage.Gone {
			v := must[storage.Volume](l, storage.VolumeRemove{UUID: id, Keep: &storage.Keep{At: time.Unix(1, 0), Until: time.Unix(2, 0)}})
			return must[storage.Gone](l, storage.VolumeRemoved{UUID: id, Epoch: v.Config.Epoch})
		}
		reserved := func() bool {
			var r pr.Volume
			l.c.Read(func(v machines.View) { r, _ = v.PR.Volume(id) })
			return r.Type == scsi.PRWriteExclusiveRegOnly
		}

		remove()
		must[storage.Volume](l, storage.VolumeUndelete{Request: "u", UUID: id, Name: "db"})
		if got := reserved(); got != want {
			t.Errorf("format %d: the undeleted volume is reserved: %v, want %v", format, got, want)
		}
		must[storage.Gone](l, storage.VolumePurge{UUID: id, Index: remove().Index})
		if reserved() || l.c.Modified(fsm.PR) != l.c.Index() {
			t.Errorf("format %d: the state or the workers keep the reservation of an erased volume", format)
		}
	}
}
