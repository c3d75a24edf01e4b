package control

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// replicaMetrics exports the storage worker's latest report on the volumes that have a replica on
// this node. docs/manual/monitoring.md describes the metrics.
type replicaMetrics struct {
	member func() *member
}

var (
	volumeLabels = []string{"volume"}
	peerLabels   = []string{"volume", "peer"}

	descVolServing  = metricDesc("blockhouse_volume_serving", "1 on the node that serves the volume.", volumeLabels...)
	descVolEpoch    = metricDesc("blockhouse_volume_epoch", "Epoch of the volume's record that the copy obeys.", volumeLabels...)
	descVolFailover = metricDesc("blockhouse_volume_failover_seconds", "How long the last takeover by this node took; 0: none since its worker started.", volumeLabels...)
	descVolRepaired = metricDesc("blockhouse_volume_repaired_blocks_total", "Damaged blocks of 4 KiB that were fetched from another copy.", volumeLabels...)
	descVolInSync   = metricDesc("blockhouse_volume_copy_in_sync", "On the primary: 1 when the copy of a peer is in sync.", peerLabels...)
	descVolBehind   = metricDesc("blockhouse_volume_copy_behind_bytes", "On the primary: what the copy of a peer may lack.", peerLabels...)
)

// Describe implements prometheus.Collector.
func (c *replicaMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descVolServing, descVolEpoch, descVolFailover, descVolRepaired, descVolInSync, descVolBehind} {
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
		send(descVolServing, prometheus.GaugeValue, one(serving))
		send(descVolEpoch, prometheus.GaugeValue, float64(s.Epoch))
		send(descVolFailover, prometheus.GaugeValue, s.LastFailover.Seconds())
		send(descVolRepaired, prometheus.CounterValue, float64(s.Repaired))
		if !serving {
			continue
		}
		for _, p := range s.Peers {
			send(descVolInSync, prometheus.GaugeValue, one(p.InSync), p.Node)
			send(descVolBehind, prometheus.GaugeValue, float64(p.Dirty), p.Node)
		}
	}
}

func one(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
