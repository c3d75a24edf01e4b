package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// provision creates 100 volumes with three replicas while the first node of the token is down. It
// calls quarter before the first volume and after every 25.
func provision(t testing.TB, quarter func(*cluster.Cluster)) {
	c := cluster.New(t, 3, longLeases).Up()
	s := startController(t, c, nil)
	c.Nodes[0].PowerCut()
	// A claim takes more log entries after the eviction, so all claims are measured in that state.
	c.Wait("the node is evicted", time.Minute, func() (bool, string) {
		s, err := c.Nodes[1].Status()
		return err == nil && len(s.Fences) > 0, fmt.Sprint(s.Nodes, err)
	})
	for i := range 101 { // the first creation connects to a live node
		v := newClaim(fmt.Sprint("pvc-", i), "ext4")
		v.parameters = nil
		testwait.Until(t, "the volume is created", patience, func() error { return s.create(v) })
		if i%25 == 0 {
			quarter(c)
		}
	}
	must(t, count(t, c, api.PathVolumes, 101))
	for _, v := range items[api.Volume](t, c, api.PathVolumes) {
		if v.State != "ready" || len(v.Replicas) != 3 || len(v.ISR) != 2 {
			t.Fatalf("got %+v", v)
		}
	}
}

// TestClaimsWhileNodeIsDown measures the cost of a claim in entries of the Raft log, which does not
// depend on the machine's load.
func TestClaimsWhileNodeIsDown(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	var indexes []uint64
	provision(t, func(c *cluster.Cluster) {
		l, err := api.Get[api.List[api.Disk]](t.Context(), c.Leader().API(), api.PathDisks)
		must(t, err)
		indexes = append(indexes, l.Index)
	})
	first, last := indexes[1]-indexes[0], indexes[4]-indexes[3]
	if last > first*3/2 {
		t.Fatalf("the first 25 claims took %d log entries, but the last 25 took %d", first, last)
	}
	t.Logf("PROOF the first 25 claims took %d log entries, and the last 25 took %d", first, last)
}

// BenchmarkClaimsWhileNodeIsDown reports the cost of a claim among the first and the last 25 of 100.
// The net CPU time excludes what the storage nodes use when they are idle with as many volumes.
func BenchmarkClaimsWhileNodeIsDown(b *testing.B) {
	type sample struct {
		wall, cpu time.Duration // of the preceding 25 claims
		idle      float64       // cores, after those claims
	}
	var samples []sample
	var began time.Time
	var used time.Duration
	provision(b, func(c *cluster.Cluster) {
		lap := func() (wall, cpu time.Duration) {
			wall, cpu = time.Since(began), c.Nodes[1].CPU()+c.Nodes[2].CPU()-used
			began, used = time.Now(), used+cpu
			return wall, cpu
		}
		wall, cpu := lap()
		time.Sleep(5 * time.Second)
		pause, idle := lap()
		samples = append(samples, sample{wall, cpu, idle.Seconds() / pause.Seconds()})
	})
	for name, i := range map[string]int{"first": 1, "last": 4} {
		wall, cpu := samples[i].wall.Seconds()*1000/25, samples[i].cpu.Seconds()*1000/25
		idle := (samples[i-1].idle + samples[i].idle) / 2
		b.ReportMetric(wall, name+"-ms/claim")
		b.ReportMetric(cpu, name+"-cpu-ms/claim")
		b.ReportMetric(cpu-idle*wall, name+"-net-cpu-ms/claim")
		b.ReportMetric(idle*1000, name+"-idle-cpu-ms/s")
	}
	b.ReportMetric(0, "ns/op")
}
