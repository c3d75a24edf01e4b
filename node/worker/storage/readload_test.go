package storage

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

func TestReadLoadFromDiskStatistics(t *testing.T) {
	const first = "  1000  7  8000  5000  3  0  24  9\n"
	for _, c := range []struct {
		before, after string
		want          core.ReadLoad
	}{
		{first, "1050 7 8400 25000 3 0 24 9", core.ReadLoad{Latency: 400 * time.Millisecond, PerSecond: 100}},
		{first, "1050 7 8400 12 3 0 24 9", core.ReadLoad{}},
		{first, first, core.ReadLoad{}},
		{first, "", core.ReadLoad{}},
		{"", first, core.ReadLoad{}},
	} {
		at := env.Boot(time.Hour)
		if got := parseReadCounters(c.after, at.Add(time.Second/2)).loadSince(parseReadCounters(c.before, at)); got != c.want {
			t.Errorf("from %q to %q: got %+v, want %+v", c.before, c.after, got, c.want)
		}
	}
}
