// Package faults pulls the cables: clusters of real clusterd processes, each node
// in a network namespace of its own, and one named test for each way in which
// clusters of other makes are known to have failed. test/faults/README.md has the table.
package faults

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/node/link"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	flag.Parse()
	// These tests wait for leases most of the time: two processors carry more of
	// them than two.
	if f := flag.Lookup("test.parallel"); f != nil {
		_ = f.Value.Set("5")
	}
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// field is a cluster and the network that it stands on.
type field struct {
	*cluster.Cluster
	t    *testing.T
	net  *testnet.Net
	seg  *testnet.Bridge
	port map[string]*testnet.Port

	mu     sync.Mutex
	broken map[string]func() // faults that are not healed yet
	since  uint64            // FSM index at which the row began
}

// newField makes n nodes that are not started.
func newField(t *testing.T, n int, opts ...cluster.Option) *field {
	t.Helper()
	f := &field{t: t, net: testnet.New(t), port: map[string]*testnet.Port{}, broken: map[string]func(){}}
	f.seg = f.net.Bridge("10.77.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= n; i++ {
		name := fmt.Sprintf("n%d", i)
		p := f.seg.Attach(f.net.Node(name), fmt.Sprintf("10.77.0.%d/24", i))
		f.port[name] = p
		ports = append(ports, p)
	}
	f.Cluster = cluster.New(t, n, append([]cluster.Option{cluster.Apart(ports...),
		// Nodes are evicted again and again here, and shall be back at once.
		cluster.Config("[fence]\nhold_out = \"0s\"\n")}, opts...)...)
	return f
}

// up starts every node and makes them one cluster.
func (f *field) up() *field {
	f.Start()
	f.Found()
	f.healthy(120 * time.Second)
	return f
}

// row is one row of the table: it finds a healthy cluster and leaves one.
func (f *field) row(t *testing.T, name string, fn func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		f.For(t)
		f.healthy(60 * time.Second)
		f.since = f.status().Index
		defer f.heal()
		began := time.Now()
		fn(t)
		f.heal()
		f.healthy(90 * time.Second)
		t.Logf("%v", time.Since(began).Round(10*time.Millisecond))
	})
}

// broke notes how to heal what was done.
func (f *field) broke(what string, heal func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.broken[what] = heal
}

// heal undoes every fault that is still there.
func (f *field) heal() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for k, h := range f.broken {
		h()
		delete(f.broken, k)
	}
}

// cut takes a node's link away, both ways and for everybody.
func (f *field) cut(n *cluster.Node) {
	p := f.port[n.Name]
	p.Down()
	f.broke("link "+n.Name, p.Up)
}

// freeze stops every process of a node, as a paused machine's, and says how to go on.
func (f *field) freeze(n *cluster.Node, kinds ...link.Kind) (thaw func()) {
	var pids []int
	if len(kinds) == 0 {
		pids = append(pids, n.Proc().PID())
		kinds = []link.Kind{link.Storage, link.Locks}
	}
	for _, k := range kinds {
		if p, err := n.Worker(k); err == nil && p.Alive() {
			pids = append(pids, p.PID)
		}
	}
	signal(pids, stop)
	thaw = sync.OnceFunc(func() { signal(pids, cont) })
	f.broke("frozen "+n.Name, thaw)
	return thaw
}

// healthy waits until every node that runs holds its lease and votes as it did,
// and no fence is open.
func (f *field) healthy(limit time.Duration) {
	f.Wait("a healthy cluster", limit, func() (bool, string) {
		for _, n := range f.Nodes {
			if !n.Running() {
				return false, n.Name + " does not run"
			}
		}
		n := f.Nodes[0]
		s, err := n.Status()
		if err != nil {
			return false, err.Error()
		}
		if s.Stale || len(s.Fences) > 0 {
			return false, fmt.Sprintf("stale %v, fences %s", s.Stale, cluster.JSON(s.Fences))
		}
		on := 0
		for _, x := range s.Nodes {
			if x.State == api.NodeOnline {
				on++
			}
		}
		// Five at most vote, and an odd number.
		want := min(5, len(f.Nodes)-(len(f.Nodes)+1)%2)
		return on == len(f.Nodes) && len(s.Quorum.Online) == want, fmt.Sprintf("%d of %d online, votes %v, online %v", on, len(f.Nodes), s.Quorum.Voters, s.Quorum.Online)
	})
}

// status waits for a status that a leader has confirmed, and returns it.
func (f *field) status() (s api.Status) {
	f.Wait("the leader's status", 60*time.Second, func() (bool, string) {
		var err error
		s, err = f.Leader().Status()
		return err == nil && !s.Stale, fmt.Sprint(err)
	})
	return s
}

// quorum waits until a node responds, and returns its view of the quorum.
func (f *field) quorum(n *cluster.Node) (q api.Quorum) {
	f.Wait("the quorum as "+n.Name+" sees it", 60*time.Second, func() (bool, string) {
		var err error
		q, err = n.Quorum()
		return err == nil, fmt.Sprint(err)
	})
	return q
}

// others are the nodes but those.
func (f *field) others(not ...*cluster.Node) (out []*cluster.Node) {
	for _, n := range f.Nodes {
		if !slices.Contains(not, n) {
			out = append(out, n)
		}
	}
	return out
}

// member is a node that does not lead.
func (f *field) member() *cluster.Node { return f.others(f.Leader())[0] }

// history is what the cluster recorded of fences since the row began, as a node
// that is in the majority has it.
func (f *field) history(by *cluster.Node, event string) (out []api.FenceEvent) {
	// No answer is not an empty history: who counts would take old lines for new ones.
	var l api.List[api.FenceEvent]
	f.Wait("the fence history as "+by.Name+" has it", 30*time.Second, func() (bool, string) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		var err error
		l, err = api.Get[api.List[api.FenceEvent]](ctx, by.API(), api.PathFenceHistory)
		return err == nil, fmt.Sprint(err)
	})
	for _, e := range l.Items {
		if e.Index > f.since && (event == "" || e.Event == event) {
			out = append(out, e)
		}
	}
	return out
}

// evicted names who was evicted since the row began, as often as it was.
func (f *field) evicted(by *cluster.Node) (out []string) {
	for _, e := range f.history(by, "evict") {
		out = append(out, e.Node)
	}
	return out
}

// onlyEvicted fails the row if anybody else was.
func (f *field) onlyEvicted(t *testing.T, by *cluster.Node, may ...string) {
	t.Helper()
	for _, e := range f.history(by, "evict") {
		if !slices.Contains(may, e.Node) {
			t.Errorf("%s was evicted, and only %v may have been: %s", e.Node, may, e.Reason)
		}
	}
}

// awaitEvicted waits until a node is.
func (f *field) awaitEvicted(by, victim *cluster.Node) (e api.FenceEvent) {
	f.Wait(victim.Name+" is evicted", 30*time.Second, func() (bool, string) {
		for _, e = range f.history(by, "evict") {
			if e.Node == victim.Name {
				return true, ""
			}
		}
		return false, fmt.Sprint(f.evicted(by))
	})
	return e
}

// decides waits until a change is committed through the node and says how long it
// took: the cluster has a leader that can act.
func (f *field) decides(t *testing.T, by *cluster.Node, limit time.Duration) time.Duration {
	t.Helper()
	began := time.Now()
	f.Wait("a change is committed through "+by.Name, limit, func() (bool, string) {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		_, err := api.Post[api.Token](ctx, by.API(), api.PathTokens, api.TokenCreate{})
		return err == nil, fmt.Sprint(err)
	})
	return time.Since(began)
}

// leave takes a node out of the cluster. On a busy machine the first try may find no
// leader, and is repeated as a user would.
func (f *field) leave(n *cluster.Node) {
	f.Wait(n.Name+" leaves", 90*time.Second, func() (bool, string) {
		s, err := n.Status()
		if err == nil && s.Health == api.HealthUninit {
			return true, ""
		}
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		_, err = api.Post[api.Done](ctx, n.API(), api.PathLeave, api.Leave{})
		return false, fmt.Sprint(s.Health, err)
	})
}

// renewed waits until the leases of nodes are. A node is online before its first one, and
// as long as one lasts that nobody renews any more.
func (f *field) renewed(nodes ...*cluster.Node) {
	for _, n := range nodes {
		var seen env.Boot
		f.Wait("renewals for "+n.Name, 30*time.Second, func() (bool, string) {
			r, err := n.Report(link.Storage)
			if seen == 0 {
				seen = r.LeaseEnd
			}
			return err == nil && r.LeaseEnd > seen, fmt.Sprint(err)
		})
	}
}

// watch looks at the leases of nodes as their storage workers have them, and
// tells at the end who was without one, and for how long at most. What held us up for
// as long, a machine that has too much to do, held up the renewals too: that does not
// count.
func (f *field) watch(nodes ...*cluster.Node) (lost func() []string) {
	f.renewed(nodes...)
	ctx, cancel := context.WithCancel(context.Background())
	worst, late := make([]time.Duration, len(nodes)), make([]time.Duration, len(nodes))
	pause := time.Duration(len(nodes)) * 25 * time.Millisecond // or the questions are a load of their own
	var wg sync.WaitGroup
	for i, n := range nodes {
		sock := link.Socket(n.Run, link.Storage)
		wg.Go(func() {
			for ctx.Err() == nil {
				now := env.Real{}.Now() // before the question: the answer's lease ends no earlier than the one of now
				rctx, rcancel := context.WithTimeout(ctx, 5*time.Second)
				r, err := link.Status(rctx, sock)
				rcancel()
				if err == nil {
					worst[i] = max(worst[i], now.Sub(r.LeaseEnd))
				}
				slept := env.Real{}.Now()
				select {
				case <-time.After(pause):
					late[i] = max(late[i], env.Real{}.Now().Sub(slept)-pause)
				case <-ctx.Done():
				}
			}
		})
	}
	return func() (out []string) {
		cancel()
		wg.Wait()
		for i, w := range worst {
			if w > slices.Max(late) {
				out = append(out, fmt.Sprintf("%s for %v", nodes[i].Name, w.Round(time.Millisecond)))
			}
		}
		return out
	}
}

// cli runs clusteradm against a node and gives its output and exit status.
func (f *field) cli(ctx context.Context, n *cluster.Node, args ...string) (out string, code int, took time.Duration) {
	return run(ctx, append([]string{filepath.Join(cluster.Bin(f.t), "clusteradm"), "--socket", filepath.Join(n.Run, "clusterd.sock")}, args...))
}

// rss is the resident memory of a node's control process in MiB.
func rss(t *testing.T, n *cluster.Node) int {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Proc().PID()))
	if err != nil {
		t.Fatal(err)
	}
	for l := range strings.Lines(string(b)) {
		var kb int
		if _, err := fmt.Sscanf(l, "VmRSS: %d kB", &kb); err == nil {
			return kb >> 10
		}
	}
	t.Fatal("no VmRSS")
	return 0
}
