package control

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestServiceMetrics(t *testing.T) {
	t.Parallel()
	now := time.Unix(1e9, 0)
	on := func(node string, p service.Phase) *service.Owner {
		return &service.Owner{Node: node, Incarnation: 2, Phase: p}
	}
	failures := []service.Failure{{During: service.Started, At: now.Add(-time.Hour)}, {During: service.Started, At: now}}
	for name, c := range map[string]struct {
		s           service.Service
		incarnation uint64
		want        [3]float64 // enabled, running, recent failures
	}{
		"runs here":       {service.Service{Owner: on("n1", service.Started)}, 2, [3]float64{1, 1, 0}},
		"runs elsewhere":  {service.Service{Owner: on("n2", service.Started)}, 2, [3]float64{1, 0, 0}},
		"without a lease": {service.Service{Owner: on("n1", service.Started)}, 0, [3]float64{1, 0, 0}},
		"has failed":      {service.Service{Owner: on("n1", service.Failed), Failures: failures}, 2, [3]float64{1, 0, 1}},
		"is disabled":     {service.Service{Disabled: true}, 2, [3]float64{0, 0, 0}},
	} {
		families := gather(t, serviceMetrics{func() serviceView {
			return serviceView{services: map[string]*service.Service{"db": &c.s}, node: "n1",
				incarnation: c.incarnation, now: now}
		}})
		var got [3]float64
		for i, metric := range []string{"enabled", "running", "recent_failures"} {
			got[i] = families["blockhouse_service_"+metric].GetMetric()[0].GetGauge().GetValue()
		}
		if got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestServiceSpaceMetrics(t *testing.T) {
	t.Parallel()
	families := gather(t, serviceMetrics{func() serviceView {
		return serviceView{services: map[string]*service.Service{"db": {}}, space: ipc.ServiceSpace{
			Filesystems: map[string][]ipc.FilesystemSpace{"db": {{Directory: "/srv/db", Size: 100, Free: 7}}}}}
	}})
	for metric, want := range map[string]float64{"size": 100, "free": 7} {
		if got := families["blockhouse_service_filesystem_"+metric+"_bytes"].GetMetric()[0].GetGauge().GetValue(); got != want {
			t.Errorf("%s: got %v, want %v", metric, got, want)
		}
	}
}
