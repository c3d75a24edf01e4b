package services

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// A report is valid however long its reason is. Otherwise the cluster would never learn that a
// service is stuck.
func TestALongReason(t *testing.T) {
	t.Parallel()
	for _, why := range []string{"x" + strings.Repeat("ä", 300), strings.Repeat("\xff", 600),
		strings.Repeat("4242 ", 200), "short"} {
		b, err := json.Marshal(service.Report{Name: "db", Node: "n1", Seq: 1, Incarnation: 1, Now: time.Now(),
			Phase: service.Stuck, Failure: &service.Failure{Why: service.Short(why)}})
		if err != nil {
			t.Fatal(err)
		}
		var r service.Report
		if err := json.Unmarshal(b, &r); err != nil {
			t.Fatal(err)
		}
		if err := r.Validate(); err != nil || len(why) < 10 && r.Failure.Why != why {
			t.Errorf("%.20q: %v", why, err)
		}
	}
}

// The node reports a stuck service even if many surviving processes make the reason very long.
func TestAStuckServiceWithALongReason(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.stop()
	boot, err := env.BootID()
	if err != nil {
		t.Fatal(err)
	}
	l := reconcile.Local{Seq: 1, Incarnation: 1, Spec: r.s.Spec}
	if err := statefile.Write(statefile.Dir(r.dir), boot, map[string]*reconcile.Local{
		"db": l.Left(&service.Failure{During: service.Stuck, Why: strings.Repeat("4242 ", 200)})}); err != nil {
		t.Fatal(err)
	}
	r.page(func(l *leasefile.Lease) { l.Set(1, env.Real{}.Now().Add(patience)) })
	r.work()
	r.own(1, "")
	r.says("1 stuck")
}
