package storage

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// In each case, the record names n2, then names this node at 99 s, and this node serves at 100 s.
func TestFailoverCauseAndPause(t *testing.T) {
	t.Parallel()
	at := func(seconds int) env.Boot { return env.Boot(time.Duration(seconds) * time.Second) }
	for name, c := range map[string]struct {
		meter         failoverMeter
		lv, preferred string
		seen          core.LastPrimary
		evicted       env.Boot
		want          ipc.Failover
	}{
		"handover": {seen: core.LastPrimary{Node: "n2", Seen: at(98), HandedOver: true},
			want: ipc.Failover{From: "n2", Pause: 2 * time.Second}},
		"lost primary": {seen: core.LastPrimary{Node: "n2", Seen: at(96)}, evicted: at(98),
			want: ipc.Failover{From: "n2", Pause: 4 * time.Second, Failure: true}},
		"evicted primary that keeps running": {seen: core.LastPrimary{Node: "n2", Seen: at(97)}, evicted: at(5),
			want: ipc.Failover{From: "n2", Pause: 85 * time.Second, Failure: true}},
		"successor that never served": {seen: core.LastPrimary{Node: "n3", Seen: at(90)},
			want: ipc.Failover{From: "n3", Pause: 10 * time.Second, Failure: true}},
		"restart during the outage": {preferred: "n1",
			want: ipc.Failover{From: "n2", Pause: time.Second, Failure: true, AtLeast: true}},
		"handover before the last term": {meter: failoverMeter{servedAt: at(11)},
			seen: core.LastPrimary{Node: "n3", Seen: at(10), HandedOver: true},
			want: ipc.Failover{From: "n2", Pause: time.Second, Failure: true, AtLeast: true}},
		"handover on shared disks": {lv: "lv", preferred: "n1",
			want: ipc.Failover{From: "n2", Pause: time.Second, AtLeast: true}},
		"lost primary on shared disks": {lv: "lv", evicted: at(70),
			want: ipc.Failover{From: "n2", Pause: 30 * time.Second, Failure: true, AtLeast: true}},
	} {
		m := c.meter
		rec := &fsmstorage.Volume{State: fsmstorage.Ready, LV: c.lv, Config: core.Config{Primary: "n2", Preferred: c.preferred}}
		rec.Config.ISR = []string{"n1", "n2"}
		m.follow("n1", rec, at(20))
		rec.Config.Primary = "n1"
		m.follow("n1", rec, at(99))
		m.follow("n1", rec, at(100))
		m.evicted = c.evicted
		m.finish(c.seen, 10*time.Second, at(100), time.UnixMilli(7))
		c.want.UnixMilli = 7
		if m.last != c.want || m.former != "" {
			t.Errorf("%s: got %+v, want %+v", name, m, c.want)
		}
	}
}

// The old primary kept serving after it had dropped this replica, so its last beacon says nothing
// about the start of the outage.
func TestPauseBeforeAForcedPromotionIsUnknown(t *testing.T) {
	t.Parallel()
	dropped, forced := env.Boot(time.Second), env.Boot(72*time.Hour)
	var m failoverMeter
	rec := &fsmstorage.Volume{State: fsmstorage.Ready, Config: core.Config{Primary: "n2", ISR: []string{"n2"}}}
	m.follow("n1", rec, dropped)
	rec.Config = core.Config{Primary: "n1", ISR: []string{"n1"}}
	m.follow("n1", rec, forced)
	m.finish(core.LastPrimary{Node: "n2", Seen: dropped}, 10*time.Second, forced.Add(time.Second), time.UnixMilli(7))
	if want := (ipc.Failover{UnixMilli: 7, From: "n2", Pause: time.Second, Failure: true, AtLeast: true}); m.last != want {
		t.Errorf("got %+v, want %+v", m.last, want)
	}
}
