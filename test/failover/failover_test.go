package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// kind is a way in which a volume loses its primary.
type kind struct {
	name string
	// p50 and p99 are the goals for how long the client's I/O may stall.
	p50, p99 time.Duration
	// few is the number of faults below the soak tier. A kind with a short goal needs three, so that
	// one slow fault does not decide its median.
	few int
	do  func(r *rig, n *cluster.Node, i int) (undo func())
}

var kinds = []kind{
	{"handover", 100 * time.Millisecond, 300 * time.Millisecond, 3, func(r *rig, n *cluster.Node, _ int) func() {
		r.handover("")
		return nil
	}},
	{"worker killed", 500 * time.Millisecond, 1500 * time.Millisecond, 3, func(r *rig, n *cluster.Node, _ int) func() {
		r.signal(n, syscall.SIGKILL)
		return nil
	}},
	{"node lost", 3500 * time.Millisecond, 6 * time.Second, 2, func(r *rig, n *cluster.Node, i int) func() {
		if i%2 == 0 {
			r.port[n.Name].Down()
			return r.port[n.Name].Up
		}
		n.PowerCut()
		return n.Start
	}},
	{"reboot", 3500 * time.Millisecond, 6 * time.Second, 1, func(r *rig, n *cluster.Node, i int) func() {
		if i%2 == 0 {
			n.Shutdown()
			return n.Start
		}
		n.PowerCut()
		return func() { // the power fails again while the machine boots
			n.Start()
			time.Sleep(time.Duration(r.rnd.IntN(1500)) * time.Millisecond)
			n.PowerCut()
			n.Start()
		}
	}},
	{"zombie", 3500 * time.Millisecond, 6 * time.Second, 1, func(r *rig, n *cluster.Node, _ int) func() {
		p := r.worker(n)
		r.signal(n, syscall.SIGSTOP)
		return func() {
			time.Sleep(3 * lease)
			_ = syscall.Kill(p.PID, syscall.SIGCONT) // the control process may have killed it
		}
	}},
}

// lease is how long a primary may keep serving without contact with the other replicas.
const lease = 2 * time.Second

// handover moves the volume's primary to the given node. If to is empty, the cluster chooses the
// node.
func (r *rig) handover(to string) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), 30*time.Second)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, r.Leader().API(), api.PathVolumes+"/"+r.vol+"/handover",
		api.VolumeHandover{To: to}); err != nil {
		v, _ := r.volume()
		r.t.Fatalf("handover: %v\n%s", err, cluster.JSON(v))
	}
}

// TestFailover repeatedly takes down the primary of a volume, cycling through the kinds, while a
// client writes and reads. The goals apply to the median and the 99th percentile, which are
// meaningful only if there are enough faults.
func TestFailover(t *testing.T) {
	all := testproc.Selected(t, testproc.Soak) || testproc.Duration(t) > 0
	r := newRig(t, 3, 3)
	r.openStreams()
	gaps, judged := map[string][]time.Duration{}, map[string][]time.Duration{}
	for index, variant := range r.cases(len(kinds), testproc.Count(t, 3*len(kinds))) {
		k := kinds[index]
		if variant >= k.few && !all {
			continue
		}
		r.led.Load(4, 2, 2*time.Millisecond)
		time.Sleep(200 * time.Millisecond)
		// Until the first I/O completes, the ledger's gap includes the idle time since the last run.
		r.Wait("the load has begun", 60*time.Second, func() (bool, string) {
			_, ops := r.led.Since()
			return ops > 0, r.paths()
		})
		p := r.primary()
		stalled := watchStalls(t)
		r.led.Mark()
		began := time.Now()
		undo := k.do(r, p, variant)
		gap := r.awaitSteadyIO(60 * time.Second)
		gaps[k.name] = append(gaps[k.name], gap)
		judged[k.name] = append(judged[k.name], gap-stalled())
		if undo != nil {
			undo()
		}
		r.healthy(120 * time.Second)
		r.settle()
		v := r.awaitAllInSync(60 * time.Second)
		t.Logf("%s of %s: the client stalled for %v; recovered after %v; %s serves, epoch %d", k.name, p.Name,
			gap.Round(time.Millisecond), time.Since(began).Round(10*time.Millisecond), v.Primary, v.Epoch)
		if t.Failed() {
			t.FailNow()
		}
	}
	report(t, gaps, judged)
}

// watchStalls measures the longest time for which this process, and so the client, is not
// scheduled. The returned function ends the measurement.
func watchStalls(t *testing.T) (longest func() time.Duration) {
	const interval = 20 * time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan time.Duration, 1)
	last := time.Now()
	go func() {
		var worst time.Duration
		for ctx.Err() == nil {
			time.Sleep(interval)
			now := time.Now()
			worst, last = max(worst, now.Sub(last)-interval), now
		}
		result <- worst
	}()
	return func() time.Duration { cancel(); return <-result }
}

// TestSingleReplica checks a volume with a single replica, which cannot fail over. The client waits
// for the same node to return and then finds all of its data.
func TestSingleReplica(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newRig(t, 3, 1)
	for i := range testproc.Count(t, 2) {
		for _, k := range kinds[1:] {
			r.led.Load(4, 2, 2*time.Millisecond)
			time.Sleep(200 * time.Millisecond)
			p := r.primary()
			r.led.Mark()
			began := time.Now()
			if undo := k.do(r, p, i); undo != nil {
				time.Sleep(time.Second)
				undo()
			}
			gap := r.awaitSteadyIO(60 * time.Second)
			r.settle()
			t.Logf("%s of %s: the client stalled for %v; recovered after %v", k.name, p.Name,
				gap.Round(time.Millisecond), time.Since(began).Round(10*time.Millisecond))
			if t.Failed() {
				t.FailNow()
			}
		}
	}
}

// report prints the gaps. It applies the limits to judged, which has the same gaps without the
// stalls of the client itself.
func report(t *testing.T, gaps, judged map[string][]time.Duration) {
	type line struct {
		Kind     string `json:"kind"`
		Faults   int    `json:"faults"`
		P50, P99 int64  // ms
	}
	var out []line
	for _, k := range kinds {
		ds := gaps[k.name]
		if len(ds) == 0 {
			continue
		}
		p50, p99 := percentile(ds, 50), percentile(ds, 99)
		out = append(out, line{k.name, len(ds), p50.Milliseconds(), p99.Milliseconds()})
		t.Logf("PROOF %-14s %4d faults: gap p50 %6v (goal %v), p99 %6v (goal %v)", k.name, len(ds),
			p50.Round(time.Millisecond), k.p50, p99.Round(time.Millisecond), k.p99)
		// A shared test machine is slow, but five times the goal indicates a defect on any machine.
		if percentile(judged[k.name], 50) > 5*k.p50 || percentile(judged[k.name], 99) > 5*k.p99 {
			t.Errorf("%s: the client stalled for too long", k.name)
		}
	}
	if name := os.Getenv("FAILOVER_JSON"); name != "" {
		b, err := json.MarshalIndent(out, "", "  ")
		if err == nil {
			err = os.WriteFile(name, append(b, '\n'), 0o644)
		}
		if err != nil {
			t.Error(fmt.Errorf("write the figures: %w", err))
		}
	}
}
