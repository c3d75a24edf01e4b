package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// measuredStep holds one step of the finest tier, by series.
type measuredStep struct {
	step  int64
	cells map[string]cell
}

// record measures and stores a step at each multiple of the interval, until ctx is done.
func (h *history) record(ctx context.Context) {
	if err := h.failovers.load(h.store.dir, h.Self().Cluster); err != nil {
		h.Log.Warn("cannot read the recorded failovers; the other nodes will supply them", zap.Error(err))
	}
	var s sampler
	w, failing := writer{store: h.store}, false
	for {
		// Without a lease, this node cannot know which nodes serve the volumes.
		if !h.CaughtUp() || h.LeaseLeft() <= 0 {
			s.previous = nil
			if h.Clock.Sleep(ctx, time.Second) != nil {
				return
			}
			continue
		}
		state := h.state()
		err := h.recordStep(ctx, &state, &s, &w)
		if err != nil && !failing && ctx.Err() == nil {
			h.Log.Warn("cannot write the performance history; the other storage nodes still record it", zap.Error(err))
		}
		failing = err != nil
		h.measureReplicas()

		wait := interval - time.Duration(h.Clock.Wall().UnixNano())%interval
		if wait < 2*countersMaxAge {
			wait += interval
		}
		if h.Clock.Sleep(ctx, wait) != nil {
			return
		}
	}
}

func (h *history) recordStep(ctx context.Context, state *clusterState, s *sampler, w *writer) error {
	now := h.Clock.Wall()
	fine := lastCompleteStep(now.Add(interval / 10)) // the timer and the wall clock may differ slightly
	counters := localnode.AskAll(h.recorders(state), func(p localnode.Peer) (nodeCounters, error) {
		if p.Name == h.Self().Node {
			return h.localCounters(ctx)
		}
		var q countersQuery
		if _, ok := s.previous[p.Name]; !ok { // either node may have missed failovers
			q.Failovers = "all"
		}
		return ask[nodeCounters](ctx, h, p, routeCounters.With(q), countersTimeout)
	})
	if ctx.Err() != nil {
		return nil
	}
	for _, c := range counters {
		h.failovers.add(now, c.Failovers...)
	}
	measured := s.measure(state, counters)
	latest := &measuredStep{step: fine, cells: make(map[string]cell, len(measured))}
	for name, m := range measured {
		latest.cells[name] = m.cell()
	}
	h.latest.Store(latest)

	// The last free space in data_dir is for the Raft log.
	free, size, err := file.Space(h.Config.DataDir)
	if err != nil {
		return err
	}
	if free < min(256<<20, size/8) {
		return fmt.Errorf("data_dir %s is almost full", h.Config.DataDir)
	}
	return errors.Join(w.write(fine, measured, state.allSeries()), h.failovers.save(h.store.dir, state.uuid))
}

// recorders returns the storage nodes that are members, the oldest member first. The result includes
// this node if it is one of them.
func (h *history) recorders(state *clusterState) (out []localnode.Peer) {
	peers := h.Peers()
	for _, r := range state.nodes {
		if r.Active() && r.Roles.Storage {
			out = append(out, addressOf(&r, peers))
		}
	}
	return out
}

// addressOf prefers the address at which a node is currently tried to the one in its record.
func addressOf(r *members.Record, peers []localnode.Peer) localnode.Peer {
	if i := slices.IndexFunc(peers, func(p localnode.Peer) bool { return p.Name == r.Name }); i >= 0 {
		return peers[i]
	}
	return localnode.PeerOf(r.Name, r.Addresses)
}

// ask sends a request to another node, and remembers whether that node has responded.
// It decodes the response as a T, because R is api.RawBody for the counters.
func ask[T, R any](ctx context.Context, h *history, p localnode.Peer, request api.Request[R], timeout time.Duration) (T, error) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var out T
	err := request.SendInto(limited, h.Client(p), &out)
	h.failedMu.Lock()
	defer h.failedMu.Unlock()
	switch {
	case err == nil || concernsRequest(err):
		delete(h.failedAt, p.Name)
	case ctx.Err() == nil:
		h.failedAt[p.Name] = h.Clock.Now()
	}
	return out, err
}

// concernsRequest reports whether every other node would return the same error.
func concernsRequest(err error) bool {
	code := api.AsError(err).Code
	return code == api.CodeNotFound || code == api.CodeUsage
}

// otherRecorders returns the other storage nodes, divided by whether a request to them has failed
// recently.
func (h *history) otherRecorders(state *clusterState) (responsive, failed []localnode.Peer) {
	all, self := h.recorders(state), h.Self().Node
	h.failedMu.Lock()
	defer h.failedMu.Unlock()
	for _, p := range all {
		switch at, ok := h.failedAt[p.Name]; {
		case p.Name == self:
		case ok && h.Clock.Now().Sub(at) < 3*interval:
			failed = append(failed, p)
		default:
			responsive = append(responsive, p)
		}
	}
	return responsive, failed
}
