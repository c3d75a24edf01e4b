package control

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// replicaMetrics exports the storage worker's latest report on the volumes that have a replica on
// this node. docs/manual/metrics.md describes the metrics.
type replicaMetrics struct {
	member func() *member
}

var (
	volumeLabels = []string{"volume"}
	peerLabels   = []string{"volume", "peer"}

	descVolServing = metricDesc("blockhouse_volume_serving",
		"1 if this node serves the volume as its primary, otherwise 0.", volumeLabels...)
	descVolEpoch = metricDesc("blockhouse_volume_epoch",
		"Epoch of the volume configuration that the local replica has applied.", volumeLabels...)
	descVolFailover = metricDesc("blockhouse_volume_failover_seconds",
		"Duration of the last failover to this node. 0 if there was none since the storage worker started.", volumeLabels...)
	descVolRepaired = metricDesc("blockhouse_volume_repaired_blocks_total",
		"Damaged 4 KiB blocks that were repaired from another replica.", volumeLabels...)
	descVolInSync = metricDesc("blockhouse_volume_copy_in_sync",
		"1 if the peer's replica is in sync. Reported by the primary.", peerLabels...)
	descVolBehind = metricDesc("blockhouse_volume_copy_behind_bytes",
		"Bytes that the peer's replica may be missing. Reported by the primary.", peerLabels...)
)

// Describe implements prometheus.Collector.
func (c *replicaMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descVolServing, descVolEpoch, descVolFailover, descVolRepaired, descVolInSync,
		descVolBehind} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *replicaMetrics) Collect(ch chan<- prometheus.Metric) {
	m := c.member()
	if m == nil {
		return
	}
	d, ok := m.workers.Storage()
	if !ok {
		return
	}
	names := map[string]string{}
	m.cluster.Read(func(v machines.View) {
		for _, r := range d.Volumes {
			if x, ok := v.Storage.Volume(r.UUID); ok {
				names[r.UUID] = x.Name
			}
		}
	})
	for _, r := range d.Volumes {
		name, s := names[r.UUID], r.Replica
		if name == "" || s == nil {
			continue
		}
		send := func(d *prometheus.Desc, t prometheus.ValueType, v float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(d, t, v, append([]string{name}, labels...)...)
		}
		serving := s.Role == core.Serving
		send(descVolServing, prometheus.GaugeValue, boolValue(serving))
		send(descVolEpoch, prometheus.GaugeValue, float64(s.Epoch))
		send(descVolFailover, prometheus.GaugeValue, s.LastFailover.Seconds())
		send(descVolRepaired, prometheus.CounterValue, float64(s.Repaired))
		if !serving {
			continue
		}
		for _, p := range s.Peers {
			send(descVolInSync, prometheus.GaugeValue, boolValue(p.InSync), p.Node)
			send(descVolBehind, prometheus.GaugeValue, float64(p.Dirty), p.Node)
		}
	}
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
