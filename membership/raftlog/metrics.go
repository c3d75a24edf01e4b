package raftlog

import (
	"errors"
	"fmt"
	"sync"
	"time"

	armon "github.com/armon/go-metrics"
	armonprom "github.com/armon/go-metrics/prometheus"
	hashi "github.com/hashicorp/go-metrics"
	hashiprom "github.com/hashicorp/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"
)

var metricsOnce struct {
	sync.Mutex
	done bool
}

// RegisterMetrics exports the metrics of raft and memberlist (hashicorp/go-metrics) and of
// raft-boltdb (armon/go-metrics) to reg. Both metrics libraries have one sink per process, so a
// second call returns an error. A metric that is no longer updated expires after a minute.
func RegisterMetrics(reg prometheus.Registerer) error {
	metricsOnce.Lock()
	defer metricsOnce.Unlock()
	if metricsOnce.done {
		return errors.New("register Raft metrics: already registered in this process")
	}
	hs, err := hashiprom.NewPrometheusSinkFrom(hashiprom.PrometheusOpts{Registerer: reg, Expiration: time.Minute,
		Name: "blockhouse_hashicorp_sink"})
	if err != nil {
		return fmt.Errorf("register Raft metrics: %w", err)
	}
	as, err := armonprom.NewPrometheusSinkFrom(armonprom.PrometheusOpts{Registerer: reg, Expiration: time.Minute,
		Name: "blockhouse_armon_sink"})
	if err != nil {
		return fmt.Errorf("register Raft metrics: %w", err)
	}
	// Runtime metrics come from client_golang's own collector.
	hc := hashi.DefaultConfig("")
	hc.EnableHostname, hc.EnableRuntimeMetrics = false, false
	if _, err := hashi.NewGlobal(hc, hs); err != nil {
		return fmt.Errorf("register Raft metrics: %w", err)
	}
	ac := armon.DefaultConfig("")
	ac.EnableHostname, ac.EnableRuntimeMetrics = false, false
	if _, err := armon.NewGlobal(ac, as); err != nil {
		return fmt.Errorf("register Raft metrics: %w", err)
	}
	metricsOnce.done = true
	return nil
}
