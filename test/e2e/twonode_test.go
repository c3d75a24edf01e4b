package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// twoNodeCluster is a cluster of two nodes and an arbiter, each in its own network namespace.
type twoNodeCluster struct {
	*cluster.Cluster
	t     *testing.T
	net   *testnet.Net
	ports []*testnet.Port // the nodes' ports
	third *testnet.Port   // the arbiter's port
	faults
	arbiter api.ArbiterSet
	judge   *testproc.Proc // the arbiter that was started last

	mu    sync.Mutex
	acked []string // token IDs of the acknowledged changes
}

type faults []*testnet.Fault

func (f *faults) heal() {
	for _, x := range *f {
		x.Heal()
	}
	*f = nil
}

// newTwoNodeCluster starts two members, of which one votes, and an arbiter that the cluster is not yet
// configured to use.
func newTwoNodeCluster(t *testing.T) *twoNodeCluster {
	t.Helper()
	d := &twoNodeCluster{t: t, net: testnet.New(t)}
	br := d.net.Bridge("10.98.0.1/24")
	for i := range 2 {
		d.ports = append(d.ports, br.Attach(d.net.Node(fmt.Sprintf("n%d", i+1)), fmt.Sprintf("10.98.0.%d/24", 11+i)))
	}
	third := d.net.Node("third")
	d.third = br.Attach(third, "10.98.0.13/24")
	// The arbiter's machine can also be used as a witness.
	d.Cluster = cluster.New(t, 2, cluster.Profile("fast"), cluster.Apart(d.ports[0], d.ports[1], d.third),
		cluster.Config("[fence]\nhold_out = \"0s\"\n"))

	d.arbiter.Address, d.arbiter.Secret = d.runArbiter("third", third, "10.98.0.13")
	for _, n := range d.Nodes {
		n.Start()
	}
	d.Nodes[0].Init()
	d.Nodes[1].Join(d.Nodes[0])
	return d
}

// runArbiter starts clusterd --arbiter in a namespace.
func (d *twoNodeCluster) runArbiter(name string, in *testnet.Node, ip string) (addr, token string) {
	d.t.Helper()
	dir := filepath.Join(d.Dir, name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		d.t.Fatal(err)
	}
	// Unix socket paths have a length limit, which the artifact directory's path may exceed.
	run, err := os.MkdirTemp("", "bh-")
	if err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() { _ = os.RemoveAll(run) })
	addr = ip + ":7423"
	file := filepath.Join(dir, "clusterd.toml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "name = %q\ndata_dir = %q\nrun_dir = %q\n[listen]\narbiter = %q\n",
		name, dir, run, addr), 0o600); err != nil {
		d.t.Fatal(err)
	}
	p := in.Start(testproc.Spec{Name: "arbiter-" + name, LogDir: dir,
		Args: []string{filepath.Join(cluster.Bin(d.t), "clusterd"), "--arbiter", "--config", file}})
	p.MustWaitFor(d.t, "arbiter started", 30*time.Second)
	d.judge = p
	b, err := os.ReadFile(filepath.Join(dir, "arbiter", arbiter.TokenFile))
	if err != nil {
		d.t.Fatal(err)
	}
	return addr, string(b)
}

// setArbiter configures the cluster to use the arbiter, and returns the message of the response.
func (d *twoNodeCluster) setArbiter() string {
	d.t.Helper()
	done, err := api.Post[api.Done](d.t.Context(), d.Nodes[0].API(), api.PathArbiter, d.arbiter)
	if err != nil {
		d.t.Fatal(err)
	}
	return done.Message
}

// paired waits until both nodes vote and either could continue alone. It returns the cluster's
// incarnation.
func (d *twoNodeCluster) paired() (life uint64) {
	d.t.Helper()
	d.Wait("both nodes vote, and the arbiter has recorded that", 60*time.Second, func() (bool, string) {
		q, err := d.Nodes[0].Quorum()
		if err != nil {
			return false, err.Error()
		}
		life = q.Incarnation
		return q.Quorate && len(q.Online) == 2 && q.Survives == 1, cluster.JSON(q)
	})
	return life
}

// change makes one change through a node, and records it if it is acknowledged within limit.
func (d *twoNodeCluster) change(ctx context.Context, n *cluster.Node, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	tok, err := api.Post[api.Token](ctx, n.API(), api.PathTokens, api.TokenCreate{TTL: 24 * time.Hour})
	if err != nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.acked = append(d.acked, tok.ID)
	return true
}

// load makes changes through both nodes until stop is called. A change that times out is harmless.
func (d *twoNodeCluster) load() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for _, n := range d.Nodes {
		wg.Go(func() {
			for ctx.Err() == nil {
				d.change(ctx, n, 2*time.Second)
				select {
				case <-time.After(100 * time.Millisecond):
				case <-ctx.Done():
				}
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// intact checks through both nodes that every acknowledged change exists. It retries, because on a
// busy machine the two may be electing a leader.
func (d *twoNodeCluster) intact(round string) {
	d.t.Helper()
	d.mu.Lock()
	acked := slices.Clone(d.acked)
	d.mu.Unlock()
	for _, n := range d.Nodes {
		var l api.List[api.Token]
		d.Wait(round+": the changes through "+n.Name, 60*time.Second, func() (bool, string) {
			ctx, cancel := context.WithTimeout(d.t.Context(), 10*time.Second)
			defer cancel()
			var err error
			l, err = api.Get[api.List[api.Token]](ctx, n.API(), api.PathTokens)
			return err == nil && !l.Stale, fmt.Sprint(l.Stale, err)
		})
		have := map[string]bool{}
		for _, x := range l.Items {
			have[x.ID] = true
		}
		for _, id := range acked {
			if !have[id] {
				d.t.Fatalf("%s: change %s was acknowledged and is gone", round, id)
			}
		}
	}
}

// survivor waits until one node continues alone, in a cluster incarnation later than life, and
// checks that the other node does not.
func (d *twoNodeCluster) survivor(round string, life uint64, among ...*cluster.Node) (*cluster.Node, uint64) {
	d.t.Helper()
	var s *cluster.Node
	var now uint64
	d.Wait(round+": one node continues alone", 60*time.Second, func() (bool, string) {
		var said []string
		for _, n := range among {
			// The loser must also respond promptly, instead of waiting for the former leader.
			q, err := n.Quorum()
			if err != nil {
				d.t.Errorf("%s: %s does not report its state: %v", round, n.Name, err)
			}
			if err == nil && q.Quorate && q.Incarnation > life && len(q.Voters) == 1 {
				s, now = n, q.Incarnation
			}
			said = append(said, fmt.Sprintf("%s: %v %s", n.Name, err, cluster.JSON(q)))
		}
		return s != nil, strings.Join(said, "\n")
	})
	d.alone(round, s)
	return s, now
}

func (d *twoNodeCluster) alone(round string, s *cluster.Node) {
	d.t.Helper()
	for _, n := range d.Nodes {
		if n == s || !n.Running() {
			continue
		}
		if q, err := n.Quorum(); err == nil && q.Quorate && q.Leader != s.Name {
			d.t.Fatalf("%s: %s continues alone, and so does %s: %s", round, s.Name, n.Name, cluster.JSON(q))
		}
	}
}

func (d *twoNodeCluster) other(n *cluster.Node) *cluster.Node {
	if n == d.Nodes[0] {
		return d.Nodes[1]
	}
	return d.Nodes[0]
}

func (d *twoNodeCluster) cut() {
	d.faults = append(d.faults, d.net.Cut(d.ports[0], d.ports[1]))
}

// TestTwoNodeTiebreak repeatedly partitions two voters or kills one. Exactly one node must continue
// each time, and no acknowledged change may be lost. After both have failed, only the node that won
// the tiebreak may start alone.
func TestTwoNodeTiebreak(t *testing.T) {
	t.Parallel()
	cluster.Bin(t)
	began := time.Now()
	step := func(what string) { t.Logf("%v: %s", time.Since(began).Round(10*time.Millisecond), what) }
	d := newTwoNodeCluster(t)
	step("two members")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	d.refusals(ctx)
	step("refused")
	if _, err := api.Post[api.Done](ctx, d.Nodes[1].API(), api.PathArbiter, d.arbiter); err != nil {
		t.Fatal(err)
	}
	life := d.paired()
	step("both vote")
	d.plannedStop(life)
	step("stopped and back")
	seed := uint64(testproc.Seed(t, 0)) // 0 kills a node in the first round, and cuts the link in the second
	rnd := rand.New(rand.NewPCG(seed, 0))
	rounds := testproc.Count(t, 2)
	won, downs := map[string]int{}, 0
	var took []time.Duration
	defer d.load()()
	for i := range rounds {
		time.Sleep(time.Duration(rnd.IntN(300)) * time.Millisecond)
		what, began, among := "link cut", time.Now(), d.Nodes
		if (uint64(i)+seed)%3 == 0 {
			victim := d.Nodes[rnd.IntN(2)]
			what = victim.Name + " killed"
			victim.Kill()
			among = []*cluster.Node{d.other(victim)}
		} else {
			d.cut()
		}
		round := fmt.Sprintf("round %d, %s", i, what)
		s, now := d.survivor(round, life, among...)
		took = append(took, time.Since(began))
		won[s.Name]++
		if !d.change(t.Context(), s, time.Minute) {
			t.Errorf("%s: %s continues alone but accepts no change", round, s.Name)
		}
		if i%5 == 1 {
			d.bothDown(round, s, now)
			downs++
		}
		d.heal()
		for _, n := range d.Nodes {
			if !n.Running() {
				n.Start()
			}
		}
		healed := time.Now()
		now = d.paired()
		t.Logf("%s: %s continues after %v, both vote again %v after the heal", round, s.Name,
			took[i].Round(time.Millisecond), time.Since(healed).Round(time.Millisecond))
		if now <= life {
			t.Fatalf("%s: the cluster was in incarnation %d and is in %d", round, life, now)
		}
		life = now
		d.intact(round)
	}
	step("raced")
	d.thirdVoter()
	step("three voters, and two")
	slices.Sort(took)
	d.mu.Lock()
	defer d.mu.Unlock()
	t.Logf("PROOF %d races: one survivor each (%v), %d changes acknowledged and there, %d starts after a loss of "+
		"both; survivor after p50 %v max %v",
		rounds, won, len(d.acked), downs, took[len(took)/2].Round(time.Millisecond), took[len(took)-1].Round(time.Millisecond))
}

// plannedStop stops the leader gracefully. The other node must continue alone immediately, without
// a tiebreak, and both must vote again after the restart.
func (d *twoNodeCluster) plannedStop(life uint64) {
	d.t.Helper()
	n := d.Leader()
	o := d.other(n)
	n.Stop()
	var q api.Quorum
	d.Wait(n.Name+" was stopped, and "+o.Name+" continues", 30*time.Second, func() (bool, string) {
		var err error
		q, err = o.Quorum()
		return err == nil && q.Quorate && slices.Equal(q.Voters, []string{o.Name}), fmt.Sprint(err, cluster.JSON(q))
	})
	if q.Incarnation != life {
		d.t.Fatalf("%s was stopped as planned, but %s needed a tiebreak to continue: %s", n.Name, o.Name, cluster.JSON(q))
	}
	if !d.change(d.t.Context(), o, time.Minute) {
		d.t.Errorf("%s was stopped, and %s accepts no change", n.Name, o.Name)
	}
	n.Start()
	if now := d.paired(); now != life {
		d.t.Fatalf("a planned stop led to a race: incarnation %d became %d", life, now)
	}
}

// thirdVoter joins a witness and removes it again. With three voters no node may win at the
// arbiter, because a majority that is unaware of that win could continue too.
func (d *twoNodeCluster) thirdVoter() {
	d.t.Helper()
	w := d.Add("w1")
	w.WriteConfig("[roles]\nwitness = true\nstorage = false\nhost = false")
	w.Start()
	w.Join(d.Nodes[0])
	is := func(what, state string, voters int) {
		d.t.Helper()
		d.Wait(what, 60*time.Second, func() (bool, string) {
			q, err := d.Nodes[0].Quorum()
			return err == nil && q.Quorate && len(q.Voters) == voters && q.Arbiter != nil && q.Arbiter.State == state,
				fmt.Sprint(err, cluster.JSON(q))
		})
	}
	is("three vote and the arbiter is closed", api.ArbiterClosed, 3)
	ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, w.API(), api.PathLeave, api.Leave{}); err != nil {
		d.t.Fatal(err)
	}
	is("two vote and the arbiter is open", api.ArbiterReady, 2)
}

// refusals checks that invalid arbiters are refused. In particular, an arbiter must be outside the
// cluster.
func (d *twoNodeCluster) refusals(ctx context.Context) {
	d.t.Helper()
	n1 := d.Nodes[0]
	here, token := d.runArbiter("own", d.ports[0].Node(), n1.IP)
	l := lun(d.t, d.Cluster, "n1", 1<<20)
	for _, c := range []struct {
		what string
		set  api.ArbiterSet
		want string
	}{
		{"an arbiter on n1", api.ArbiterSet{Address: here, Secret: token}, "would fail together with that node"},
		{"a LUN of the cluster", api.ArbiterSet{Address: l.URLs[0]}, "is volume v1 of this cluster"},
		{"the token of another", api.ArbiterSet{Address: d.arbiter.Address, Secret: token}, "cannot use the arbiter"},
		{"no token", api.ArbiterSet{Address: d.arbiter.Address}, "token"},
	} {
		if _, err := api.Post[api.Done](ctx, d.Nodes[1].API(), api.PathArbiter, c.set); err == nil ||
			!strings.Contains(err.Error(), c.want) {
			d.t.Errorf("%s: %v", c.what, err)
		}
	}
}

// bothDown kills both nodes while s is running alone. Afterward s must be able to start alone, and
// the other node must not.
func (d *twoNodeCluster) bothDown(round string, s *cluster.Node, life uint64) {
	d.t.Helper()
	o := d.other(s)
	for _, n := range d.Nodes {
		if n.Running() {
			n.Kill()
		}
	}
	o.Start()
	// Wait somewhat longer than a tiebreak takes.
	for end := time.Now().Add(4 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if q, err := o.Quorum(); err == nil && q.Quorate {
			d.t.Fatalf("%s: %s had lost and starts alone: %s", round, o.Name, cluster.JSON(q))
		}
	}
	if len(d.faults) == 0 {
		d.cut() // s must start without its peer
	}
	// Only the arbiter can confirm that s is still the winner.
	f := d.net.Drop(d.ports[s.Index-1], d.third)
	s.Start()
	for end := time.Now().Add(1500 * time.Millisecond); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if q, err := s.Quorum(); err == nil && q.Quorate {
			d.t.Fatalf("%s: %s starts alone without asking the arbiter: %s", round, s.Name, cluster.JSON(q))
		}
	}
	f.Heal()
	d.Wait(round+": the recorded winner starts alone", 30*time.Second, func() (bool, string) {
		q, err := s.Quorum()
		return err == nil && q.Quorate && q.Incarnation == life, fmt.Sprint(err, cluster.JSON(q))
	})
	d.alone(round, s)
}
