package failover

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// These are the ports of a node ("listen" in the configuration).
var (
	portsRaft    = []int{7420, 7421, 7422} // API, Raft and leases, gossip
	portsReplica = []int{7424}             // replication
)

// fault is a row of the fault matrix in test/failover/README.md. Its do function injects the fault
// while a client reads and writes, and leaves nothing broken that undoFaults does not undo.
type fault struct {
	name string
	// always is set if the fault also runs in `make check`. The other faults belong to the soak tier.
	always bool
	// stays is set if the primary must not change, because the fault does not affect its right to
	// serve.
	stays bool
	do    func(r *rig, p *cluster.Node, i int)
}

var faults = []fault{
	{"F04_StoppedBriefly", true, true, func(r *rig, p *cluster.Node, _ int) {
		r.signal(p, syscall.SIGSTOP)
		time.Sleep(lease / 4)
		r.signal(p, syscall.SIGCONT)
	}},
	{"F05_PrimaryCutFromRaftOnly", false, false, func(r *rig, p *cluster.Node, _ int) {
		r.blockPorts(p, portsRaft)
		time.Sleep(lease)
	}},
	{"F06_PrimaryCutFromReplicasOnly", false, false, func(r *rig, p *cluster.Node, _ int) {
		r.blockPorts(p, portsReplica)
		time.Sleep(2 * lease)
		if r.secondFault {
			return // the first fault may have left no two replicas that can take over
		}
		if v := r.inSync(r.replicas-1, time.Minute); v.Primary == p.Name {
			r.t.Errorf("%s still serves the volume", p.Name)
		}
	}},
	{"F07_PrimaryAloneWithItsClient", false, false, func(r *rig, p *cluster.Node, _ int) {
		for _, n := range r.others(p) {
			r.net.Cut(r.port[p.Name], r.port[n.Name])
		}
		time.Sleep(2 * lease)
	}},
	{"F08_PrimaryNotHeardByOne", false, false, func(r *rig, p *cluster.Node, i int) {
		r.net.Drop(r.port[p.Name], r.port[r.others(p)[i%2].Name])
		time.Sleep(2 * lease)
	}},
	{"F09_Loss", false, false, func(r *rig, p *cluster.Node, _ int) {
		r.net.Drop(r.port[p.Name], nil, testnet.Traffic{Percent: 30})
		time.Sleep(2 * lease)
	}},
	{"F10_LeaderKilledWhileAReplicaLeaves", false, false, func(r *rig, p *cluster.Node, _ int) {
		lead := r.Leader()
		s := r.others(p, lead)[0]
		r.port[s.Name].Down()
		time.Sleep(1500 * time.Millisecond) // about when the primary requests to drop the replica
		lead.KillControl()
		time.Sleep(time.Second)
		lead.Start()
	}},
	{"F11_ReplicaThenPrimaryKilled", true, false, func(r *rig, p *cluster.Node, i int) {
		r.signal(r.others(p)[i%2], syscall.SIGKILL)
		time.Sleep(time.Duration(r.rnd.IntN(20)) * time.Millisecond)
		r.signal(p, syscall.SIGKILL)
	}},
	{"F12_PrimaryKilledManyTimes", false, false, func(r *rig, p *cluster.Node, _ int) {
		// A kill may fall between the local and the remote write, or between the replicas'
		// acknowledgments and the response to the client. The timing is random.
		for range 5 {
			r.signal(r.primary(), syscall.SIGKILL)
			time.Sleep(time.Duration(100+r.rnd.IntN(900)) * time.Millisecond)
		}
	}},
	{"F14_SuccessorKilledWhileItTakesOver", false, false, func(r *rig, _ *cluster.Node, _ int) {
		r.recovered() // TestTorture may have left no replica that could take over
		p := r.primary()
		r.port[p.Name].Down()
		var next *cluster.Node
		r.Wait("another primary", 30*time.Second, func() (bool, string) {
			v, err := r.volume()
			next = r.Node(v.Primary)
			return err == nil && next != nil && next != p, fmt.Sprint(v.Primary, err)
		})
		r.signal(next, syscall.SIGKILL)
	}},
	{"F17_KilledWhileItComesBack", false, false, func(r *rig, p *cluster.Node, i int) {
		s := r.others(p)[i%2]
		r.port[s.Name].Down()
		time.Sleep(2 * lease)
		r.port[s.Name].Up()
		time.Sleep(time.Duration(r.rnd.IntN(1500)) * time.Millisecond)
		r.signal([]*cluster.Node{s, p}[i%2], syscall.SIGKILL)
	}},
	{"F18_ReplicaStoppedCleanly", false, false, func(r *rig, p *cluster.Node, i int) {
		s := r.others(p)[i%2]
		s.Stop()
		time.Sleep(2 * lease)
		s.Start()
	}},
	{"F19_WallClockJumps", true, true, func(r *rig, p *cluster.Node, i int) {
		n := []*cluster.Node{p, r.others(p)[0]}[i%2]
		for _, jump := range []string{"1h", "-1h", "0s"} {
			if err := os.WriteFile(filepath.Join(n.Dir, "wall"), []byte(jump), 0o600); err != nil {
				r.t.Fatal(err)
			}
			time.Sleep(lease * 5 / 4)
		}
	}},
	{"F20_PrimaryStarved", false, false, func(r *rig, p *cluster.Node, _ int) {
		w := r.worker(p)
		for end := time.Now().Add(5 * time.Second); time.Now().Before(end); {
			_ = syscall.Kill(w.PID, syscall.SIGSTOP)
			time.Sleep(150 * time.Millisecond)
			_ = syscall.Kill(w.PID, syscall.SIGCONT)
			time.Sleep(20 * time.Millisecond)
		}
	}},
	{"F25_AllKilledAtOnce", false, false, func(r *rig, _ *cluster.Node, i int) {
		for _, n := range r.Nodes {
			if i%2 == 0 {
				n.PowerCut()
			} else {
				n.Kill()
			}
		}
		r.Start()
	}},
	{"F30_NodesReplacedOneByOne", false, false, func(r *rig, _ *cluster.Node, _ int) {
		// An operator replaces the next node only when the cluster is healthy, and TestTorture may
		// have partitioned it.
		r.undoFaults()
		for _, n := range r.Nodes {
			n.Stop()
			n.Start()
			r.healthy(120 * time.Second)
			r.awaitAllInSync(120 * time.Second)
		}
	}},
	{"F31_MachineRebooted", false, false, func(r *rig, p *cluster.Node, i int) {
		n := []*cluster.Node{p, r.others(p)[0]}[i%2]
		n.Shutdown()
		time.Sleep(time.Duration(r.rnd.IntN(3000)) * time.Millisecond)
		n.Start()
	}},
	{"F32_PowerLostWhileItBoots", false, false, func(r *rig, p *cluster.Node, i int) {
		n := []*cluster.Node{p, r.others(p)[0]}[i%2]
		for range 3 {
			n.PowerCut()
			n.Start()
			time.Sleep(time.Duration(r.rnd.IntN(1500)) * time.Millisecond)
		}
	}},
	{"F33_MachinesRebootedOneByOne", false, false, func(r *rig, _ *cluster.Node, i int) {
		r.undoFaults()
		for _, k := range r.rnd.Perm(len(r.Nodes)) {
			if i%2 == 0 {
				r.Nodes[k].Shutdown()
			} else {
				r.Nodes[k].PowerCut()
			}
			r.Nodes[k].Start()
			r.healthy(120 * time.Second)
			r.awaitAllInSync(120 * time.Second)
		}
	}},
	{"F34_AllLosePowerAndOneIsLate", false, false, func(r *rig, _ *cluster.Node, _ int) {
		for _, n := range r.Nodes {
			n.PowerCut()
		}
		for k, i := range r.rnd.Perm(len(r.Nodes)) {
			if k == len(r.Nodes)-1 {
				time.Sleep(2 * lease)
			}
			r.Nodes[i].Start()
		}
	}},
}

// others returns all nodes except the given ones.
func (r *rig) others(not ...*cluster.Node) (out []*cluster.Node) {
next:
	for _, n := range r.Nodes {
		for _, x := range not {
			if n == x {
				continue next
			}
		}
		out = append(out, n)
	}
	return out
}

// blockPorts drops all traffic of node n to or from the given ports, whether local or remote.
func (r *rig) blockPorts(n *cluster.Node, ports []int) {
	r.t.Helper()
	var blocked []testnet.Traffic
	for _, port := range ports {
		blocked = append(blocked, testnet.Traffic{SourcePort: port}, testnet.Traffic{DestinationPort: port})
	}
	r.net.Cut(r.port[n.Name], nil, blocked...)
}

// undoFaults undoes every fault that is still active.
func (r *rig) undoFaults() {
	for _, f := range r.undos {
		f()
	}
	r.undos = nil
	r.net.Heal()
}

// runFault injects f into a cluster under load and verifies that it caused no damage.
func (r *rig) runFault(f fault, i int) {
	r.t.Helper()
	depth, pause := 4, 2*time.Millisecond
	if i%2 == 1 {
		depth, pause = 16, 0 // maximum rate
	}
	r.led.Load(depth, 2, pause)
	time.Sleep(200 * time.Millisecond)
	p := r.primary()
	r.led.Mark()
	began := time.Now()
	f.do(r, p, i)
	r.undoFaults()
	gap := r.awaitSteadyIO(60 * time.Second)
	r.settle()
	v := r.awaitAllInSync(60 * time.Second)
	if f.stays && v.Primary != p.Name {
		r.t.Errorf("the volume moved from %s to %s", p.Name, v.Primary)
	}
	r.t.Logf("%s at %s, %d writers: the client stalled for %v; recovered after %v; %s serves, epoch %d", f.name,
		p.Name, depth, gap.Round(time.Millisecond), time.Since(began).Round(10*time.Millisecond), v.Primary, v.Epoch)
}

// TestMatrix injects each fault that test/failover/README.md lists.
func TestMatrix(t *testing.T) {
	selected := faults
	if !testproc.Selected(t, testproc.Soak) {
		selected = slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return !f.always })
	}
	r := newRig(t, 3, 3)
	for k, variant := range r.cases(len(selected), len(selected)*testproc.Count(t, 1)) {
		t.Run(selected[k].name, func(t *testing.T) {
			r.of(t)
			r.runFault(selected[k], variant)
		})
	}
}

// of lets a subtest use the rig.
func (r *rig) of(t *testing.T) {
	before := r.t
	r.t = t
	r.For(t)
	t.Cleanup(func() { r.t = before })
}

// TestStaleReplica (F15, F16) uses two replicas. One misses writes and returns alone after the other
// has died. The stale replica must not serve, and no data may be missing once the other is back.
func TestStaleReplica(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newRig(t, 3, 2)
	for range testproc.Count(t, 1) {
		v := r.awaitAllInSync(60 * time.Second)
		p := r.Node(v.Primary)
		var s *cluster.Node
		for _, n := range v.ISR {
			if n != v.Primary {
				s = r.Node(n)
			}
		}
		r.led.Load(4, 2, 2*time.Millisecond)
		s.Kill()
		r.led.Mark()
		r.awaitSteadyIO(60 * time.Second)
		time.Sleep(time.Second)
		p.Kill()
		s.Start()
		r.led.Mark()
		time.Sleep(4 * lease)
		if _, ops := r.led.Since(); ops > 0 {
			t.Errorf("the stale replica on %s completed %d commands", s.Name, ops)
		}
		p.Start()
		r.awaitSteadyIO(60 * time.Second)
		r.settle()
	}
}

// TestResizeWhileItFails (F29) grows a volume while its primary is killed.
func TestResizeWhileItFails(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newRig(t, 3, 3)
	size := int64(volumeSize)
	for range testproc.Count(t, 1) {
		r.led.Load(4, 2, 2*time.Millisecond)
		p := r.primary()
		size += 1 << 20
		var wg sync.WaitGroup
		wg.Go(func() {
			r.Wait("the volume grows", 90*time.Second, func() (bool, string) {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				_, err := api.Post[api.Volume](ctx, r.Leader().API(), api.PathVolumes+"/"+r.vol+"/resize",
					api.VolumeResize{Size: size})
				return err == nil, fmt.Sprint(err)
			})
		})
		time.Sleep(time.Duration(r.rnd.IntN(100)) * time.Millisecond)
		r.signal(p, syscall.SIGKILL)
		wg.Wait()
		r.awaitSteadyIO(60 * time.Second)
		r.settle()
		r.Wait("the client sees the size", 30*time.Second, func() (bool, string) {
			i := r.dev.Info()
			return i.Size == size, fmt.Sprint(i.Size)
		})
	}
}

// TestTorture injects pairs of faults from the matrix, which the seed selects. `make torture MINUTES=n`
// runs it for a given time.
func TestTorture(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newRigOnBadDisks(t)
	faults := slices.Concat(faults, diskFaults, diskFaults) // a quarter are disk faults
	pairs, began := 0, time.Now()
	least := testproc.Count(t, 10)
	if testproc.Duration(t) > 0 {
		least = 1
	}
	for range testproc.Rounds(t, least) {
		a, b := faults[r.rnd.IntN(len(faults))], faults[r.rnd.IntN(len(faults))]
		wait := time.Duration(r.rnd.IntN(2000)) * time.Millisecond
		both := fault{name: fmt.Sprintf("%s, %v later %s", a.name, wait, b.name), do: func(r *rig, p *cluster.Node, i int) {
			a.do(r, p, i)
			time.Sleep(wait)
			r.secondFault = true
			b.do(r, r.primary(), i+1)
			r.secondFault = false
		}}
		r.runFault(both, r.rnd.IntN(variants))
		pairs++
	}
	if !t.Failed() {
		t.Logf("PROOF %d pairs of faults in %v: nothing lost, nothing old", pairs, time.Since(began).Round(time.Second))
	}
}
