package lease

import (
	"context"
	"fmt"
	"net"
	"reflect"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// TestRenewalsLeaveOutWhatTheLeaderKnows checks that renewals contain only changes, even if the leader
// is too slow to grant any of them.
func TestRenewalsLeaveOutWhatTheLeaderKnows(t *testing.T) {
	vols := []ipc.VolumeReport{{UUID: "a", State: "serving"}, {UUID: "b", State: "standby"}}
	sessions := []api.Session{{TSIH: 1, Target: "t"}}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	leader, member := net.Pipe()
	r := &Renewer{Interval: time.Millisecond, TTL: time.Hour, Clock: env.Real{}, Log: zaptest.NewLogger(t),
		Leader:  func() (localnode.Peer, bool) { return localnode.Peer{Name: "n9", Raft: "n9:1"}, true },
		Dial:    func(context.Context, localnode.Peer) (net.Conn, error) { return member, nil },
		Fill:    func() Renewal { return Renewal{Node: "n1", Volumes: vols, Sessions: sessions} },
		Granted: func(env.Boot, Grant) {},
	}
	wg.Go(func() { _ = r.newSession(ctx, localnode.Peer{Name: "n9"}).run() })

	c, heard, left := ipc.NewConn(leader), ipc.NewLists(), 0
	defer c.Close()
	for range 20 {
		_, body, err := c.Recv()
		if err != nil {
			t.Fatal(err)
		}
		var got Renewal
		if err := body(&got); err != nil {
			t.Fatal(err)
		}
		if got.Volumes == nil && len(got.VolumeChanges.Other) == 0 {
			left++
		}
		if err := got.fromDelta(heard); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got.Volumes, vols) || !reflect.DeepEqual(got.Sessions, sessions) {
			t.Fatalf("the leader has %+v, %+v", got.Volumes, got.Sessions)
		}
	}
	if left != 19 {
		t.Errorf("%d of 20 renewals leave out what is known", left)
	}
}

// TestARenewalThatMissedOneEndsTheStream checks that a gap in the changes closes the stream. The
// member then opens a new stream and sends the full lists.
func TestARenewalThatMissedOneEndsTheStream(t *testing.T) {
	s := newTestLeader(t, 1)
	a, b := net.Pipe()
	done := make(chan error, 1)
	go func() { done <- s.g.Serve(t.Context(), "n1", b) }()
	c, told := ipc.NewConn(a), ipc.NewLists()
	defer c.Close()
	go func() {
		for {
			if _, _, err := c.Recv(); err != nil {
				return
			}
		}
	}()
	for i := range 3 {
		r := Renewal{Seq: uint64(i), Node: "n1", Incarnation: 1, BootID: "b1", Volumes: []ipc.VolumeReport{{UUID: fmt.Sprint(i)}}}
		if r.toDelta(told); i == 1 {
			continue // lost
		}
		if err := c.Send(tRenew, r); err != nil {
			t.Fatal(err)
		}
	}
	select {
	case err := <-done:
		if err == nil {
			t.Error("the stream ended without a reason")
		}
	case <-time.After(time.Minute):
		t.Error("the stream goes on")
	}
}
