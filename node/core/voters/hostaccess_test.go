package voters

import (
	"crypto/rand"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/scsi"
	targetpr "github.com/blockhouse-san/blockhouse/target/pr"
)

func TestHostAccessIncludesDeletedVolumes(t *testing.T) {
	t.Parallel()
	c, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	apply := func(command fsm.Command) {
		t.Helper()
		entry, err := fsm.Encode(command)
		if err == nil {
			err = c.ApplyEntry(c.Index()+1, entry).Err
		}
		if err != nil {
			t.Fatalf("%T: %v", command, err)
		}
	}
	id := uuid.NewString()
	identity, err := storage.NewIdentity(uuid.MustParse(id), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	apply(members.Bootstrap{Cluster: "c1", UUID: uuid.NewString(), Node: members.NewNode{Name: "n1", BootID: "b1",
		Format: machines.Format, Roles: members.Roles{Storage: true, Voter: true}, InitiatorName: "iqn.2026-01.example:n1",
		Addresses: members.Addresses{Raft: "127.0.0.1:7001", ISCSI: []string{"127.0.0.1:3260"}}}})
	apply(settings.Activate{Format: storage.FormatWithKeptReservations})
	apply(storage.VolumeCreate{Request: "c", Volume: storage.NewVolume{Name: "db", Identity: identity,
		Config: replica.Config{UUID: id, Size: 1 << 20, BlockSize: 512, Epoch: 1, Primary: "n1", ISR: []string{"n1"}, Lineage: "l1"}}})
	apply(storage.VolumeReady{UUID: id, Epoch: 1})
	apply(pr.Change{Node: "n1", Worker: "w", Seq: 1, Volume: id, Epoch: 1, Request: targetpr.Request{
		Kind: targetpr.KindOut, SA: scsi.SARegisterAndIgnoreKey, Param: &scsi.PROut{NewKey: 1},
		Nexus: targetpr.Nexus{ID: scsi.TransportID{Name: "iqn.2026-01.example:host"}, Port: 1}}})
	apply(storage.VolumeRemove{UUID: id, Keep: &storage.Keep{At: time.Unix(1, 0), Until: time.Unix(2, 0)}})
	removed := storage.VolumeRemoved{UUID: id}
	c.Read(func(v machines.View) { removed.Epoch = v.Storage.Shared().Volumes[id].Config.Epoch })
	apply(removed)

	c.Read(func(v machines.View) {
		if reserved, _ := HostAccess(v); !slices.Equal(reserved, []string{"db (deleted)"}) {
			t.Errorf("got the reserved volumes %v, want the deleted volume db", reserved)
		}
	})
}
