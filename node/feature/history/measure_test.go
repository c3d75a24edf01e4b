package history

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// twoNodes returns a cluster in which n1 is the primary of the volume a, and n2 that of b.
func twoNodes() *clusterState {
	s := &clusterState{uuid: "c", storage: &storage.State{Volumes: map[string]*storage.Volume{}}}
	for _, pair := range [][2]string{{"n1", "a"}, {"n2", "b"}} {
		r := members.Record{Name: pair[0], Status: members.Member}
		r.Roles.Storage = true
		v := &storage.Volume{Name: pair[1]}
		v.Config.UUID, v.Config.Primary, v.Config.Size = pair[1], pair[0], 1000
		s.nodes, s.storage.Volumes[pair[1]] = append(s.nodes, r), v
	}
	return s
}

// serving returns the counters of a node that has served n writes to a volume, which each took d.
func serving(second int, volume string, n int, d time.Duration) nodeCounters {
	return nodeCounters{Worker: "w", At: env.Boot(0).Add(time.Duration(second) * time.Second),
		Disk: &api.DiskUsage{Used: 10, Size: 100},
		Volumes: map[string]volumeCounters{volume: {Serving: true, Used: new(int64(5)),
			Write: ioCounters{uint64(n) * 4096, commands(n, d)}}}}
}

func TestMeasure(t *testing.T) {
	const ms, gap = time.Millisecond, -1
	type readings = map[string]nodeCounters
	restarted := serving(20, "a", 30, ms)
	restarted.Worker = "new"
	tookOver := serving(20, "a", 100, ms)
	tookOver.Volumes["b"] = serving(20, "b", 70, ms).Volumes["b"]
	standby := serving(20, "b", 100, ms)
	standby.Volumes["b"] = volumeCounters{Write: standby.Volumes["b"].Write}
	idle := serving(20, "b", 100, ms)

	for name, c := range map[string]struct {
		now             readings
		change          func(*clusterState)
		a, b, n2, total float32 // write IOPS
	}{
		"busy and idle":       {now: readings{"n1": serving(20, "a", 600, ms), "n2": idle}, a: 50, total: 50},
		"late reading":        {now: readings{"n1": serving(30, "a", 600, ms), "n2": idle}, a: 25, total: 25},
		"reading too late":    {now: readings{"n1": serving(99, "a", 600, ms), "n2": idle}, a: gap, total: gap},
		"restarted worker":    {now: readings{"n1": restarted, "n2": idle}, a: 3, total: 3},
		"deleted LUN":         {now: readings{"n1": serving(20, "a", 40, ms), "n2": idle}, a: gap},
		"volume not served":   {now: readings{"n1": serving(20, "a", 100, ms), "n2": standby}, b: gap},
		"primary not reached": {now: readings{"n1": serving(20, "a", 600, ms)}, a: 50, b: gap, n2: gap, total: gap},
		"failover": {now: readings{"n1": tookOver}, b: 7, n2: gap, total: 7,
			change: func(s *clusterState) { s.storage.Volumes["b"].Config.Primary = "n1" }},
		"handover within the step": {now: readings{"n1": tookOver, "n2": serving(20, "b", 130, ms)}, b: 10, n2: 3, total: 10},
	} {
		state, s := twoNodes(), sampler{}
		first := s.measure(state, readings{"n1": serving(10, "a", 100, ms), "n2": serving(10, "b", 100, ms)})
		for series, m := range first {
			if m.samples != 0 {
				t.Fatalf("a single reading gives %s a rate", series)
			}
		}
		if c.change != nil {
			c.change(state)
		}
		got := s.measure(state, c.now)
		for series, want := range map[string]float32{"c/volume/a": c.a, "c/volume/b": c.b, "c/node/n2": c.n2, "c": c.total} {
			m := got[series]
			if cell := m.cell(); (cell.Samples == 0) != (want == gap) || want != gap && cell.Write.IOPS != want {
				t.Errorf("%s: %s is %+v, want %v IOPS", name, series, cell, want)
			}
		}
		if space := got["c"].space; space.Used != 20 || space.Size != 200 {
			t.Errorf("%s: the capacity of the cluster is %+v", name, space)
		}
	}
}

func TestClusterPercentilesCoverAllNodes(t *testing.T) {
	state, s := twoNodes(), sampler{}
	if m := s.measure(state, map[string]nodeCounters{"n1": serving(0, "a", 0, 0)})["c"]; m.space.Size != unknown {
		t.Errorf("the capacity is %+v although n2 has never reported its disk", m.space)
	}
	s.measure(state, map[string]nodeCounters{"n1": serving(10, "a", 0, 0), "n2": serving(10, "b", 0, 0)})
	got := s.measure(state, map[string]nodeCounters{"n1": serving(20, "a", 900, time.Millisecond),
		"n2": serving(20, "b", 100, time.Second)})
	m := got["c"]
	if c := m.cell(); !near(c.Write.P50, time.Millisecond) || !near(c.Write.P99, time.Second) || c.Write.Bytes != 409600 {
		t.Errorf("the cluster is %+v", c)
	}
	if space := got["c/volume/a"].space; space.Used != 5 || space.Size != 1000 {
		t.Errorf("the capacity of the volume is %+v", space)
	}
}

// BenchmarkStep measures what a storage node does every 10 seconds for 500 busy volumes: it encodes,
// decodes and measures the counters, and writes the step.
func BenchmarkStep(b *testing.B) {
	state, s, w := twoNodes(), sampler{}, &writer{store: store{b.TempDir()}}
	counters := serving(0, "a", 0, 0)
	for i := range 500 {
		v := &storage.Volume{Name: fmt.Sprint("v", i)}
		v.Config.UUID, v.Config.Primary = v.Name, "n1"
		state.storage.Volumes[v.Name] = v
	}
	var size int
	for step := 1; b.Loop(); step++ {
		io := ioCounters{uint64(step) << 20, commands(step, 20*time.Millisecond)}
		for id := range state.storage.Volumes {
			counters.Volumes[id] = volumeCounters{Serving: true, Read: io, Write: io}
		}
		counters.At = counters.At.Add(interval)
		var received nodeCounters
		text, err := json.Marshal(counters)
		size = len(text)
		if err != nil || json.Unmarshal(text, &received) != nil {
			b.Fatalf("encode and decode the counters: %v", err)
		}
		mustWrite(b, w, firstStep+int64(step), s.measure(state, map[string]nodeCounters{"n1": received}))
	}
	b.ReportMetric(float64(size), "B/counters")
}
