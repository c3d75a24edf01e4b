package lease

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// exchange changes a node's report 100 times in ten renewal intervals, and checks that the leader has each
// change before the next one. It returns the number of verifications and grants.
func exchange(t *testing.T, format uint32) (verified, granted int64) {
	const interval = time.Second
	var verifications, grants, version atomic.Int64
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer wg.Wait()
	defer cancel()
	clock, peer := newBubbleClock(), localnode.Peer{Name: "n9", Raft: "n9:1"}
	table := NewTable(detect.Config{TTL: 2 * interval}, clock)
	table.Lead()
	g := NewGranter(Granter{TTL: 2 * interval, Clock: clock,
		Verify: func(context.Context) error { verifications.Add(1); return nil },
		Leader: func() (localnode.Peer, bool) { return peer, true },
		Member: func(string) (members.Record, ipc.Stamp, bool) {
			return members.Record{Incarnation: 1, Status: members.Member}, ipc.Stamp{}, true
		},
		Heard:    func(r Renewal) bool { _, ok := table.RecordRenewal(r, 1, nil); return ok },
		Reported: func(r Renewal) { table.RecordReport(r) },
		Spoke:    func(Renewal) {}, Came: func(Renewal) {}, Lost: func(string) {},
		Ask: func(string) []string { return nil }, Logs: func() map[string]raftlog.Position { return nil }})
	leader, member := net.Pipe()
	r := &Renewer{Interval: interval, TTL: 2 * interval, Clock: clock, Log: zaptest.NewLogger(t),
		Report: make(chan struct{}, 1), Format: func() uint32 { return format },
		Leader: func() (localnode.Peer, bool) { return peer, true },
		Dial:   func(context.Context, localnode.Peer) (net.Conn, error) { return member, nil },
		Fill: func() Renewal {
			return Renewal{Node: "n1", Incarnation: 1, Volumes: []ipc.VolumeReport{{UUID: "v", Error: fmt.Sprint(version.Load())}}}
		},
		Granted: func(env.Boot, Grant) { grants.Add(1) }}
	wg.Go(func() { g.Run(ctx) })
	wg.Go(func() { _ = g.Serve(ctx, "n1", leader) })
	wg.Go(func() { _ = r.newSession(ctx, peer).run() })
	for range 100 {
		want := fmt.Sprint(version.Add(1))
		r.Report <- struct{}{}
		time.Sleep(interval/10 - time.Microsecond)
		if l := table.Leases()["n1"]; l.Left <= 0 || l.Report("v").Error != want {
			t.Fatalf("format %d: after change %s, the leader has %+v", format, want, l)
		}
	}
	return verifications.Load(), grants.Load()
}

func TestAChangedReportCostsNoVerificationAndNoGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if verified, granted := exchange(t, clusterformat.SeparateReports); verified != 10 || granted != 10 {
			t.Errorf("%d verifications and %d grants, expected one of each for 10 renewals", verified, granted)
		}
		if _, granted := exchange(t, clusterformat.Oldest); granted < 100 {
			t.Errorf("%d grants, but a leader of the previous release understands only renewals", granted)
		}
	})
}

func TestAReportNeitherCreatesNorExtendsALease(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(0)
	table := NewTable(detect.Config{TTL: time.Second}, clock)
	table.Lead()
	first := Renewal{Node: "n1", Incarnation: 1, BootID: "b", Seq: 3, Sent: 10}
	if _, ok := table.RecordReport(first); ok || len(table.Leases()) > 0 {
		t.Fatal("a report was recorded before the first grant")
	}
	table.RecordRenewal(first, 1, nil)
	clock.Step(time.Second / 2)
	left := table.Leases()["n1"].Left
	for name, r := range map[string]Renewal{
		"is older":                {Node: "n1", Incarnation: 1, BootID: "b", Sent: 9},
		"has another boot":        {Node: "n1", Incarnation: 1, BootID: "c", Sent: 11},
		"has another incarnation": {Node: "n1", Incarnation: 2, BootID: "b", Sent: 11},
	} {
		if _, ok := table.RecordReport(r); ok {
			t.Errorf("a report was recorded that %s", name)
		}
	}
	table.RecordReport(Renewal{Node: "n1", Incarnation: 1, BootID: "b", Seq: 4, Sent: 11, Applied: 7})
	if l := table.Leases()["n1"]; l.Applied != 7 || l.Left != left || l.Seq != first.Seq {
		t.Errorf("after a report, the leader has %+v; expected the same lease of %v and the same renewal count", l, left)
	}
}
