package detect

import (
	"testing"
	"time"
)

// Another kernel under a node's name proves that the admitted kernel has stopped only after the
// admitted kernel has been silent for as long as any of its leases can last.
func TestNewBootIDIsNoRebootWhileOldOneRenews(t *testing.T) {
	cfg := Default(2 * time.Second)
	m := Member{Node: "n1", Incarnation: 1, BootID: "old"}
	for _, c := range []struct {
		name         string
		heard, spoke time.Duration // time of its last grant and of its last request
		lease        time.Duration
		want         time.Duration
	}{
		{"its lease", 10 * time.Second, 0, 0, 10*time.Second + cfg.TTL + cfg.Margin},
		{"a request that waits for its answer", 10 * time.Second, 11 * time.Second, 0, 11*time.Second + cfg.TTL + cfg.Margin},
		{"the longer lease of a restart", 10 * time.Second, 0, 10 * time.Second, 20*time.Second + 500*time.Millisecond +
			cfg.Margin},
	} {
		tb := New(cfg)
		tb.Lead(0)
		m.Lease = c.lease
		for now := time.Duration(0); now < 30*time.Second; now += cfg.Tick {
			tb.Tick(at(now))
			if now == c.heard {
				tb.Heard("n1", 1, at(now))
			}
			if now < c.heard {
				continue
			}
			if gone := tb.Gone(m, at(min(now, c.spoke)), at(now)); gone != (now >= c.want) {
				t.Errorf("%s: after %v: gone %v", c.name, now, gone)
				break
			}
		}
	}
	// A newly elected leader does not know which leases its predecessor granted.
	tb := New(cfg)
	tb.Lead(at(time.Minute))
	for now := time.Minute; now < time.Minute+2*cfg.TTL; now += cfg.Tick {
		tb.Tick(at(now))
		if gone := tb.Gone(Member{Node: "n1"}, 0, at(now)); gone != (now >= time.Minute+cfg.TTL+cfg.Margin) {
			t.Fatalf("%v after its election a leader says gone: %v", now-time.Minute, gone)
		}
	}
}
