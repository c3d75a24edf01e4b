package failover

import (
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// openStreams keeps FAILOVER_STREAMS streams of /v1/watch open until the test ends, spread over the
// nodes. Each stream has the topics of an overview page, and reconnects as a browser does.
func (r *rig) openStreams() {
	text := os.Getenv("FAILOVER_STREAMS")
	if text == "" {
		return
	}
	count, err := strconv.Atoi(text)
	if err != nil || count < 1 {
		r.t.Fatalf("invalid FAILOVER_STREAMS %q: must be a positive integer", text)
	}
	topics := []string{api.PathSummary, api.PathNodes, api.PathTasks, api.PathSessions, api.PathVolumes + "?limit=50"}
	ctx := r.t.Context()
	var events atomic.Int64
	var wg sync.WaitGroup
	for i := range count {
		n := r.Nodes[i%len(r.Nodes)]
		wg.Go(func() {
			for id := ""; ctx.Err() == nil; time.Sleep(time.Second) {
				// The stream fails whenever its node is the victim.
				id, _ = n.API().Watch(ctx, topics, id, func(api.WatchEvent) error { events.Add(1); return nil })
			}
		})
	}
	r.t.Cleanup(func() {
		wg.Wait()
		if r.t.Logf("%d streams received %d events", count, events.Load()); events.Load() == 0 {
			r.t.Error("the streams received nothing")
		}
	})
}
