package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// kernelWriter simulates a host's kernel. Its initiator writes many stamped blocks concurrently through a
// proxy, regardless of what happens to the host's daemons, and logs in again whenever it can.
type kernelWriter struct {
	name   string
	writer uint64
	life   atomic.Uint64
	acked  atomic.Uint64
	flying atomic.Int32
	proxy  *testnet.Proxy
	stop   context.CancelFunc
	halt   atomic.Pointer[context.CancelFunc] // cancels the current session
	wg     sync.WaitGroup
}

const (
	ghostDepth  = 24
	ghostFlying = 16 // minimum number of writes in flight at each fault
)

func newKernelWriter(t *testing.T, i uint64, hub *testnet.Node, portal, iqn string) *kernelWriter {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := &kernelWriter{name: fmt.Sprintf("n%d", i), writer: i}
	g.life.Store(1)
	// The storage network is separate from the cluster network, so partitioning the node does not
	// affect its kernel's I/O.
	g.proxy = testnet.StartProxy(t, ln, func(ctx context.Context) (net.Conn, error) { return hub.Dial(ctx, "tcp", portal) })
	ctx, cancel := context.WithCancel(context.Background())
	g.stop = cancel
	g.wg.Go(func() {
		for ctx.Err() == nil {
			sctx, halt := context.WithCancel(ctx)
			g.halt.Store(&halt)
			g.session(sctx, iqn)
			halt()
			select {
			case <-time.After(50 * time.Millisecond):
			case <-ctx.Done():
			}
		}
	})
	t.Cleanup(func() { cancel(); g.proxy.SetStall(false); g.wg.Wait() })
	return g
}

// reboot starts a new incarnation. Writes that the old incarnation has sent remain in flight.
func (g *kernelWriter) reboot() {
	g.life.Add(1)
	(*g.halt.Load())()
}

// session logs in once and writes until the session fails.
func (g *kernelWriter) session(ctx context.Context, iqn string) {
	life := g.life.Load()
	s, err := initiator.Login(ctx, g.proxy.Addr(), iqn,
		initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:node." + g.name, NopInterval: -1})
	if err != nil {
		return
	}
	defer s.Close()
	dev, err := s.OpenLUN(ctx, 1)
	if err != nil || g.life.Load() != life {
		// A login of the old incarnation may have been delayed until the new one was admitted.
		return
	}
	var wg sync.WaitGroup
	for w := range uint64(ghostDepth) {
		wg.Go(func() {
			buf := make([]byte, 4096)
			for seq := uint64(1); ctx.Err() == nil; seq++ {
				stamp{g.writer, life, seq}.put(buf)
				g.flying.Add(1)
				err := dev.WriteAt(ctx, buf, int64(g.writer*ghostDepth+w)*4096, 0)
				g.flying.Add(-1)
				if err != nil {
					return
				}
				g.acked.Add(1)
			}
		})
	}
	wg.Wait()
}

// loss is a way to lose a node and to bring it back.
type loss struct {
	what string
	do   func(n *cluster.Node, p *testnet.Port)
	undo func(n *cluster.Node, p *testnet.Port)
}

var losses = []loss{
	{"killed", func(n *cluster.Node, _ *testnet.Port) { n.Kill() }, func(n *cluster.Node, _ *testnet.Port) { n.Start() }},
	{"stopped", func(n *cluster.Node, _ *testnet.Port) {
		n.Signal(syscall.SIGSTOP)
	}, func(n *cluster.Node, _ *testnet.Port) { n.Signal(syscall.SIGCONT) }},
	{"cut off", func(_ *cluster.Node, p *testnet.Port) { p.Down() }, func(_ *cluster.Node, p *testnet.Port) { p.Up() }},
}

// epochProof is the result of writerEpoch.
type epochProof struct {
	behind, stalled, leaders int
	kinds                    map[string]int
	times                    []time.Duration // time from each fault to its Fenced record
}

func (p *epochProof) String() string {
	slices.Sort(p.times)
	return fmt.Sprintf("%v, %d of them leaders, backend stalled in %d; fault to Fenced p50 %v max %v", p.kinds,
		p.leaders, p.stalled, p.times[len(p.times)/2].Round(time.Millisecond), p.times[len(p.times)-1].Round(time.Millisecond))
}

// writerEpoch fails nodes whose kernels keep writing, and counts the faults after which a write of
// the lost incarnation is applied after its Fenced record. env is the environment of the target's
// node. If env is set, at least one fault is expected to show such a write, and up to ten more
// faults are injected until one does.
func writerEpoch(t *testing.T, faults int, env []string) epochProof {
	tn := testnet.New(t)
	seg := tn.Bridge("10.79.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= 4; i++ {
		ports = append(ports, seg.Attach(tn.Node(fmt.Sprintf("n%d", i)), fmt.Sprintf("10.79.0.%d/24", i)))
	}
	c := cluster.New(t, 4, cluster.Profile("fast"), cluster.Apart(ports...),
		cluster.Config("[iscsi]\nnop_interval = \"20s\"\nnop_timeout = \"20s\"\n[fence]\nhold_out = \"0s\"\n"))
	voters, disk := c.Nodes[:3], c.Nodes[3]
	for _, n := range voters {
		n.WriteConfig("[roles]\nstorage = false\n")
	}
	disk.WriteConfig("[roles]\nvoter = false\n")
	disk.Env = env
	c.Start()
	c.Found()
	whole := func(what string) {
		t.Helper()
		c.Wait(what, 60*time.Second, func() (bool, string) {
			s, err := disk.Status()
			if err != nil || s.Stale {
				return false, fmt.Sprint(err, s.Stale)
			}
			on := 0
			for _, n := range s.Nodes {
				if n.State == api.NodeOnline {
					on++
				}
			}
			return on == 4 && len(s.Quorum.Online) == 3, fmt.Sprint(on, s.Quorum.Online)
		})
	}
	whole("three voters and a target")
	m := newMedium(t, 1<<20)
	a := disk.API()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	iqn := disk.OpenTarget(ctx, "disks")
	if _, err := api.Post[api.LUN](ctx, a, api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v1", LUN: 1,
		Node: disk.Name, BlockSize: 512, Store: "nbd+unix:///?socket=" + m.sock}); err != nil {
		t.Fatal(err)
	}
	ghosts := map[string]*kernelWriter{}
	for i := range uint64(3) {
		g := newKernelWriter(t, i+1, tn.Hub(), disk.IP+":3260", iqn)
		ghosts[g.name] = g
	}
	out := epochProof{kinds: map[string]int{}}
	r := rand.New(rand.NewPCG(uint64(faults), 1))
	type life struct {
		writer, life uint64
		fenced       time.Time
		fault        int
	}
	var over []life // all finished incarnations
	guilty := map[int]bool{}
	judge := func() {
		for _, l := range over {
			if n, _, last := m.landed(l.writer, l.life); last.After(l.fenced) && !guilty[l.fault] {
				guilty[l.fault] = true
				t.Logf("fault %d: a write of n%d's life %d landed %v behind its Fenced; %d in all", l.fault, l.writer,
					l.life, last.Sub(l.fenced), n)
			}
		}
	}
	for k := 0; k < faults || env != nil && len(guilty) == 0 && k < faults+10; k++ {
		lead := c.Leader()
		victim, how := voters[r.IntN(3)], losses[k%len(losses)]
		if k%4 == 3 {
			victim = lead
		}
		if victim == lead {
			out.leaders++
		}
		out.kinds[how.what]++
		g, port := ghosts[victim.Name], ports[victim.Index-1]
		acked := g.acked.Load()
		c.Wait(victim.Name+" writes", 30*time.Second, func() (bool, string) {
			return g.acked.Load() > acked+ghostDepth && g.flying.Load() >= ghostFlying,
				fmt.Sprint(g.acked.Load(), g.flying.Load())
		})
		now := g.life.Load()
		seen, evicted := len(fenceEvents(t, disk, victim.Name, "fenced")), len(fenceEvents(t, disk, victim.Name, "evict"))
		if k%5 < 2 {
			out.stalled++
			m.stall()
			c.Wait("writes held in the backend", 60*time.Second, func() (bool, string) {
				_, held, _ := m.landed(g.writer, now)
				return held >= ghostDepth/2, fmt.Sprint(held)
			})
		}
		// The kernel keeps writing, and its writes from now on arrive either around the time of the
		// fence or definitely after it.
		if k%2 == 0 {
			g.proxy.SetStall(true)
		} else {
			g.proxy.SetDelay(time.Duration(500+r.IntN(1500)) * time.Millisecond)
		}
		c.Wait("writes in flight", 60*time.Second, func() (bool, string) {
			return g.flying.Load() >= ghostFlying, fmt.Sprint(g.flying.Load())
		})
		began := time.Now()
		how.do(victim, port)
		c.Wait(victim.Name+" evicted", 60*time.Second, func() (bool, string) {
			n := len(fenceEvents(t, disk, victim.Name, "evict"))
			return n > evicted, fmt.Sprint(n)
		})
		// The disk resumes only after a fence that did not wait for it would have completed.
		stuck := time.AfterFunc(time.Duration(500+r.IntN(1500))*time.Millisecond, m.release)
		var e api.FenceEvent
		c.Wait(victim.Name+" fenced", 60*time.Second, func() (bool, string) {
			l := fenceEvents(t, disk, victim.Name, "fenced")
			if len(l) > seen {
				e = l[len(l)-1]
			}
			return len(l) > seen, fmt.Sprint(len(l))
		})
		if e.Method != "target" {
			t.Errorf("fault %d: %s was fenced by %s (%s), and not by its target", k, victim.Name, e.Method, e.Evidence)
		}
		out.times = append(out.times, e.Time.Sub(began))
		g.proxy.SetStall(false)
		g.proxy.SetDelay(0)
		time.Sleep(100 * time.Millisecond) // let the writes in flight arrive
		stuck.Stop()
		m.release()
		time.Sleep(50 * time.Millisecond)
		over = append(over, life{g.writer, now, e.Time, k})
		judge()
		g.reboot()
		how.undo(victim, port)
		whole(victim.Name + " is a member again")
	}
	judge() // include writes that were applied later
	out.behind = len(guilty)
	return out
}

// fenceEvents returns a node's fence history entries of one kind.
func fenceEvents(t *testing.T, by *cluster.Node, node, event string) (out []api.FenceEvent) {
	t.Helper()
	// Retry instead of treating an error as an empty history. A caller that counts events would
	// otherwise mistake old events for new ones.
	l, err := retryIfUnknown(t, func(ctx context.Context) (api.List[api.FenceEvent], error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return api.Get[api.List[api.FenceEvent]](ctx, by.API(), api.PathFenceHistory)
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range l.Items {
		if e.Event == event && e.Node == node {
			out = append(out, e)
		}
	}
	return out
}

// TestWriterEpoch is the end-to-end proof of fencing. No write of a lost node's incarnation may be
// applied after its Fenced record, even if it was on the wire or in the backend.
func TestWriterEpoch(t *testing.T) {
	t.Parallel()
	n := testproc.Count(t, 4)
	p := writerEpoch(t, n, nil)
	if p.behind != 0 {
		t.Errorf("%d of %d faults show writes behind the fence", p.behind, n)
	}
	t.Logf("PROOF %d faults, %d with writes behind Fenced: %v", n, p.behind, &p)
}

// TestWriterEpochMutations repeats TestWriterEpoch with target-level fencing fully or partly
// disabled. At least one in forty faults must then show a late write.
func TestWriterEpochMutations(t *testing.T) {
	t.Parallel()
	for _, m := range []string{"cut-drains-first", "targets-cut"} {
		t.Run(m, func(t *testing.T) {
			if m == "targets-cut" { // the other mutation is harder to detect
				testproc.Tier(t, testproc.Soak)
			}
			t.Parallel()
			n := testproc.Count(t, 1)
			p := writerEpoch(t, n, []string{"BLOCKHOUSE_MUTATION=" + m})
			if p.behind == 0 || p.behind*40 < n {
				t.Errorf("%s is off and writes land behind the fence in only %d of %d faults", m, p.behind, n)
			}
			t.Logf("PROOF without %s: %d of %d faults show writes behind Fenced: %v", m, p.behind, n, &p)
		})
	}
}
