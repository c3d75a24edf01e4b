package fencing

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// emitFenceEvents emits an event for each fence that completes from now on, until ctx is done.
// Every node derives the events from the Raft log, because a leader that is deposed while
// committing the record does not know whether it was committed.
func (fe *Fences) emitFenceEvents(ctx context.Context) {
	var told uint64 // last history Seq that was processed
	for first := true; ; {
		_, _, next := fe.Cluster().Changed()
		if !fe.CaughtUp() {
			if fe.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
				return
			}
			continue
		}
		var news []fencing.Record
		fe.Cluster().Read(func(v machines.View) { news, _ = v.Fencing.History(told, 0) })
		for _, r := range news {
			if !first && r.Event == fencing.EventFenced && r.Evidence != nil {
				fe.Event("node.fenced", "node "+r.Node+" is fenced: "+status.Evidence(*r.Evidence),
					map[string]any{"node": r.Node, "epoch": r.Epoch})
			}
		}
		told, first = told+uint64(len(news)), false
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}

func (fe *Fences) getHistory(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.FenceEvent], error) {
	out := []api.FenceEvent{}
	p := fe.View(ctx)
	for _, h := range p.History {
		out = append(out, status.FenceEvent(h))
	}
	return api.List[api.FenceEvent]{APIVersion: api.Version, Kind: "FenceEventList", Stale: p.Stale, Index: p.Index,
		Items: out}, nil
}
