package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// The second suite runs raftlog as clusterd does, with hashicorp/raft, an on-disk log and the real
// state machines. It uses an in-memory network and the clock of testing/synctest. A seed determines
// the faults and their timing. The Go scheduler still orders simultaneous goroutines, so
// reproducing a failure may take several runs.

// rnode is a node that can be stopped and restarted with the same directory.
type rnode struct {
	c       *rcluster
	name    string
	mu      sync.Mutex
	log     *raftlog.Node // nil: down
	port    *port
	cluster *machines.Cluster
}

type rcluster struct {
	t     *testing.T
	net   *memnet
	dir   string
	began time.Time
	nodes []*rnode
}

func (n *rnode) addr() string { return n.name + ":1" }

// ramDir returns a directory in which fsync is free, if one is available. The bubble's time does
// not advance during disk I/O.
func ramDir(t *testing.T) string {
	t.Helper()
	d, err := testreaper.MkdirTemp("/dev/shm", "blockhouse-sim-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(d); err != nil {
			t.Error(err)
		}
	})
	return d
}

func (n *rnode) start() {
	n.c.t.Helper()
	cl, err := machines.New(zap.NewNop())
	if err != nil {
		n.c.t.Fatal(err)
	}
	p := n.c.net.port(n.addr())
	l, err := raftlog.Open(raftlog.Config{Dir: filepath.Join(n.c.dir, n.name), Name: n.name, Address: n.addr(), Mux: p,
		Cluster: cl, Log: zap.NewNop(), Clock: bubbleClock{n.c.began}, SnapshotThreshold: 64,
		SnapshotInterval: 5 * time.Second, TrailingLogs: 16})
	if err != nil {
		n.c.t.Fatalf("start %s: %v", n.name, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.log, n.port, n.cluster = l, p, cl
}

// crash stops a node. Nothing that it sends during shutdown reaches the other nodes.
func (n *rnode) crash() {
	n.mu.Lock()
	l, p := n.log, n.port
	n.log = nil
	n.mu.Unlock()
	if l == nil {
		return
	}
	n.isolate(false)
	p.stop()
	if err := l.Close(); err != nil {
		n.c.t.Errorf("stop %s: %v", n.name, err)
	}
	p.close()
	n.isolate(true)
}

func (n *rnode) isolate(up bool) {
	for _, o := range n.c.nodes {
		if o != n {
			n.c.net.link(n.addr(), o.addr(), up)
		}
	}
}

// up returns the node's running components. The log is nil if the node is down.
func (n *rnode) up() (*raftlog.Node, *machines.Cluster) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.log, n.cluster
}

func within(d time.Duration, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return f(ctx)
}

// leader waits up to d for a node that can verify its leadership, and returns it.
func (c *rcluster) leader(d time.Duration) *rnode {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		for _, n := range c.nodes {
			if l, _ := n.up(); l != nil && l.IsLeader() && within(time.Second, l.VerifyLeader) == nil {
				return n
			}
		}
	}
	return nil
}

// apply repeats a command until its outcome is known.
func (c *rcluster) apply(cmd fsm.Command, stop <-chan struct{}) (fsm.Result, error) {
	for {
		for _, n := range c.nodes {
			l, _ := n.up()
			if l == nil || !l.IsLeader() {
				continue
			}
			var r fsm.Result
			err := within(3*time.Second, func(ctx context.Context) (err error) {
				r, err = l.Apply(ctx, cmd)
				return err
			})
			if err == nil || r.Index != 0 {
				return r, err // applied, or refused by the state machine
			}
			if errors.Is(err, fsm.ErrInvalid) {
				c.t.Errorf("%T: %v", cmd, err)
				return r, err
			}
		}
		select {
		case <-stop:
			return fsm.Result{}, errors.New("the run is over")
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (c *rcluster) must(cmd fsm.Command) {
	c.t.Helper()
	if _, err := c.apply(cmd, nil); err != nil {
		c.t.Fatalf("%T: %v", cmd, err)
	}
}

// form creates a cluster of n voters, as clusteradm init and join do.
func form(t *testing.T, n int) *rcluster {
	t.Helper()
	c := &rcluster{t: t, net: newMemnet(), dir: ramDir(t), began: time.Now()}
	t.Cleanup(c.close)
	for i := range n {
		c.nodes = append(c.nodes, &rnode{c: c, name: fmt.Sprintf("n%d", i+1)})
	}
	rec := func(x *rnode) members.NewNode {
		return members.NewNode{Name: x.name, BootID: "b", Format: 1, Roles: members.Roles{Voter: true},
			Addresses: members.Addresses{Raft: x.addr()}}
	}
	for i, x := range c.nodes {
		x.start()
		if i == 0 {
			if err := x.log.Bootstrap(); err != nil {
				t.Fatal(err)
			}
			c.must(members.Bootstrap{Cluster: "c", UUID: "00000000-0000-4000-8000-000000000001", Node: rec(x)})
			c.must(members.TokenCreate{Now: time0, ID: "t", SHA256: sum, Expires: time0.Add(time.Hour), Uses: -1,
				Roles: members.Roles{Voter: true}})
			continue
		}
		c.must(members.AddNode{Request: x.name, Now: time0, Token: "t", Proof: sum, Node: rec(x)})
		c.must(members.Admit{Now: time0, Node: x.name, BootID: "b"})
	}
	for end := time.Now().Add(2 * time.Minute); len(c.voters()) < n; time.Sleep(100 * time.Millisecond) {
		c.steward()
		if time.Now().After(end) {
			t.Fatalf("voters are %v", c.voters())
		}
	}
	return c
}

func (c *rcluster) voters() []string {
	if l := c.leader(10 * time.Second); l != nil {
		if n, _ := l.up(); n != nil {
			return n.Configuration().Voters()
		}
	}
	return nil
}

// steward executes one step of the voter policy, as node/core/leader does. After each step a majority of
// the voters must be alive.
func (c *rcluster) steward() {
	for _, n := range c.nodes {
		l, cl := n.up()
		if l == nil || !l.IsLeader() {
			continue
		}
		in := raftlog.VoterInput{Config: l.Configuration(), Health: map[string]raftlog.Health{}, Leader: n.name,
			Index: cl.Index()}
		cl.Read(func(v machines.View) { in.Members = v.Members.State().List() })
		alive := map[string]bool{n.name: true}
		for _, o := range c.nodes {
			if ol, ocl := o.up(); ol != nil && (o == n || c.net.isUp(n.addr(), o.addr()) && c.net.isUp(o.addr(), n.addr())) {
				in.Health[o.name] = raftlog.Health{Alive: true, Stable: time.Minute, Applied: ocl.Index()}
				alive[o.name] = true
			}
		}
		steps := raftlog.PlanVoters(in)
		if len(steps) == 0 {
			return
		}
		s := steps[0]
		before := in.Config.Voters()
		after := slices.DeleteFunc(slices.Clone(before), func(v string) bool { return v == s.ID })
		if s.Op == raftlog.OpAddVoter {
			after = append(after, s.ID)
		}
		if s.Op == raftlog.OpDemote || s.Op == raftlog.OpRemove || s.Op == raftlog.OpAddVoter {
			up := 0
			for _, v := range after {
				if alive[v] {
					up++
				}
			}
			was := 0
			for _, v := range before {
				if alive[v] {
					was++
				}
			}
			if was > len(before)/2 && up <= len(after)/2 {
				c.t.Errorf("%s %s (%s) leaves %d of %v alive", s.Op, s.ID, s.Why, up, after)
			}
		}
		// A failed step is retried in the next round.
		_ = within(3*time.Second, func(ctx context.Context) error {
			switch s.Op {
			case raftlog.OpAddNonvoter:
				return l.AddNonvoter(ctx, s.ID, s.Address)
			case raftlog.OpAddVoter:
				return l.AddVoter(ctx, s.ID, s.Address)
			case raftlog.OpDemote:
				return l.Demote(ctx, s.ID)
			case raftlog.OpRemove:
				return l.Remove(ctx, s.ID)
			case raftlog.OpTransfer:
				return l.LeadershipTransfer(ctx, s.ID)
			}
			return nil
		})
		return
	}
}

func (c *rcluster) close() {
	for _, n := range c.nodes {
		n.crash()
	}
}

// settled waits until every node has applied what the leader has, and compares them.
func (c *rcluster) settled() {
	c.t.Helper()
	lead := c.leader(time.Minute)
	if lead == nil {
		c.t.Fatal("no leader a minute after the last fault")
	}
	l, _ := lead.up()
	var idx uint64
	if err := within(time.Minute, func(ctx context.Context) (err error) { idx, err = l.ReadIndex(ctx); return err }); err != nil {
		c.t.Fatal(err)
	}
	var want [32]byte
	for i, n := range c.nodes {
		nl, cl := n.up()
		if err := within(2*time.Minute, func(ctx context.Context) error { return nl.WaitApplied(ctx, idx) }); err != nil {
			c.t.Fatalf("%s does not catch up: %v", n.name, err)
		}
		h, err := cl.Hash()
		if err != nil {
			c.t.Fatal(err)
		}
		if i == 0 {
			want = h
		}
		if h != want {
			c.t.Errorf("%s has another state than %s at index %d", n.name, c.nodes[0].name, idx)
		}
	}
}

// registers is the model that histories are checked against, with one value per key.
var registers = porcupine.Model{
	Partition: func(h []porcupine.Operation) [][]porcupine.Operation {
		by := map[string][]porcupine.Operation{}
		for _, o := range h {
			k := o.Input.(regOp).key
			by[k] = append(by[k], o)
		}
		var out [][]porcupine.Operation
		for _, k := range []string{"k0", "k1", "k2"} {
			out = append(out, by[k])
		}
		return out
	},
	Init: func() any { return "" },
	Step: func(state, in, out any) (bool, any) {
		if o := in.(regOp); o.write {
			return true, o.value
		}
		return out.(string) == state.(string), state
	},
}

type regOp struct {
	key, value string
	write      bool
}

// raftFault injects one random fault and returns when it has been repaired.
func (c *rcluster) raftFault(r *rand.Rand) {
	n := c.nodes[r.IntN(len(c.nodes))]
	for_ := time.Duration(r.Int64N(int64(4 * time.Second)))
	switch r.IntN(5) {
	case 0:
		n.isolate(false)
		time.Sleep(for_)
		n.isolate(true)
	case 1: // the links fail in one direction only
		in := r.IntN(2) == 0
		for _, up := range []bool{false, true} {
			for _, o := range c.nodes {
				from, to := n.addr(), o.addr()
				if o != n {
					if in {
						from, to = to, from
					}
					c.net.oneWay(from, to, up)
				}
			}
			if !up {
				time.Sleep(for_)
			}
		}
	case 2:
		n.crash()
		time.Sleep(for_)
		n.start()
	case 3: // two of five
		o := c.nodes[r.IntN(len(c.nodes))]
		n.crash()
		if o != n {
			o.crash()
		}
		time.Sleep(for_)
		n.start()
		if o != n {
			o.start()
		}
	case 4:
		if lead := c.leader(time.Second); lead != nil {
			if l, _ := lead.up(); l != nil {
				_ = within(2*time.Second, func(ctx context.Context) error { return l.LeadershipTransfer(ctx, "") })
			}
		}
	}
}

// TestRaft runs five nodes under faults and load. Every acknowledged entry must be in the final
// state, all states must be equal, and reads that use a read index must be linearizable.
func TestRaft(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for seed := range testproc.Seeds(t, 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { raftRun(t, seed) })
		})
	}
}

func raftRun(t *testing.T, seed uint64) {
	c := form(t, 5)
	r := rand.New(rand.NewPCG(seed, 1))
	stop := make(chan struct{})
	var wg sync.WaitGroup
	var mu sync.Mutex
	var history []porcupine.Operation
	acked := map[string]string{}
	note := func(client int, in regOp, out string, call, ret time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		history = append(history, porcupine.Operation{ClientId: client, Input: in, Output: out, Call: int64(call),
			Return: int64(ret)})
	}
	since := func() time.Duration { return time.Since(c.began) }
	for k := range 3 {
		wg.Go(func() { // the only writer of its key
			key, version := fmt.Sprint("k", k), uint64(0)
			for i := 0; ; i++ {
				call, val := since(), fmt.Sprint(i)
				res, err := c.apply(settings.Set{Key: key, Value: val, Version: version}, stop)
				if err != nil && res.Index == 0 {
					note(k, regOp{key, val, true}, "", call, time.Duration(1<<62)) // it may still be applied
					return
				}
				v, err := fsm.As[settings.Value](res)
				if err != nil {
					t.Errorf("%s=%s at version %d: %v", key, val, version, err)
					return
				}
				version = v.Version
				note(k, regOp{key, val, true}, "", call, since())
				// This key is created only once, because a second attempt would conflict with the
				// existing key.
				own := key + "/" + val
				if res, err := c.apply(settings.Set{Key: own, Value: val}, stop); err == nil {
					mu.Lock()
					acked[own] = val
					mu.Unlock()
				} else if res.Index != 0 {
					t.Errorf("%s: %v", own, err)
				}
				select {
				case <-stop:
					return
				case <-time.After(150 * time.Millisecond):
				}
			}
		})
	}
	for i := range 3 {
		rr := rand.New(rand.NewPCG(seed, uint64(10+i)))
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(time.Duration(rr.IntN(60)) * time.Millisecond):
				}
				key := fmt.Sprint("k", rr.IntN(3))
				lead, at := c.nodes[rr.IntN(len(c.nodes))], c.nodes[rr.IntN(len(c.nodes))]
				l, _ := lead.up()
				al, cl := at.up()
				if l == nil || al == nil {
					continue
				}
				call := since()
				err := within(2*time.Second, func(ctx context.Context) error {
					idx, err := l.ReadIndex(ctx)
					if err != nil {
						return err
					}
					return al.WaitApplied(ctx, idx)
				})
				if err != nil {
					continue
				}
				var v settings.Value
				cl.Read(func(w machines.View) { v, _ = w.Settings.Get(key) })
				note(10+i, regOp{key: key}, v.Value, call, since())
			}
		})
	}
	wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(500 * time.Millisecond):
				c.steward()
			}
		}
	})
	for range 12 {
		time.Sleep(time.Duration(r.Int64N(int64(3 * time.Second))))
		c.raftFault(r)
	}
	if c.leader(20*time.Second) == nil {
		t.Error("no leader 20 s after the last fault")
	}
	time.Sleep(time.Second)
	close(stop)
	wg.Wait()
	c.settled()
	_, cl := c.nodes[0].up()
	cl.Read(func(v machines.View) {
		s := v.Settings.State()
		for k, want := range acked {
			if got := s.Values[k]; got == nil || got.Value != want {
				t.Errorf("%s was acknowledged and is gone", k)
			}
		}
	})
	reads := 0
	for _, o := range history {
		if !o.Input.(regOp).write {
			reads++
		}
	}
	if len(acked) < 20 || reads < 20 {
		t.Errorf("only %d writes and %d reads came through", len(acked), reads)
	}
	if !porcupine.CheckOperations(registers, history) {
		t.Errorf("a history of %d operations is not linearizable", len(history))
	}
	t.Logf("seed %d: %d commands acknowledged, %d reads, %v of cluster time", seed, 2*len(acked), reads,
		since().Round(time.Second))
}

// TestRemovedVoter removes a partitioned voter, which then returns without knowing that. It must
// not raise the other nodes' term (raft#524).
func TestRemovedVoter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := form(t, 5)
		lead := c.leader(10 * time.Second)
		l, _ := lead.up()
		victim := c.nodes[(slices.Index(c.nodes, lead)+1)%5]
		victim.isolate(false)
		time.Sleep(10 * time.Second) // it campaigns
		if err := within(5*time.Second, func(ctx context.Context) error { return l.Remove(ctx, victim.name) }); err != nil {
			t.Fatal(err)
		}
		term := l.Term()
		victim.isolate(true)
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			if !l.IsLeader() || l.Term() != term {
				t.Fatalf("the leader of term %d was disturbed: term %d, leads %v", term, l.Term(), l.IsLeader())
			}
		}
	})
}

// TestTwoOfThree checks that, with one of three voters down, the other two elect a leader soon
// after each brief outage of the leader's links (raft#605, #606, #609).
func TestTwoOfThree(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := form(t, 3)
		c.nodes[2].crash()
		r := rand.New(rand.NewPCG(3, 3))
		var took []time.Duration
		for range testproc.Count(t, 50) {
			lead := c.leader(10 * time.Second)
			if lead == nil {
				t.Fatalf("no leader after %d blips", len(took))
			}
			lead.isolate(false)
			time.Sleep(time.Duration(r.Int64N(int64(2 * time.Second))))
			lead.isolate(true)
			began := time.Now()
			if c.leader(15*time.Second) == nil {
				t.Fatalf("no leader 15 s after blip %d", len(took))
			}
			took = append(took, time.Since(began))
		}
		slices.Sort(took)
		t.Logf("%d blips: a leader after %v at the median, %v at most", len(took), took[len(took)/2], took[len(took)-1])
		c.nodes[2].start()
		c.settled()
	})
}
