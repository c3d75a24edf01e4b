// Package failover kills, partitions and freezes the nodes that serve a volume while a client
// writes to it through all of their portals. After each fault it verifies that no acknowledged
// write is lost and that no stale data is returned, and it measures how long the client's I/O
// stalled.
//
//	make failover RUNS=200           200 faults, cycling through five kinds
//	make prove PKG=./test/failover   also the fault matrix, at full counts
//	make torture MINUTES=60          two random faults at a time
//
// test/failover/README.md lists the faults.
package failover

import (
	"context"
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

func TestMain(m *testing.M) {
	flag.Parse()
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// rig is a cluster with one replicated volume and a client. Each node and the client have their own
// network namespace.
type rig struct {
	*cluster.Cluster
	t      *testing.T
	net    *testnet.Net
	port   map[string]*testnet.Port
	client *testnet.Port
	rnd    *rand.Rand // makes every random choice of the test's goroutine

	iqn, vol  string
	lun       scsi.LUN
	dev       *multipath.Device
	led       *ledger.Ledger
	replicas  int
	size      int64 // volume size in bytes
	checksums bool
	disks     *badDisks // nil if the nodes use the disk of the machine
	depth     int       // queue depth of new sessions; 0 means the initiator's default
	undos     []func()  // undo functions of the active disk faults

	secondFault bool // TestTorture is injecting the second fault of a pair
}

const volumeSize = 8 << 20

// variants is the largest number of variants of a fault.
const variants = 4

// newRig starts a cluster, creates a volume with the given number of replicas, and opens it from
// the client.
func newRig(t *testing.T, nodes, copies int, opts ...cluster.Option) *rig {
	t.Helper()
	r := newStoppedRig(t, nodes, copies, opts...)
	r.begin()
	return r
}

// newStoppedRig prepares the nodes without starting them.
func newStoppedRig(t *testing.T, nodes, copies int, opts ...cluster.Option) *rig {
	t.Helper()
	cluster.Bin(t)
	r := &rig{t: t, net: testnet.New(t), port: map[string]*testnet.Port{}, replicas: copies, vol: "data", size: volumeSize}
	r.rnd = rand.New(rand.NewPCG(uint64(testproc.Seed(t, 1)), 0))
	seg := r.net.Bridge("10.81.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= nodes; i++ {
		name := fmt.Sprintf("n%d", i)
		r.port[name] = seg.Attach(r.net.Node(name), fmt.Sprintf("10.81.0.%d/24", i))
		ports = append(ports, r.port[name])
	}
	r.client = seg.Attach(r.net.Node("client"), "10.81.0.100/24")
	r.Cluster = cluster.New(t, nodes, append([]cluster.Option{cluster.Apart(ports...),
		// Nodes fail repeatedly in these tests and must be readmitted immediately.
		cluster.Config("[fence]\nhold_out = \"0s\"\n")}, opts...)...)
	for _, n := range r.Nodes {
		n.Env = append(n.Env, "BLOCKHOUSE_WALL="+filepath.Join(n.Dir, "wall"))
	}
	return r
}

// begin starts the nodes, creates the volume and opens it.
func (r *rig) begin() {
	t := r.t
	t.Helper()
	began := time.Now()
	r.Start()
	r.Found()
	r.healthy(120 * time.Second)
	r.Wait("all nodes vote", 60*time.Second, func() (bool, string) { // otherwise losing one node could lose the quorum
		s, err := r.Nodes[0].Status()
		votes := 0
		for _, n := range s.Nodes {
			if n.Vote == "voter" || n.Vote == "leader" {
				votes++
			}
		}
		return votes == len(r.Nodes), fmt.Sprint(votes, err)
	})
	t.Logf("a cluster of %d after %v", len(r.Nodes), time.Since(began).Round(10*time.Millisecond))
	r.create()
	r.dev = r.open("writer", 0)
	r.led = ledger.New(r.dev, volumeSize/ledger.Unit/8)
	t.Logf("a volume is open after %v", time.Since(began).Round(10*time.Millisecond))
}

// cases yields the index of one of n cases, and a number that selects the variant of that case. By
// default it yields the cases in turn, total times altogether, and raises the variant after each pass.
// With a testproc.Duration it makes passes until that time is over, and the seed selects the order of
// each pass and the first variant.
func (r *rig) cases(n, total int) iter.Seq2[int, int] {
	rounds, timed := testproc.Rounds(r.t, total), testproc.Duration(r.t) > 0
	return func(yield func(index, variant int) bool) {
		var order []int
		first := 0
		if timed {
			first = r.rnd.IntN(variants)
		}
		for i := range rounds {
			index := i % n
			if timed {
				if index == 0 {
					order = r.rnd.Perm(n)
				}
				index = order[index]
			}
			if !yield(index, first+i/n) {
				return
			}
		}
	}
}

func (r *rig) create() {
	ctx, cancel := context.WithTimeout(r.t.Context(), 60*time.Second)
	defer cancel()
	lead := r.Leader()
	r.iqn = lead.OpenTarget(ctx, "disks")
	l, err := api.Post[api.LUN](ctx, lead.API(), api.PathLUNs, api.LUNCreate{Target: r.iqn, Volume: r.vol, Size: r.size,
		BlockSize: 4096, Replicas: r.replicas, LUN: 1, Integrity: r.checksums})
	if err != nil {
		r.t.Fatal(err)
	}
	r.lun = scsi.LUN(l.LUN)
	r.awaitAllInSync(60 * time.Second)
}

// open opens the volume from the client's namespace, over the portals of all nodes.
func (r *rig) open(name string, path uint16) *multipath.Device {
	r.t.Helper()
	o := multipath.Options{NoPathTimeout: -1,
		Session: initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:client." + name, Path: path,
			QueueDepth: r.depth,
			Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
				return r.client.Node().Dial(ctx, network, address)
			}}}
	for _, n := range r.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: r.iqn, LUN: r.lun})
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), 60*time.Second)
	defer cancel()
	var d *multipath.Device
	r.Wait("the volume opens", 60*time.Second, func() (bool, string) {
		var err error
		d, err = multipath.Open(ctx, o)
		return err == nil, fmt.Sprint(err)
	})
	r.t.Cleanup(func() { _ = d.Close() })
	return d
}

// volume returns the volume's state from the first node that responds with a current status.
func (r *rig) volume() (api.Volume, error) {
	err := fmt.Errorf("no node runs")
	for _, n := range r.Nodes {
		if !n.Running() {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		var s api.Status
		s, err = api.Get[api.Status](ctx, n.API(), api.PathStatus)
		cancel()
		if err != nil || s.Stale {
			continue
		}
		for _, v := range s.Volumes {
			if v.Name == r.vol {
				return v, nil
			}
		}
		err = fmt.Errorf("%s knows no volume %s", n.Name, r.vol)
	}
	return api.Volume{}, err
}

// primary returns the node that serves the volume.
func (r *rig) primary() *cluster.Node {
	r.t.Helper()
	var n *cluster.Node
	r.Wait("a primary", 60*time.Second, func() (bool, string) {
		v, err := r.volume()
		n = r.Node(v.Primary)
		return err == nil && n != nil, fmt.Sprint(err, v.Primary)
	})
	return n
}

// awaitAllInSync waits until all replicas are in sync.
func (r *rig) awaitAllInSync(limit time.Duration) api.Volume {
	r.t.Helper()
	return r.inSync(r.replicas, limit)
}

func (r *rig) inSync(copies int, limit time.Duration) api.Volume {
	r.t.Helper()
	var v api.Volume
	r.Wait(fmt.Sprintf("%d replicas are in sync", copies), limit, func() (bool, string) {
		var err error
		v, err = r.volume()
		return err == nil && v.State == "ready" && len(v.ISR) == copies, fmt.Sprint(err, cluster.JSON(v))
	})
	return v
}

// healthy waits until every node runs, holds its lease, and no fence is open.
func (r *rig) healthy(limit time.Duration) {
	r.t.Helper()
	r.Wait("a healthy cluster", limit, func() (bool, string) {
		for _, n := range r.Nodes {
			if !n.Running() {
				return false, n.Name + " does not run"
			}
		}
		s, err := r.Nodes[0].Status()
		if err != nil || s.Stale || len(s.Fences) > 0 {
			return false, fmt.Sprint(err, s.Stale, cluster.JSON(s.Fences))
		}
		on := 0
		for _, n := range s.Nodes {
			if n.State == api.NodeOnline {
				on++
			}
		}
		return on == len(r.Nodes), fmt.Sprintf("%d of %d online", on, len(r.Nodes))
	})
}

// worker returns the node's storage worker process.
func (r *rig) worker(n *cluster.Node) ipc.Proc {
	r.t.Helper()
	var p ipc.Proc
	r.Wait("a storage worker on "+n.Name, 30*time.Second, func() (bool, string) {
		var err error
		p, err = n.Worker(ipc.Storage)
		return err == nil && p.Alive(), fmt.Sprint(err)
	})
	return p
}

func (r *rig) signal(n *cluster.Node, s syscall.Signal) {
	r.t.Helper()
	if err := syscall.Kill(r.worker(n).PID, s); err != nil {
		r.t.Fatalf("signal the storage worker of %s: %v", n.Name, err)
	}
}

// awaitSteadyIO waits until the client's I/O has resumed and is steady. It returns the longest pause since
// the last mark.
func (r *rig) awaitSteadyIO(limit time.Duration) time.Duration {
	r.t.Helper()
	var gap time.Duration
	steady := false
	defer func() {
		if !steady { // a query during the fault could take seconds, so only a failure makes one
			v, err := r.volume()
			r.t.Logf("the volume: %s %v", cluster.JSON(v), err)
		}
	}()
	r.Wait("steady I/O", limit, func() (bool, string) {
		for range 5 {
			_, before := r.led.Since()
			time.Sleep(100 * time.Millisecond)
			var after int
			gap, after = r.led.Since()
			if w := r.led.Verdict(); len(w) > 0 {
				r.t.Fatalf("the client saw wrong data: %s", strings.Join(w, "\n"))
			}
			if after == before {
				return false, fmt.Sprintf("no I/O for %v; paths:\n%s", gap, r.paths())
			}
		}
		steady = true
		return true, ""
	})
	return gap
}

func (r *rig) paths() string {
	var b strings.Builder
	for _, p := range r.dev.Paths() {
		fmt.Fprintf(&b, "%s up %v %s: %v\n", p.Portal, p.Up, p.State, p.Err)
	}
	return b.String()
}

// settle stops the load, waits until the replicas are in sync, and compares them with the ledger.
func (r *rig) settle() {
	r.t.Helper()
	r.led.Halt()
	if w := r.led.Verify(); len(w) > 0 {
		r.t.Errorf("the client saw wrong data:\n%s", strings.Join(w, "\n"))
	}
	r.healthy(120 * time.Second)
	v := r.awaitAllInSync(120 * time.Second)
	if w := r.led.Copies(r.files(v)); len(w) > 0 {
		r.t.Errorf("the replicas have wrong data:\n%s", strings.Join(w, "\n"))
	}
	if r.disks != nil {
		r.scrub()
	}
}

func (r *rig) files(v api.Volume) map[string]string {
	out := map[string]string{}
	for _, n := range v.ISR {
		out[n] = filepath.Join(r.Node(n).Dir, "data", "volumes", v.UUID+".img")
	}
	return out
}

// percentile returns the p-th percentile of ds.
func percentile(ds []time.Duration, p int) time.Duration {
	s := slices.Clone(ds)
	slices.Sort(s)
	return s[min(len(s)-1, len(s)*p/100)]
}
