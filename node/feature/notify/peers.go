package notify

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// pathPeer is the route between nodes. It is used only if there is a receiver.
const pathPeer = "/v1/cluster/notifications"

const peerTimeout = 2 * time.Second

// peerState describes what a node is sending and has sent.
type peerState struct {
	Quorate   bool     `json:"quorate"`
	Claimed   []string `json:"claimed,omitempty"`   // IDs of receivers
	Delivered []string `json:"delivered,omitempty"` // IDs of notifications
	Outages   []outage `json:"outages,omitempty"`
	// refused means that the peer does not accept this node as a member of its cluster.
	refused bool
}

// report informs the leader of notifications that a receiver has accepted.
type report struct {
	Delivery *delivery `json:"delivery,omitempty"`
	Outages  []outage  `json:"outages,omitempty"`
}

// delivery identifies a queued notification that was delivered.
type delivery struct {
	Receiver string `json:"receiver"` // ID
	ID       string `json:"id"`
	Warning  string `json:"warning,omitempty"`
}

func (n *notifier) ownState() peerState {
	s := peerState{Quorate: n.quorate()}
	n.mu.Lock()
	defer n.mu.Unlock()
	s.Delivered, s.Outages = slices.Clone(n.delivered), slices.Clone(n.local.Outages)
	for id, x := range n.senders {
		if x.claimed {
			s.Claimed = append(s.Claimed, id)
		}
	}
	return s
}

// queryPeers returns the states of the peers that respond, by node name.
func (n *notifier) queryPeers(ctx context.Context) map[string]peerState {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	return localnode.AskAll(n.Peers(), func(p localnode.Peer) (peerState, error) {
		// The error has the same code if this node does not trust the peer's certificate. Such a peer
		// has not responded, and must not keep this node from reporting an outage.
		traced, responded := localnode.TraceResponse(ctx)
		s, err := api.Call(traced, n.Client(p), routePeerState, api.None{})
		if err != nil && responded() && api.AsError(err).Code == api.CodeDenied {
			return peerState{refused: true}, nil
		}
		return s, err
	})
}

func (n *notifier) reportToLeader(ctx context.Context, q report) error {
	ctx, cancel := context.WithTimeout(ctx, 5*n.Config.Times().TTL)
	defer cancel()
	return n.ToLeader(ctx, routeReport.With(q), func() error { return n.commitReport(ctx, q) })
}

var routeReport = httpapi.NodeRoute[report, api.Done]("POST", pathPeer, api.ForMembers)

func (n *notifier) handleReport(ctx context.Context, _ api.Principal, q report) (api.Done, error) {
	return api.Done{APIVersion: api.Version}, n.commitReport(ctx, q)
}

// commitReport records a report on the leader. A repeated report changes nothing.
func (n *notifier) commitReport(ctx context.Context, q report) error {
	for _, r := range n.receivers() {
		_, err := recordOf(r.ID).Update(ctx, n.Host, func(rec *record) error {
			if d := q.Delivery; d != nil && d.Receiver == r.ID {
				rec.dequeue(d.ID, d.Warning, n.Clock.Wall())
			}
			for _, o := range q.Outages {
				if o.Receiver == r.ID {
					o.addTo(rec)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
