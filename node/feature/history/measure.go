package history

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
)

// traffic describes the reads or the writes of an object. Unlike a flow, it has the histogram, so
// the percentiles of a sum over nodes or over time are exact.
type traffic struct {
	iops, bytes float64 // per second, summed over the samples
	latency     latency.Histogram
}

func (t *traffic) add(o traffic) {
	t.iops += o.iops
	t.bytes += o.bytes
	t.latency.Add(o.latency)
}

// measurement describes an object during one or more intervals.
type measurement struct {
	samples     uint32 // 0 if the I/O is unknown
	read, write traffic
	space       space
}

var unmeasured = measurement{space: unknownSpace}

// include adds I/O that happened during the same interval as m.
func (m *measurement) include(read, write traffic) {
	m.samples = 1
	m.read.add(read)
	m.write.add(write)
}

// extend adds a later measurement of the same object.
func (m *measurement) extend(later measurement) {
	m.samples += later.samples
	m.read.add(later.read)
	m.write.add(later.write)
	m.space = later.space.or(m.space)
}

func (m *measurement) cell() cell {
	c := cell{Samples: m.samples, Space: m.space}
	if m.samples == 0 {
		return c
	}
	flowOf := func(t traffic) flow {
		return flow{IOPS: float32(t.iops / float64(m.samples)), Bytes: float32(t.bytes / float64(m.samples)),
			P50: float32(t.latency.Quantile(0.5)), P99: float32(t.latency.Quantile(0.99))}
	}
	c.Read, c.Write = flowOf(m.read), flowOf(m.write)
	return c
}

// since returns the traffic between the counters old and c. It reports false if a counter has
// decreased, which happens when one of the volume's LUNs is deleted.
func (c ioCounters) since(old ioCounters, elapsed time.Duration) (traffic, bool) {
	if c.Bytes < old.Bytes || c.Latency.SumNS < old.Latency.SumNS || len(c.Latency.Counts) < len(old.Latency.Counts) {
		return traffic{}, false
	}
	for i, n := range old.Latency.Counts {
		if c.Latency.Counts[i] < n {
			return traffic{}, false
		}
	}
	h := c.Latency.Sub(old.Latency)
	return traffic{float64(h.Count()) / elapsed.Seconds(), float64(c.Bytes-old.Bytes) / elapsed.Seconds(), h}, true
}

// Two readings of a node's counters describe one step only if the time between them is within
// these limits.
var (
	minElapsed = interval / 10
	maxElapsed = 2 * interval
)

// sampler turns successive readings of the nodes' counters into measurements.
type sampler struct {
	previous map[string]nodeCounters // by node name
	// disks holds the last known capacity of each node, so that the cluster's capacity does not
	// drop while a node is down.
	disks map[string]space
}

// measure returns the measurements, by series, between the previous readings and now, which holds
// the counters of the nodes that have responded.
func (s *sampler) measure(state *clusterState, now map[string]nodeCounters) map[string]measurement {
	out := make(map[string]measurement, len(state.storage.Volumes)+len(state.nodes)+1)
	primaries := map[string]bool{}
	for id, v := range state.storage.Volumes {
		m := unmeasured
		m.space.Size = v.Config.Size
		if used := now[v.Config.Primary].Volumes[id].Used; used != nil {
			m.space.Used = *used
		}
		out[state.volumeSeries(id)], primaries[v.Config.Primary] = m, true
	}

	loads, disks := capacity.Provisioned(state.storage), map[string]space{}
	total, complete := measurement{}, true
	for i := range state.nodes {
		r := &state.nodes[i]
		if !r.Roles.Storage {
			continue
		}
		node, known := unmeasured, s.disks[r.Name].Size > 0
		if counters, ok := now[r.Name]; ok {
			node = s.measureNode(state, r.Name, counters, out)
		}
		node.space.Provisioned = loads[r.Name].Bytes
		out[state.nodeSeries(r.Name)] = node

		switch {
		case node.space.Size != unknown:
			disks[r.Name] = node.space
		case known:
			disks[r.Name] = s.disks[r.Name]
		default:
			total.space.Used, total.space.Size = unknown, unknown
		}
		if total.space.Size != unknown {
			total.space.Used += disks[r.Name].Used
			total.space.Size += disks[r.Name].Size
		}
		total.space.Provisioned += node.space.Provisioned

		if node.samples > 0 {
			total.include(node.read, node.write)
		} else if r.Active() && primaries[r.Name] {
			complete = false // the node may have served I/O that is missing from the sum
		}
	}
	if !complete {
		total = measurement{space: total.space}
	}
	out[state.clusterSeries()] = total
	s.previous, s.disks = now, disks
	return out
}

// measureNode returns the measurement of one node, and adds its I/O to the volumes in out.
func (s *sampler) measureNode(state *clusterState, name string, now nodeCounters, out map[string]measurement) measurement {
	node := unmeasured
	if now.Disk != nil {
		node.space.Used, node.space.Size = now.Disk.Used, now.Disk.Size
	}
	before, ok := s.previous[name]
	elapsed := now.At.Sub(before.At)
	if !ok || elapsed < minElapsed || elapsed > maxElapsed {
		return node
	}
	if before.Worker != now.Worker {
		before.Volumes = nil // the counters of a new worker start at 0
	}
	node.samples = 1
	for id, v := range now.Volumes {
		read, readOK := v.Read.since(before.Volumes[id].Read, elapsed)
		write, writeOK := v.Write.since(before.Volumes[id].Write, elapsed)
		if !readOK || !writeOK || !v.Serving && read.iops+write.iops == 0 {
			continue
		}
		node.include(read, write)
		if m, exists := out[state.volumeSeries(id)]; exists {
			m.include(read, write)
			out[state.volumeSeries(id)] = m
		}
	}
	return node
}
