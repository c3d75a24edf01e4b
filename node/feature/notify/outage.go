package notify

import (
	"context"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/feature/problems"
)

// turn is the time that a node leaves to each reachable node with a lower name before it sends a
// notification without quorum itself.
const turn = 5 * time.Second

// outage is a notification that a receiver has accepted while the cluster had no quorum.
type outage struct {
	Receiver string `json:"receiver"` // ID
	// Number is the count in record.Outages at the time. A higher count means that the outage has
	// been recorded.
	Number  uint64              `json:"number"`
	Problem api.NotifiedProblem `json:"problem"`
}

func refOf(p *api.Problem) problems.Ref {
	return problems.Ref{Code: p.Code, Kind: p.Kind, Name: p.Name}
}

func (o *outage) recordedIn(rec *record) bool { return rec.Outages[o.Problem.Code] > o.Number }

// addTo records the problem as open, so that the leader resolves it like any other.
func (o *outage) addTo(rec *record) {
	if o.recordedIn(rec) {
		return
	}
	if rec.Outages == nil {
		rec.Outages = map[api.ProblemCode]uint64{}
	}
	rec.Outages[o.Problem.Code] = o.Number + 1
	rec.open(refOf(&o.Problem.Problem), o.Problem.Problem, o.Problem.Since)
}

// findIn returns the entry of list that reports the same outage as o, or a later one.
func (o *outage) findIn(list []outage) (outage, bool) {
	for _, x := range list {
		if x.Receiver == o.Receiver && x.Problem.Code == o.Problem.Code && x.Number >= o.Number {
			return x, true
		}
	}
	return outage{}, false
}

// quorate reports whether this node knows a leader and has not stopped because of a split brain.
func (n *notifier) quorate() bool {
	p, _ := n.Leader()
	return p.Name != "" && n.Standing.Get().Other == nil
}

// watchQuorum runs on every node. It reports a loss of quorum to the receivers, and passes such
// reports to the leader when there is one again.
func (n *notifier) watchQuorum(ctx context.Context) {
	n.loadLocal()
	lastQuorate := n.Clock.Now()
	for n.Clock.Sleep(ctx, interval) == nil {
		if n.quorate() {
			lastQuorate = n.Clock.Now()
			if n.CaughtUp() {
				n.saveReceivers()
				n.handOverOutages(ctx)
			}
			continue
		}
		began := lastQuorate
		for _, r := range n.receiversForOutage() {
			if n.Clock.Now().Sub(began) >= r.Receiver.Delay+interval {
				n.start(r.Receiver, func(ctx context.Context, to *receiver) { n.reportOutage(ctx, to, &r.Record, began) })
			}
		}
	}
}

// reportOutage notifies a receiver that this node has had no quorum since the time began, unless
// another node is responsible for that or the receiver already knows.
func (n *notifier) reportOutage(ctx context.Context, r *receiver, rec *record, began env.Boot) {
	s := n.snapshot(ctx).Status
	i := slices.IndexFunc(s.Problems, func(p api.Problem) bool { return p.Severity == api.HealthNoQuorum })
	if i < 0 {
		return
	}
	p, lasted := s.Problems[i], n.Clock.Now().Sub(began)
	o := outage{Receiver: r.ID, Number: rec.Outages[p.Code],
		Problem: api.NotifiedProblem{Problem: p, Since: n.Clock.Wall().Add(-lasted)}}
	if _, sent := o.findIn(n.ownState().Outages); sent || hasKey(rec.Open, refOf(&p).Key()) {
		return
	}
	// The first query does not claim the receiver, so a waiting node never blocks the sender.
	if !n.mustSend(&o, n.queryPeers(ctx), lasted-r.Delay) {
		return
	}
	if peers, ok := n.claim(ctx, r); !ok || !n.mustSend(&o, peers, lasted-r.Delay) || n.quorate() {
		return
	}
	x := newNotification(&s, n.Clock.Wall())
	// Every node with the same cluster state computes the same ID, in case two of them send.
	sum := sha256.Sum256(fmt.Appendln(nil, r.ID, p.Code, o.Number, s.Index))
	x.ID, x.Firing = base32.StdEncoding.EncodeToString(sum[:])[:len(x.ID)], []api.NotifiedProblem{o.Problem}
	if _, _, err := n.attempt(ctx, r, &x); err == nil {
		n.addOutage(o)
	}
}

// mustSend reports whether it is this node's turn to send the notification o, which has been due
// for the given time. If a peer has sent it, mustSend stores the peer's report, so that the report
// survives the loss of that peer.
func (n *notifier) mustSend(o *outage, peers map[string]peerState, due time.Duration) bool {
	for _, p := range peers {
		if x, sent := o.findIn(p.Outages); sent {
			n.addOutage(x)
			return false
		}
	}
	return hasTurn(n.Self().Node, o.Problem.Code, peers, due)
}

// hasTurn reports whether the node self may send a notification that has been due for the given
// time.
func hasTurn(self string, code api.ProblemCode, peers map[string]peerState, due time.Duration) bool {
	for name, p := range peers {
		switch {
		case code == api.ProblemClusterNoQuorum && (p.Quorate || p.refused):
			return false // the cluster has continued without this node, and its leader reports that
		case name < self && !p.refused:
			due -= turn
		}
	}
	return due >= 0
}

// handOverOutages passes this node's reports to the leader, unless they are recorded already.
func (n *notifier) handOverOutages(ctx context.Context) {
	if left := n.ownState().Outages; len(left) > 0 {
		if err := n.reportToLeader(ctx, report{Outages: left}); err != nil {
			n.Log.Debug("cannot pass outage notifications to the leader; retrying", zap.Error(err))
		}
	}
}

// saveReceivers copies the receivers to the local state, and deletes the reports that are recorded
// or whose receiver was removed.
func (n *notifier) saveReceivers() {
	receivers := n.receiversForOutage()
	n.changeLocal(func(s *localState) {
		s.Receivers = receivers
		s.Outages = slices.DeleteFunc(s.Outages, func(o outage) bool {
			i := slices.IndexFunc(receivers, func(r savedReceiver) bool { return r.Receiver.ID == o.Receiver })
			return i < 0 || o.recordedIn(&receivers[i].Record)
		})
	})
}

func (n *notifier) addOutage(o outage) {
	n.changeLocal(func(s *localState) { s.Outages = append(s.Outages, o) })
}
