package control

import (
	"encoding/json"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

var (
	descServiceEnabled = metricDesc("blockhouse_service_enabled",
		"1 unless an operator has stopped the service or its recovery policy has disabled it.", "service")
	descServiceRunning = metricDesc("blockhouse_service_running",
		"1 on the node where the service runs and has passed its last check.", "service")
	descServiceFailures = metricDesc("blockhouse_service_recent_failures",
		"Failed checks of the service on any node within the last 10 minutes.", "service")
	descServiceSize = metricDesc("blockhouse_service_filesystem_size_bytes",
		"Size of a filesystem of a service that runs on this node.", "service", "directory")
	descServiceFree = metricDesc("blockhouse_service_filesystem_free_bytes",
		"Space in a filesystem of a service that users other than root can still fill.", "service", "directory")
)

// serviceView is the input of the service metrics.
type serviceView struct {
	services map[string]*service.Service
	// node and incarnation identify this node. The incarnation is 0 while the node has no lease,
	// because its services are then killed, whatever its copy of the cluster state says.
	node        string
	incarnation uint64
	now         time.Time
	space       ipc.ServiceSpace
}

// serviceView returns the services as this node knows them. It is empty outside of a cluster.
func (d *Daemon) serviceView() (out serviceView) {
	m := d.member()
	if m == nil {
		return out
	}
	m.cluster.Read(func(v machines.View) { out.services = v.Services.State().Services })
	self := m.identity()
	out.node, out.now = self.Node, d.clock.Wall()
	if m.leaseLeft() > 0 {
		out.incarnation = self.Incarnation
	}
	if r, _ := m.workers.Report(ipc.Services); r.Connected {
		_ = json.Unmarshal(r.Detail, &out.space) // a worker that has reported nothing has no filesystems
	}
	return out
}

// serviceMetrics exports the state of the HA services. docs/manual/metrics.md lists the metrics.
type serviceMetrics struct {
	view func() serviceView
}

// Describe implements prometheus.Collector.
func (serviceMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descServiceEnabled, descServiceRunning, descServiceFailures, descServiceSize,
		descServiceFree} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c serviceMetrics) Collect(ch chan<- prometheus.Metric) {
	v := c.view()
	for name, s := range v.services {
		send := func(d *prometheus.Desc, value float64) {
			ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, name)
		}
		o := s.Owner
		send(descServiceEnabled, boolValue(!s.Disabled))
		send(descServiceRunning,
			boolValue(o != nil && o.Phase == service.Started && o.Node == v.node && o.Incarnation == v.incarnation))
		send(descServiceFailures, float64(len(plan.RecentFailures(s, v.now))))
		seen := map[string]bool{} // a repeated series would fail the whole scrape
		for _, f := range v.space.Filesystems[name] {
			if !seen[f.Directory] {
				seen[f.Directory] = true
				ch <- prometheus.MustNewConstMetric(descServiceSize, prometheus.GaugeValue, float64(f.Size), name, f.Directory)
				ch <- prometheus.MustNewConstMetric(descServiceFree, prometheus.GaugeValue, float64(f.Free), name, f.Directory)
			}
		}
	}
}
