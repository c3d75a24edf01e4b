package lockspaces

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A node's use of foreign disks is recorded in the Raft log, for the incarnation that reported it,
// before the node gets a lock.
func TestForeignDisksAreRecorded(t *testing.T) {
	t.Parallel()
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft, "n2")
	activateFormat(t, h)
	lo := &lockspaces{Deps: feature.Deps{Base: h.Base(), Raft: h.Raft}}
	says := func(incarnation uint64, group string, luns ...string) error {
		body, err := json.Marshal(ipc.LockspaceRequest{Incarnation: incarnation, Why: group, LUNs: luns})
		if err != nil {
			t.Fatal(err)
		}
		_, err = lo.handleRequest(t.Context(), "n2", ipc.Request{Kind: ipc.LocksBeyond, Body: body})
		return err
	}
	known := func(incarnation uint64) (group string) {
		h.Cluster().Read(func(v machines.View) {
			x, _ := v.Settings.Get(fencing.BeyondKey("n2"))
			group = fencing.Beyond(x.Value, incarnation)
		})
		return group
	}

	id := uuid.New()
	names, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	localnodetest.Must(t, h.Raft, storage.VolumeCreate{Request: "v", Volume: storage.NewVolume{Name: "v", Identity: names,
		Config: replica.Config{UUID: id.String(), Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l1", Primary: "n1",
			ISR: []string{"n1"}}}})
	before := h.Cluster().Index()
	if err := says(1, "vg0", names.NAA); err != nil || known(1) != "" || h.Cluster().Index() != before {
		t.Errorf("a group on a LUN of the cluster costs an entry in the log: %v, %q", err, known(1))
	}

	// Of concurrent requests, whichever comes first is enough.
	errs := make([]error, 8)
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() { errs[i] = says(1, fmt.Sprint("vg", i), names.NAA, "6602424b") })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil || known(1) == "" || known(11) != "" {
		t.Errorf("with a LUN of another cluster: %v, %q", err, known(1))
	}
	if says(2, "vg0") == nil {
		t.Error("taken from a life that nobody admitted")
	}

	now := time.Unix(1e9, 0)
	localnodetest.Must(t, h.Raft, members.Evict{Now: now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent"})
	if says(1, "vg0") == nil {
		t.Error("a node that is being fenced gets a lock")
	}
	localnodetest.Must(t, h.Raft, fencing.Fenced{Now: now, Node: "n2", Epoch: fence(h),
		Evidence: fencing.Evidence{Method: fencing.Rejoin, BootID: "c"}})
	localnodetest.Must(t, h.Raft, members.Admit{Now: now, Node: "n2", From: 1, BootID: "c"})
	if err := says(2, "vg1"); err != nil || known(2) != "vg1" {
		t.Errorf("in its next life: %v, %q", err, known(2))
	}
}

// activateFormat activates the newest cluster format.
func activateFormat(t *testing.T, h *localnodetest.Host) {
	t.Helper()
	for _, n := range []string{"n1", "n2"} {
		localnodetest.Must(t, h.Raft, members.ReportFormat{Node: n, Format: machines.Format})
	}
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
}

// Node n2 served a volume of a group and was the only member of its lockspace. After target-level
// fencing it may still write to the group's disks, so no node gets locks for that group until n2 is
// known to be dead.
func TestJoinWaitsForALostWriter(t *testing.T) {
	t.Parallel()
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft, "n2")
	names, err := storage.NewIdentity(uuid.New(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	activateFormat(t, h)
	id := uuid.NewString()
	localnodetest.Must(t, h.Raft, storage.VolumeCreate{Request: "v", Volume: storage.NewVolume{Name: "v", Identity: names,
		Store: "lvm:vg0/data", LV: "lv-1", Config: replica.Config{UUID: id, Size: 1 << 20, BlockSize: 512,
			Epoch: 1, Lineage: "l1", Primary: "n2", ISR: []string{"n2"}}}})
	needs := feature.Deps{Base: h.Base(), Raft: h.Raft}
	needs.Lead = leader.New(t.Context(), leader.Deps{Base: needs.Base, Raft: h.Raft,
		Table: lease.NewTable(detect.Default(time.Second), needs.Clock)})
	lo := &lockspaces{Deps: needs}
	join := func(group string) error {
		body, err := json.Marshal(ipc.LockspaceRequest{Incarnation: 1, Space: lockspace.Own(lockd.Space(group))})
		if err != nil {
			t.Fatal(err)
		}
		_, err = lo.handleRequest(t.Context(), "n1", ipc.Request{Kind: ipc.Lockspace + "join", Body: body})
		return err
	}

	now := time.Unix(1e9, 0)
	localnodetest.Must(t, h.Raft, members.Evict{Now: now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent"})
	localnodetest.Must(t, h.Raft, fencing.Fenced{Now: now, Node: "n2", Epoch: fence(h),
		Evidence: fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}})
	if err := join("vg0"); api.AsError(err).Code != api.CodeTimeout {
		t.Errorf("n2 may still write: %v", err)
	}
	if err := join("vg1"); err != nil {
		t.Errorf("another group: %v", err)
	}
	localnodetest.Must(t, h.Raft, storage.WorkerSet{Node: "n2", Incarnation: 1, Control: 1, Seq: 1})
	if err := join("vg0"); err != nil {
		t.Errorf("n2 is dead: %v", err)
	}
}

// fence returns the epoch of the open fence.
func fence(h *localnodetest.Host) (epoch uint64) {
	h.Cluster().Read(func(v machines.View) { epoch = v.Fencing.OpenFences()[0].Epoch })
	return epoch
}
