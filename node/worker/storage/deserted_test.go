package storage

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

func TestDesertion(t *testing.T) {
	t.Parallel()
	var d desertion
	now := env.Boot(time.Hour)
	for _, step := range []struct {
		what            string
		after           time.Duration
		gate            string
		hosts, resigned bool
	}{
		{"an idle node loses its lease", 0, "orphaned", false, false},
		{"a host logs in", 0, "serving", true, false},
		{"the quorum is lost", time.Second, "orphaned", true, false},
		{"the gate closes the sessions", time.Second, "shut", false, false},
		{"the host logs in again", time.Second, "serving", true, false},
		{"the cable is pulled", time.Second, "orphaned", true, false},
		{"the sessions time out", time.Second, "orphaned", false, true},
		{"the outage continues", time.Hour, "shut", false, true},
		{"the lease returns", 0, "serving", false, false},
		{"the idle node loses its lease again", 0, "orphaned", false, false},
	} {
		now = now.Add(step.after)
		if got := d.update(step.gate, step.hosts, now, 12*time.Second); got != step.resigned {
			t.Errorf("%s: resigned is %v", step.what, got)
		}
	}
}
