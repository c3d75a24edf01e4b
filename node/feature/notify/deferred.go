package notify

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// The pause before a mail is repeated for deferred recipients doubles within these limits. The
// attempts span about two hours, which is longer than greylisting lasts.
const (
	firstDeferredPause = time.Minute
	lastDeferredPause  = 64 * time.Minute
	deferredAttempts   = 7
)

// repeatMail calls send for the deferred recipients until none is left or the attempts are used up.
// It reports whether every recipient of the mail has then received it.
func repeatMail(ctx context.Context, clock env.Clock, left refusals, send func(to []string) (refusals, error)) bool {
	for n := 0; n < deferredAttempts && len(left.deferred) > 0; n++ {
		if clock.Sleep(ctx, retry.Delay(firstDeferredPause, lastDeferredPause, n)) != nil {
			return false
		}
		if refused, err := send(left.deferred); err == nil {
			left.deferred, left.permanent = refused.deferred, left.permanent || refused.permanent
		}
	}
	return len(left.deferred) == 0 && !left.permanent
}

// deliverDeferred repeats a notification for the recipients that a mail server has deferred. The
// notification has left the queue, so that one full mailbox does not delay the other recipients.
func (n *notifier) deliverDeferred(ctx context.Context, receiverID string, x *api.Notification, first refusals) {
	complete := repeatMail(ctx, n.Clock, first, func(to []string) (refusals, error) {
		all := n.receivers()
		i := slices.IndexFunc(all, func(r receiver) bool { return r.ID == receiverID && r.Type == api.ReceiverEmail })
		if i < 0 { // the receiver was removed or replaced
			return refusals{}, nil
		}
		all[i].only = to
		return n.send(ctx, &all[i], x)
	})
	if !complete {
		n.Log.Warn("notification not delivered to all recipients", zap.String("id", x.ID), zap.String("cause", first.warning))
		return
	}
	if _, leads := n.Leader(); !leads {
		return // the next delivery or test ends the problem
	}
	ctx, cancel := context.WithTimeout(ctx, 5*n.Config.Times().TTL)
	defer cancel()
	_, err := recordOf(receiverID).Update(ctx, n.Host, func(rec *record) error {
		if rec.Error == first.warning {
			rec.Error = ""
		}
		return nil
	})
	if err != nil && n.Context.Err() == nil {
		n.Log.Warn("cannot record the delivery to deferred recipients", zap.String("id", x.ID), zap.Error(err))
	}
}
