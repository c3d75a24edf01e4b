package drive

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// newState returns an empty cluster and a function that applies commands to it.
func newState(t *testing.T) (*machines.Cluster, func(fsm.Command) fsm.Result) {
	c, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	var index uint64
	return c, func(cmd fsm.Command) fsm.Result {
		t.Helper()
		e, err := fsm.Encode(cmd)
		if err != nil {
			t.Fatal(err)
		}
		index++
		return c.ApplyEntry(index, e)
	}
}

// TestAnAttemptOutlivesItsFence covers a node that has returned and whose fence is closed, while an
// attempt by a dead executor is still running. The node is not admitted until the attempt's time
// has elapsed and the leader has abandoned it.
func TestAnAttemptOutlivesItsFence(t *testing.T) {
	t.Parallel()
	c, apply := newState(t)
	node := func(n string) members.NewNode {
		return members.NewNode{Name: n, BootID: "boot-" + n, Format: 1, Roles: members.Roles{Host: true},
			Addresses: members.Addresses{Raft: n + ":1"}}
	}
	const attempt = 30 * time.Second
	zeros := strings.Repeat("0", 64)
	for _, cmd := range []fsm.Command{
		members.Bootstrap{Cluster: "c", UUID: "00000000-0000-4000-8000-000000000001", Node: node("n1")},
		members.TokenCreate{Now: t0, ID: "t", SHA256: zeros, Expires: t0.Add(time.Hour), Uses: -1,
			Roles: members.Roles{Host: true}},
		members.AddNode{Request: "n2", Now: t0, Token: "t", Proof: zeros, Node: node("n2")},
		members.Admit{Now: t0, Node: "n2", BootID: "boot-n2"},
		members.Evict{Now: t0, Node: "n2", Incarnation: 1, BootID: "boot-n2", Reason: "silent", By: "n1"},
		fencing.FenceStart{Request: "r", Now: t0, Node: "n2", Epoch: 3, Method: fencing.Agent, Device: "pdu",
			Executor: "n1", Deadline: t0.Add(attempt)},
		fencing.Fenced{Now: t0, Node: "n2", Epoch: 3, Evidence: fencing.Evidence{Method: fencing.Rejoin, BootID: "boot-new"}},
	} {
		if r := apply(cmd); r.Err != nil {
			t.Fatalf("%T: %v", cmd, r.Err)
		}
	}
	admit := members.Admit{Now: t0, Node: "n2", From: 1, BootID: "boot-new"}
	var l Leader
	s := Seen{Leader: "n1", Wall: t0, Alive: func(string, uint64, string) bool { return false }}
	for took := time.Duration(0); took < attempt; took += time.Second {
		var ds []Decision
		c.Read(func(v machines.View) { ds = l.Step(v, s) })
		if len(ds) != 0 {
			t.Fatalf("after %v: %+v", took, ds)
		}
		if r := apply(admit); !errors.Is(r.Err, fsm.ErrRefused) {
			t.Fatalf("admitted while an attempt may act: %v", r.Err)
		}
		s.Now, s.Wall = s.Now.Add(time.Second), s.Wall.Add(time.Second)
	}
	var ds []Decision
	c.Read(func(v machines.View) { ds = l.Step(v, s) })
	if len(ds) != 1 || ds[0].Act.End == nil {
		t.Fatalf("nobody gives the attempt up: %+v", ds)
	}
	if r := apply(*ds[0].Act.End); r.Err != nil {
		t.Fatal(r.Err)
	}
	if r := apply(admit); r.Err != nil {
		t.Fatal(r.Err)
	}
}

// TestReachableGrowsWithTheVolumes checks that the cost of reachable is not quadratic in the number
// of volumes, because it is called under the state lock while a fence is open.
func TestReachableGrowsWithTheVolumes(t *testing.T) {
	cost := func(n int) time.Duration {
		st := &storage.State{Volumes: map[string]*storage.Volume{}, Targets: map[string]*storage.Target{}}
		for i := range n {
			id := fmt.Sprint("u", i)
			st.Volumes[id] = &storage.Volume{Name: fmt.Sprint("v", i), State: storage.Ready}
			if i > 0 {
				st.Targets[id] = &storage.Target{IQN: id, LUNs: map[int]*storage.LUN{1: {Target: id, Number: 1, Volume: id}}}
			}
		}
		return testproc.Cost(t, func() {
			if vols := reachable(st); len(vols) != n-1 {
				t.Errorf("%d of %d volumes have a LUN", len(vols), n-1)
			}
		})
	}
	if a, b := cost(2000), cost(20000); b > 50*a { // fewer volumes would fit into the processor's cache
		t.Errorf("%v with 2,000 volumes and %v with 20,000", a, b)
	}
}

// The leader waits for a slow Raft log and checks again much later. In the meantime a silent target
// may have obtained a lease and lost it again, so it may still be serving the victim.
func TestSilenceCountsOnlyWhileObserved(t *testing.T) {
	t.Parallel()
	c, apply := newState(t)
	node := func(n string) members.NewNode {
		return members.NewNode{Name: n, BootID: "boot-" + n, Format: 1, Roles: members.Roles{Storage: true},
			Addresses: members.Addresses{Raft: n + ":1"}}
	}
	zeros, id := strings.Repeat("0", 64), uuid.New()
	names, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	const iqn = "iqn.2026-01.test:t"
	for _, cmd := range []fsm.Command{
		members.Bootstrap{Cluster: "c", UUID: "00000000-0000-4000-8000-000000000001", Node: node("n1")},
		members.TokenCreate{Now: t0, ID: "t", SHA256: zeros, Expires: t0.Add(time.Hour), Uses: -1,
			Roles: members.Roles{Storage: true}},
		members.AddNode{Request: "n2", Now: t0, Token: "t", Proof: zeros, Node: node("n2")},
		members.Admit{Now: t0, Node: "n2", BootID: "boot-n2"},
		members.AddNode{Request: "n3", Now: t0, Token: "t", Proof: zeros, Node: node("n3")},
		members.Admit{Now: t0, Node: "n3", BootID: "boot-n3"},
		storage.TargetCreate{Request: "t", IQN: iqn, ACL: storage.ACL{Open: true}},
		storage.LunCreateVolume{Request: "v", Target: iqn, Number: storage.NextFree, Volume: storage.NewVolume{Name: "v",
			Identity: names, Config: replica.Config{UUID: id.String(), Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l",
				Primary: "n3", ISR: []string{"n3"}}}},
		storage.VolumeReady{UUID: id.String(), Epoch: 1},
		members.Evict{Now: t0, Node: "n2", Incarnation: 1, BootID: "boot-n2", Reason: "silent", By: "n1"},
	} {
		if r := apply(cmd); r.Err != nil {
			t.Fatalf("%T: %v", cmd, r.Err)
		}
	}

	var l Leader
	s := Seen{Leader: "n1", Wall: t0, Now: env.Boot(time.Hour), TTL: 2 * time.Second, Silence: 13 * time.Second, NoPause: true,
		Alive: func(string, uint64, string) bool { return false }}
	closed := func(after time.Duration) bool {
		s.Now, s.Wall = s.Now.Add(after), s.Wall.Add(after)
		var ds []Decision
		c.Read(func(v machines.View) { ds = l.Step(v, s) })
		return len(ds) == 1 && ds[0].Act.Close != nil
	}
	closed(0)
	if closed(s.Silence) {
		t.Fatal("the fence is closed over a target that may have served until a moment ago")
	}
	for took := time.Second; took < s.Silence; took += time.Second {
		if closed(time.Second) {
			t.Fatalf("closed %v after the leader listened again", took)
		}
	}
	if !closed(time.Second) {
		t.Error("a target that is silent for good keeps the fence open")
	}
}
