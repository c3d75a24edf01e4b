package status

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestADifferingSnapshotIsADispute(t *testing.T) {
	t.Parallel()
	for _, differs := range []bool{false, true} {
		v := &storage.Volume{Name: "v", Config: replica.Config{UUID: "u", ISR: []string{"n1", "n2"}},
			Snapshots: []storage.Snapshot{{ID: 1, State: storage.SnapshotReady, Nodes: []string{"n1", "n2"}}}}
		var l lease.Seen
		l.Left = time.Second
		l.Volumes = []ipc.VolumeReport{{UUID: "u", Snapshots: &ipc.SnapshotReport{List: []ipc.SnapshotCopy{{ID: 1, Differs: differs}}}}}
		p := View{Members: &members.State{}, Storage: &storage.State{}, Leases: map[string]lease.Seen{"n1": l}}
		if w := ErasureGate(&p.ErasureInput).Dispute(v); (w != nil) != differs {
			t.Errorf("differs=%v: got %v", differs, w)
		}
	}
}

func TestANodeWithoutItsDataDiskTakesNoReplica(t *testing.T) {
	t.Parallel()
	n1 := &members.Record{Status: members.Member}
	n1.Roles.Storage = true
	var l lease.Seen
	l.Left = time.Second
	p := View{Members: &members.State{Members: map[string]*members.Record{"n1": n1}}, Leases: map[string]lease.Seen{"n1": l}}
	if !p.CanTake(&storage.Volume{}, "n1") {
		t.Fatal("a healthy node takes no replica")
	}
	l.Reports.Add(ipc.SetAsideFeature, ipc.SetAsideReport{Unmounted: "the data disk is not mounted"})
	p.Leases["n1"] = l
	if p.CanTake(&storage.Volume{}, "n1") {
		t.Error("a node without its data disk takes a replica")
	}
}

func TestAnUnlistedReplicaIsNamed(t *testing.T) {
	t.Parallel()
	var l lease.Seen
	l.Reports.Add(ipc.SetAsideFeature, ipc.SetAsideReport{Unlisted: []string{"u"}})
	p := View{Leases: map[string]lease.Seen{"n1": {}, "n2": l}}
	if got := p.unlistedReplicaNote("u"); !strings.HasPrefix(got, "; n2 also has a replica") {
		t.Errorf("got %q", got)
	}
	if got := p.unlistedReplicaNote("other"); got != "" {
		t.Errorf("got %q for another volume", got)
	}
}

func TestRecordedUnverifiedBlocksOutlastTheirReplica(t *testing.T) {
	t.Parallel()
	p := View{Members: &members.State{}, Storage: &storage.State{}, Unverified: map[string]struct{}{"u": {}}}
	for id, want := range map[string]bool{"u": true, "other": false} {
		if got := ErasureGate(&p.ErasureInput).Unverified(&storage.Volume{Config: replica.Config{UUID: id}}); got != want {
			t.Errorf("volume %s: got %v", id, got)
		}
	}
}
