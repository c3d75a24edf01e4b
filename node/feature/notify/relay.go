package notify

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

const (
	// pathRelay is the route on which the leader has another node deliver a notification.
	pathRelay = pathPeer + "/relay"
	// maxRelays limits the peers that try after one failure of the leader, so that a receiver that is
	// down is reported soon even in a large cluster. The next failure continues with other peers.
	maxRelays = 2
)

// relayResult is a peer's response to a delivery on pathRelay.
type relayResult struct {
	Delivered bool   `json:"delivered"`
	Warning   string `json:"warning,omitempty"`
}

// relayOrder returns the peers that try after the leader has failed the given number of times in a row.
func relayOrder(peers map[string]peerState, failures int) (out []string) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(peers)), func(name string) bool { return !peers[name].Quorate })
	for i := range min(maxRelays, len(names)) {
		out = append(out, names[((failures-1)*maxRelays+i)%len(names)])
	}
	return out
}

// relay has other nodes deliver a notification that the leader could not deliver, one node at a time.
// It reports whether one has succeeded, and then sets the warning in d.
func (n *notifier) relay(ctx context.Context, d *delivery, nodes []string) bool {
	if len(nodes) == 0 || !n.isLeader(ctx) {
		return false
	}
	for _, name := range nodes {
		peer, err := n.Peer(name)
		if err != nil {
			continue
		}
		call, cancel := context.WithTimeout(ctx, sendTimeout+2*peerTimeout)
		result, err := api.Call(call, n.Client(peer), routeRelay, *d)
		cancel()
		if err != nil {
			// The peer may have sent the notification. The next round queries the peers before it sends.
			return false
		}
		if result.Delivered {
			d.Warning = result.Warning
			n.Log.Info("notification sent by another node", zap.String("peer", name), zap.String("id", d.ID))
			return true
		}
	}
	return false
}

var routeRelay = httpapi.NodeRoute[delivery, relayResult]("POST", pathRelay, api.ForMembers)

// handleRelay makes one attempt to deliver the oldest notification in a receiver's queue. The request
// only identifies the notification, so a node sends nothing that the cluster has not committed.
func (n *notifier) handleRelay(ctx context.Context, _ api.Principal, d delivery) (relayResult, error) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	if n.Current(ctx) != nil {
		return relayResult{}, nil
	}
	all := n.receivers()
	i := slices.IndexFunc(all, func(r receiver) bool { return r.ID == d.Receiver })
	rec, err := recordOf(d.Receiver).Get(n.Host)
	if i < 0 || err != nil || len(rec.Queue) == 0 || rec.Queue[0].ID != d.ID {
		return relayResult{}, nil
	}
	r, free := &all[i], false
	n.withSender(r.ID, func(s *sender) {
		free = !s.busy && n.Clock.Now() >= n.pausedUntil
		if free {
			s.busy, s.claimed = true, true
		}
	})
	if !free {
		return relayResult{}, api.Errorf(api.CodeConflict, "", "node %s is stopping, or is already sending to receiver %s", n.Self().Node, r.Name)
	}
	defer n.withSender(r.ID, func(s *sender) { s.busy, s.claimed = false, false })
	if slices.Contains(n.ownState().Delivered, d.ID) {
		return relayResult{Delivered: true}, nil
	}
	// The attempt outlives the request, because an interrupted delivery may have arrived.
	warning, _, err := n.attempt(n.Context, r, &rec.Queue[0])
	n.retryNow(r) // the leader schedules the attempts
	return relayResult{Delivered: err == nil, Warning: warning}, nil
}
