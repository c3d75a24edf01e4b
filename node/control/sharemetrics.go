package control

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/feature/shares"
)

var (
	descShareUsed    = metricDesc("blockhouse_share_used_bytes", "Size of the files of the share.", "share")
	descShareFree    = metricDesc("blockhouse_share_free_bytes", "Space that the share's quota and filesystem leave.", "share")
	descShareQuota   = metricDesc("blockhouse_share_quota_bytes", "Quota of the share, if it has one.", "share")
	descShareClients = metricDesc("blockhouse_share_clients", "Connected clients of the share.", "share", "protocol")
)

// servedShares returns the shares that this node is serving.
func (d *Daemon) servedShares() []api.Share {
	m := d.member()
	if m == nil || m.leaseLeft() <= 0 {
		return nil
	}
	var st *service.State
	m.cluster.Read(func(v machines.View) { st = v.Services.State() })
	return shares.Served(st, m.identity().Node)
}

// shareMetrics exports the usage of shares. docs/manual/metrics.md lists the metrics.
type shareMetrics struct {
	served func() []api.Share
}

// Describe implements prometheus.Collector.
func (shareMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descShareUsed, descShareFree, descShareQuota, descShareClients} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c shareMetrics) Collect(ch chan<- prometheus.Metric) {
	for _, s := range c.served() {
		ch <- prometheus.MustNewConstMetric(descShareUsed, prometheus.GaugeValue, float64(s.Usage.Used), s.Name)
		ch <- prometheus.MustNewConstMetric(descShareFree, prometheus.GaugeValue, float64(s.Usage.Free), s.Name)
		if s.Quota > 0 {
			ch <- prometheus.MustNewConstMetric(descShareQuota, prometheus.GaugeValue, float64(s.Quota), s.Name)
		}
		counts := map[string]float64{"nfs": 0, "smb": 0}
		for _, client := range s.Clients {
			counts[client.Protocol]++
		}
		for protocol, n := range counts {
			ch <- prometheus.MustNewConstMetric(descShareClients, prometheus.GaugeValue, n, s.Name, protocol)
		}
	}
}
