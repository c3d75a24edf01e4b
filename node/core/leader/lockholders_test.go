package leader

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

// An operator fences a healthy node. Our own lock manager waits for that node's lease, which lasts
// longer than a node may take to stop a lockspace. No other node is evicted because of that wait.
func TestOwnLocksWaitForTheLease(t *testing.T) {
	if os.Getenv(testproc.MutationEnv) == "" {
		t.Run("without the rule", func(t *testing.T) {
			out, err := testproc.Mutated(t)(string(mutation.LockWaitsForLease), "^TestOwnLocksWaitForTheLease$")
			if err == nil || !bytes.Contains(out, []byte("the locks wait for 0s")) {
				t.Errorf("nobody notices: %v\n%s", err, out)
			}
		})
	}

	const ttl = 12 * time.Second
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	base := h.Base()
	base.Config.Lease.TTL = config.Duration(ttl)
	m := New(t.Context(), Deps{Base: base, Raft: h.Raft, Table: lease.NewTable(detect.Default(ttl), clock)})
	m.Table.Lead()
	lingers := func(space string) (node string) {
		h.Cluster().Read(func(v machines.View) {
			if sp := v.Locks.State().Spaces[space]; sp != nil {
				node = m.UnexpiredLockHolder(v, sp)
			}
		})
		return node
	}

	own := lockspace.Own("jobs")
	for _, space := range []string{own, "fs"} {
		for _, n := range []string{"n2", "n3"} {
			localnodetest.Must(t, h.Raft, lockspace.Join{Member: lockspace.Member{Node: n, Incarnation: 1, Space: space}})
		}
	}
	m.Table.RecordRenewal(lease.Renewal{Node: "n2", Incarnation: 1}, h.Raft.Term(), nil)
	rec, _ := m.Record("n2")
	localnodetest.Must(t, h.Raft, members.Evict{Now: time.Unix(1, 0), Node: "n2", Incarnation: 1, BootID: rec.BootID,
		Reason: "an operator wants it fenced"})
	var fs uint64
	h.Cluster().Read(func(v machines.View) { fs = v.Locks.State().Spaces["fs"].Seq })
	localnodetest.Must(t, h.Raft, lockspace.Stopped{Member: lockspace.Member{Node: "n3", Incarnation: 1, Space: "fs"}, Seq: fs})
	if n := lingers("fs"); n != "" {
		t.Errorf("the kernel's locks wait for the lease of %s", n)
	}

	began := clock.Now()
	for lingers(own) == "n2" {
		clock.Step(50 * time.Millisecond)
		m.Table.Tick()
		m.evictLockspaceBlockers(t.Context(), h.Raft.Term())
		if clock.Now().Sub(began) > 2*ttl {
			t.Fatal("the locks wait for ever")
		}
	}
	if d := clock.Now().Sub(began); d < ttl+dlm.Grace {
		t.Errorf("the locks wait for %v, and the lease is over after %v", d, ttl)
	}
	if rec, _ := m.Record("n3"); rec.Status != members.Member {
		t.Errorf("n3 could not say that it has stopped, and is %s", rec.Status)
	}
}

// A node that served a volume of a shared volume group is fenced only at the targets. It may still
// write to the group's disks, so no other node gets its locks until it is dead or has rejoined.
func TestPrimaryOfASharedVolumeKeepsItsLock(t *testing.T) {
	t.Parallel()
	st := &storage.State{Volumes: map[string]*storage.Volume{"v": {Name: "db", Store: "lvm:vg0/data", LV: "lv-1",
		Config: replica.Config{Primary: "n2"}}}, Workers: map[string]*storage.Worker{}}
	for _, tc := range []struct {
		name, space, node string
		worker            *storage.Worker
		want              bool
	}{
		{"it lives", "vg0", "n2", &storage.Worker{Incarnation: "w", Node: 3}, true},
		{"nobody knows", "vg0", "n2", nil, true},
		{"it is dead", "vg0", "n2", &storage.Worker{Node: 3}, false},
		{"it is back", "vg0", "n2", &storage.Worker{Incarnation: "w", Node: 4}, false},
		{"another group", "vg1", "n2", &storage.Worker{Incarnation: "w", Node: 3}, false},
		{"another node", "vg0", "n3", &storage.Worker{Incarnation: "w", Node: 3}, false},
	} {
		st.Workers[tc.node] = tc.worker
		if tc.worker == nil {
			delete(st.Workers, tc.node)
		}
		if got := MayWrite(st, lockd.Space(tc.space), &lockspace.Gone{Node: tc.node, Incarnation: 3}); got != tc.want {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}
