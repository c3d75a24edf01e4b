package notify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const (
	sendTimeout = 20 * time.Second // of one attempt
	maxBackoff  = 2 * time.Minute
	// failuresBeforeProblem is the number of failed attempts in a row from which status reports a
	// receiver.
	failuresBeforeProblem = 3
	// keptDeliveries is the number of delivered notifications whose IDs a node remembers.
	keptDeliveries = 4 * maxReceivers
)

// sender is this node's state of the deliveries to one receiver. notifier.mu protects it.
type sender struct {
	busy bool // a goroutine is working for the receiver
	// claimed is true from before this node queries its peers until it has recorded the result of
	// its attempt. Of two nodes that claim a receiver at once, at least one sees the other's claim.
	claimed   bool
	failures  int // in a row
	lastError string
	notBefore env.Boot
}

// withSender calls f with the state of a receiver, while n.mu is locked.
func (n *notifier) withSender(id string, f func(*sender)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.senders[id] == nil {
		n.senders[id] = &sender{}
	}
	f(n.senders[id])
}

// start runs work for a receiver in the background, unless earlier work is still running or the
// next attempt is not due. The work outlives the leader's term, because an interrupted delivery may
// have arrived and would be repeated.
func (n *notifier) start(r receiver, work func(context.Context, *receiver)) {
	var free bool
	n.withSender(r.ID, func(s *sender) {
		if free = !s.busy && n.Clock.Now() >= max(s.notBefore, n.pausedUntil); free {
			s.busy = true
		}
	})
	if free {
		n.Go(func() {
			defer n.withSender(r.ID, func(s *sender) { s.busy, s.claimed = false, false })
			work(n.Context, &r)
		})
	}
}

// claim announces that this node is about to send to a receiver, and then returns the states of the
// peers. If a peer has claimed the receiver too, ok is false and the caller must not send.
func (n *notifier) claim(ctx context.Context, r *receiver) (peers map[string]peerState, ok bool) {
	n.withSender(r.ID, func(s *sender) { s.claimed = true })
	peers = n.queryPeers(ctx)
	for _, p := range peers {
		if slices.Contains(p.Claimed, r.ID) {
			n.withSender(r.ID, func(s *sender) { s.notBefore = n.Clock.Now().Add(rand.N(3 * interval)) })
			return peers, false
		}
	}
	return peers, true
}

// send makes one attempt to deliver a notification.
func (n *notifier) send(ctx context.Context, r *receiver, x *api.Notification) (refused refusals, err error) {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	s, err := n.openSecrets(ctx, r)
	if err == nil {
		refused, err = transmitOrShorten(ctx, r, s, x)
	}
	if err != nil {
		return refusals{}, errors.New(clip(err.Error()))
	}
	refused.warning = clip(refused.warning)
	return refused, nil
}

// contentError reports that a receiver has refused the size or the text of a notification.
type contentError struct{ error }

// transmitOrShorten sends a notification, or its short form if the receiver refuses the content.
// Repeating the same content would fail indefinitely, and would block the receiver's queue.
func transmitOrShorten(ctx context.Context, r *receiver, s secrets, x *api.Notification) (refused refusals, err error) {
	refused, err = transmit(ctx, r, s, x)
	if _, ok := errors.AsType[contentError](err); ok && len(x.Firing)+len(x.Resolved) > 0 {
		short := *x
		short.Firing, short.FiringOmitted = shorten(x.Firing, x.FiringOmitted)
		short.Resolved, short.ResolvedOmitted = shorten(x.Resolved, x.ResolvedOmitted)
		return transmit(ctx, r, s, &short)
	}
	return refused, err
}

// shorten returns the first problem of a list without its details, and the new number of omitted
// problems.
func shorten(list []api.NotifiedProblem, omitted int) ([]api.NotifiedProblem, int) {
	if len(list) == 0 {
		return list, omitted
	}
	p := list[0]
	p.What, p.Cause, p.Action, p.Command = clipTo(p.What, maxTitle), "", "", ""
	return []api.NotifiedProblem{p}, omitted + len(list) - 1
}

func transmit(ctx context.Context, r *receiver, s secrets, x *api.Notification) (refused refusals, err error) {
	switch r.Type {
	case api.ReceiverWebhook:
		return refusals{}, postWebhook(ctx, r, s, *x)
	case api.ReceiverEmail:
		return sendMail(ctx, r, s, x)
	}
	return refusals{}, fmt.Errorf("this version of clusterd does not support the type %q", r.Type)
}

// attempt is like send, but also logs the result and schedules the next attempt. It returns the
// number of failures in a row.
func (n *notifier) attempt(ctx context.Context, r *receiver, x *api.Notification) (warning string, failures int, err error) {
	refused, err := n.send(ctx, r, x)
	if len(refused.deferred) > 0 {
		id, repeated := r.ID, *x
		n.Go(func() { n.deliverDeferred(n.Context, id, &repeated, refused) })
	}
	n.withSender(r.ID, func(s *sender) {
		if err == nil {
			s.failures, s.lastError = 0, ""
			n.delivered = append(n.delivered[max(0, len(n.delivered)-keptDeliveries):], x.ID)
			return
		}
		s.failures++
		failures, s.lastError = s.failures, err.Error()
		s.notBefore = n.Clock.Now().Add(retry.Delay(time.Second, maxBackoff, s.failures-1))
	})
	fields := []zap.Field{zap.String("receiver", r.Name), zap.String("id", x.ID)}
	if err == nil {
		n.Log.Info("notification delivered", fields...)
	} else if failures <= failuresBeforeProblem && ctx.Err() == nil {
		n.Log.Warn("notification not delivered; retrying", append(fields, zap.Error(err))...)
	}
	return refused.warning, failures, err
}

// deliverQueued delivers the oldest notification in a receiver's queue, unless an earlier leader
// has delivered it and could not record that.
func (n *notifier) deliverQueued(ctx context.Context, r *receiver) {
	peers, ok := n.claim(ctx, r)
	if !ok || !n.isLeader(ctx) {
		return
	}
	rec, err := recordOf(r.ID).Get(n.Host)
	if err != nil || len(rec.Queue) == 0 {
		return
	}
	x := &rec.Queue[0]
	done := delivery{Receiver: r.ID, ID: x.ID}
	sent := slices.Contains(n.ownState().Delivered, x.ID)
	for _, p := range peers {
		sent = sent || slices.Contains(p.Delivered, x.ID)
	}
	if !sent {
		var failures int
		done.Warning, failures, err = n.attempt(ctx, r, x)
		if err != nil && n.relay(ctx, &done, relayOrder(peers, failures)) {
			n.retryNow(r)
		} else if err != nil {
			// Later failures are not committed, so that retries do not grow the Raft log.
			if failures >= failuresBeforeProblem && rec.Error == "" {
				n.setError(ctx, r, err.Error())
			}
			return
		}
	}
	for range 10 { // long enough for an election; after that, the next leader queries this node
		if n.reportToLeader(ctx, report{Delivery: &done}) == nil || n.Clock.Sleep(ctx, interval/2) != nil {
			return
		}
	}
}

func (n *notifier) isLeader(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, n.Config.Times().TTL)
	defer cancel()
	return n.Raft.VerifyLeader(ctx) == nil
}

// setError commits why deliveries to a receiver fail, or "" if they succeed.
func (n *notifier) setError(ctx context.Context, r *receiver, text string) {
	ctx, cancel := context.WithTimeout(ctx, 5*n.Config.Times().TTL)
	defer cancel()
	_, err := recordOf(r.ID).Update(ctx, n.Host, func(rec *record) error {
		rec.Error = text
		return nil
	})
	if err != nil && n.Context.Err() == nil {
		n.Log.Warn("cannot record the state of a receiver", zap.String("receiver", r.Name), zap.Error(err))
	}
}

// finishDeliveries lets the deliveries in progress complete before a planned stop, for at most a few
// seconds.
func (n *notifier) finishDeliveries(ctx context.Context) {
	n.mu.Lock()
	n.pausedUntil = n.Clock.Now().Add(time.Minute)
	n.mu.Unlock()
	for end := n.Clock.Now().Add(3 * time.Second); len(n.ownState().Claimed) > 0 && n.Clock.Now() < end; {
		if n.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
}

// describe returns the API document of a receiver.
func (n *notifier) describe(r *receiver) api.Receiver {
	rec, err := recordOf(r.ID).Get(n.Host)
	out := api.Receiver{Name: r.Name, Type: r.Type, MinSeverity: r.MinSeverity, Delay: r.Delay, CustomCA: r.CA != "",
		Mail: r.Mail, Open: len(rec.Open), Queued: len(rec.Queue), LastDelivered: rec.LastDelivered, Error: rec.Error}
	if r.Type == api.ReceiverWebhook {
		out.Format = cmp.Or(r.Format, api.WebhookJSON)
	}
	if err != nil {
		out.Error = err.Error()
	}
	n.withSender(r.ID, func(s *sender) {
		if out.Error != "" && s.lastError != "" {
			out.Error = s.lastError
		}
	})
	return out
}

// problems reports the receivers to which deliveries fail.
func (n *notifier) problems(status.View) (out []api.Problem) {
	for _, r := range n.receivers() {
		if d := n.describe(&r); d.Error != "" {
			out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemReceiverDeliveryFailed,
				Kind: "receiver", Name: r.Name, What: "notifications do not reach receiver " + r.Name, Cause: d.Error,
				Action:  "repair the receiver or correct its settings, and then test it; queued notifications are retried automatically",
				Command: advice.Run("notify test %s", r.Name)})
		}
	}
	return out
}
