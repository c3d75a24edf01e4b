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
		what                   string
		after                  time.Duration
		lease, hosts, resigned bool
	}{
		{"an idle node loses its lease", 0, false, false, false},
		{"a host logs in", 0, true, true, false},
		{"the lease ends", time.Second, false, true, false},
		{"the sessions end", time.Second, false, false, true},
		{"the outage continues", time.Hour, false, false, true},
		{"the lease returns", 0, true, false, false},
		{"the idle node loses its lease again", 0, false, false, false},
	} {
		now = now.Add(step.after)
		if got := d.update(step.lease, step.hosts, now, 12*time.Second); got != step.resigned {
			t.Errorf("%s: resigned is %v", step.what, got)
		}
	}
}
