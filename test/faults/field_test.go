// Package faults injects network, process and disk faults into clusters of real clusterd processes,
// with each node in its own network namespace. It has one named test for each known failure of
// other cluster stacks. test/faults/README.md lists them.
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
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	flag.Parse()
	// These tests mostly wait for leases, so two processors can run more than two of them at a
	// time. With more than three, the control processes of a slow machine starve this process.
	if f := flag.Lookup("test.parallel"); f != nil {
		_ = f.Value.Set("3")
	}
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// repetitions returns how often a scenario runs: few times in `make check`, all times in the soak tier,
// and more often if `make prove` requests that.
func repetitions(t *testing.T, few, all int) int {
	t.Helper()
	if testproc.Selected(t, testproc.Soak) {
		few = all
	}
	return testproc.Count(t, few)
}

// field is a cluster together with its network.
type field struct {
	*cluster.Cluster
	t    *testing.T
	net  *testnet.Net
	port map[string]*testnet.Port

	mu     sync.Mutex
	broken map[string]func() // undo functions of the active process and disk faults
	since  uint64            // FSM index at which the row began
}

// newField prepares n nodes without starting them.
func newField(t *testing.T, n int, opts ...cluster.Option) *field {
	t.Helper()
	f := &field{t: t, net: testnet.New(t), port: map[string]*testnet.Port{}, broken: map[string]func(){}}
	seg := f.net.Bridge("10.77.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= n; i++ {
		name := fmt.Sprintf("n%d", i)
		p := seg.Attach(f.net.Node(name), fmt.Sprintf("10.77.0.%d/24", i))
		f.port[name] = p
		ports = append(ports, p)
	}
	f.Cluster = cluster.New(t, n, append([]cluster.Option{cluster.Apart(ports...),
		// Nodes are evicted repeatedly in these tests and must be readmitted immediately.
		cluster.Config("[fence]\nhold_out = \"0s\"\n")}, opts...)...)
	return f
}

// up starts every node and forms the cluster.
func (f *field) up() *field {
	f.Start()
	f.Found()
	f.healthy(120 * time.Second)
	return f
}

// row runs one row of the table in README.md as a subtest. It waits for a healthy cluster before
// and after fn.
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

// broke registers the function that undoes a fault of a process or a disk.
func (f *field) broke(what string, heal func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.broken[what] = heal
}

// heal undoes every fault that is still active.
func (f *field) heal() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for k, h := range f.broken {
		h()
		delete(f.broken, k)
	}
	f.net.Heal()
}

// cut takes a node's link down, which disconnects it from all nodes in both directions.
func (f *field) cut(n *cluster.Node) { f.port[n.Name].Down() }

// freeze stops the given workers of a node and returns a function that resumes them. If no kinds
// are given, it stops the control process and the storage and locks workers, like a paused machine.
func (f *field) freeze(n *cluster.Node, kinds ...ipc.Kind) (thaw func()) {
	var pids []int
	if len(kinds) == 0 {
		pids = append(pids, n.Proc().PID())
		kinds = []ipc.Kind{ipc.Storage, ipc.Locks}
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

// healthy waits until every node is running and holds its lease, all voters are online, and no
// fence is open.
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
		// The number of voters is odd and at most five.
		want := min(5, len(f.Nodes)-(len(f.Nodes)+1)%2)
		return on == len(f.Nodes) && len(s.Quorum.Online) == want, fmt.Sprintf("%d of %d online, votes %v, online %v",
			on, len(f.Nodes), s.Quorum.Voters, s.Quorum.Online)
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

// others returns all nodes except the given ones.
func (f *field) others(not ...*cluster.Node) (out []*cluster.Node) {
	for _, n := range f.Nodes {
		if !slices.Contains(not, n) {
			out = append(out, n)
		}
	}
	return out
}

// member returns a node other than the leader.
func (f *field) member() *cluster.Node { return f.others(f.Leader())[0] }

// victims returns the nodes that a scenario breaks in turn: the leader, and in the soak tier first a
// member.
func (f *field) victims(t *testing.T) []*cluster.Node {
	if testproc.Selected(t, testproc.Soak) {
		return []*cluster.Node{f.member(), f.Leader()}
	}
	return []*cluster.Node{f.Leader()}
}

// history returns the fence events since the row began, as reported by the node by, which must be
// in the majority.
func (f *field) history(by *cluster.Node, event string) (out []api.FenceEvent) {
	// Retry instead of treating an error as an empty history. A caller that counts events would
	// otherwise mistake old events for new ones.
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

// evicted returns the node name of each eviction since the row began.
func (f *field) evicted(by *cluster.Node) (out []string) {
	for _, e := range f.history(by, "evict") {
		out = append(out, e.Node)
	}
	return out
}

// onlyEvicted fails the row if a node that is not listed in may was evicted.
func (f *field) onlyEvicted(t *testing.T, by *cluster.Node, may ...string) {
	t.Helper()
	for _, e := range f.history(by, "evict") {
		if !slices.Contains(may, e.Node) {
			t.Errorf("%s was evicted, and only %v may have been: %s", e.Node, may, e.Reason)
		}
	}
}

// awaitEvicted waits until victim is evicted and returns the event.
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

// decides waits until a change is committed through the node, which shows that the cluster has a
// working leader. It returns how long that took.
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

// leave makes a node leave the cluster. On a busy machine the first attempt may find no leader, so
// leave retries as a user would.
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

// renewed waits until it has seen each node's lease being renewed. Being online is not enough,
// because a node is online before its first lease, and stays online until a lease that is no longer
// renewed expires.
func (f *field) renewed(nodes ...*cluster.Node) {
	for _, n := range nodes {
		var seen env.Boot
		f.Wait("renewals for "+n.Name, 30*time.Second, func() (bool, string) {
			r, err := n.Report(ipc.Storage)
			if seen == 0 {
				seen = r.LeaseEnd
			}
			return err == nil && r.LeaseEnd > seen, fmt.Sprint(err)
		})
	}
}

// watch polls the nodes' leases as their storage workers see them. The returned function stops
// polling and lists the nodes that were without a lease, each with its longest gap. A gap is
// ignored if the poller itself was delayed for as long, because an overloaded test machine delays
// the renewals too.
func (f *field) watch(nodes ...*cluster.Node) (lost func() []string) {
	f.renewed(nodes...)
	ctx, cancel := context.WithCancel(context.Background())
	worst, late := make([]time.Duration, len(nodes)), make([]time.Duration, len(nodes))
	pause := time.Duration(len(nodes)) * 25 * time.Millisecond // keeps the polling from adding load
	var wg sync.WaitGroup
	for i, n := range nodes {
		sock := ipc.Socket(n.Run, ipc.Storage)
		wg.Go(func() {
			for ctx.Err() == nil {
				// Read the clock before the query, because the lease in the response ends no
				// earlier than the current lease.
				now := env.Real{}.Now()
				rctx, rcancel := context.WithTimeout(ctx, 5*time.Second)
				r, err := ipc.Status(rctx, sock)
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

// cli runs clusteradm against a node and returns its output, exit status and duration.
func (f *field) cli(ctx context.Context, n *cluster.Node, args ...string) (out string, code int, took time.Duration) {
	return run(ctx, append([]string{filepath.Join(cluster.Bin(f.t), "clusteradm"), "--socket",
		filepath.Join(n.Run, "clusterd.sock")}, args...))
}

// rss returns the resident memory of a node's control process in MiB.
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
