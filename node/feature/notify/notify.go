// Package notify sends the problems of status to webhooks and mail servers.
//
// The leader compares the status with a replicated record of what each receiver has been notified
// of. It commits a notification to the receiver's queue, delivers it, and then commits its removal,
// so a new leader continues where its predecessor stopped. Nothing is committed while nothing
// changes. If the leader cannot deliver a notification, it has other nodes try.
//
// Without quorum nothing can be committed. The nodes that still reach each other then agree on one
// sender, keep a report of the notification on disk, and pass that report to the next leader, which
// notifies the receiver of the recovery.
package notify

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/problems"
)

// interval is the time between two checks of the status.
const interval = time.Second

type notifier struct {
	feature.Deps
	snapshot func(context.Context) *problems.Snapshot

	// Only the leader task uses these fields.
	term     uint64
	observed env.Boot
	trackers map[string]*tracker // by receiver ID

	configuring sync.Mutex // serializes the changes of receivers
	saving      sync.Mutex // serializes the writes of File

	mu          sync.Mutex
	senders     map[string]*sender // by receiver ID
	delivered   []string           // IDs of the last notifications that this node has delivered
	local       localState
	pausedUntil env.Boot // no delivery starts before this time
}

// New returns the feature. The function snapshot returns the current status with its
// acknowledgments.
func New(deps feature.Deps, snapshot func(context.Context) *problems.Snapshot) feature.Feature {
	n := &notifier{Deps: deps, snapshot: snapshot, senders: map[string]*sender{}}
	return feature.Feature{
		Routes:   n.routes,
		Loops:    feature.Loops(n.watchQuorum),
		Stopping: n.finishDeliveries,
		Problems: n.problems,
		LeaderTasks: []leader.Task{
			{Name: "queue notifications", Every: interval, Limit: 5 * deps.Config.Times().TTL, Run: n.lead}},
	}
}

// lead runs one round on the leader. It queues the notifications that are due and starts their
// delivery, but never waits for a receiver.
func (n *notifier) lead(ctx context.Context) {
	n.removeOrphanedRecords(ctx)
	receivers := n.receivers()
	if len(receivers) == 0 {
		return
	}
	sn := n.snapshot(ctx)
	now, term := n.Clock.Now(), sn.Status.Quorum.Term
	if !sn.Settled {
		return
	}
	// A round that is very late has not observed the time in between.
	elapsed := min(now.Sub(n.observed), 5*interval)
	if term != n.term {
		n.trackers, elapsed = nil, 0
	}
	previous := n.trackers
	n.term, n.observed, n.trackers = term, now, map[string]*tracker{}

	for _, r := range receivers {
		t := previous[r.ID]
		if t == nil {
			t = newTracker()
		}
		n.trackers[r.ID] = t
		rec, err := recordOf(r.ID).Get(n.Host)
		if err == nil && t.observe(&r, &rec, sn, elapsed, n.Clock.Wall()) {
			rec, err = recordOf(r.ID).Update(ctx, n.Host, func(rec *record) error {
				t.enqueue(&r, rec, sn, newNotification(&sn.Status, n.Clock.Wall()))
				return nil
			})
		}
		if err != nil && ctx.Err() == nil {
			n.Log.Warn("cannot queue a notification", zap.String("receiver", r.Name), zap.Error(err))
		}
		if len(rec.Queue) > 0 {
			n.start(r, n.deliverQueued)
		}
	}
}

// removeOrphanedRecords deletes the records of the receivers that were removed.
func (n *notifier) removeOrphanedRecords(ctx context.Context) {
	var orphans []settings.Delete
	n.Cluster().Read(func(v machines.View) {
		receivers := receiversIn(v)
		for _, key := range v.Settings.KeysWithPrefix(recordPrefix) {
			id := strings.TrimPrefix(key, recordPrefix)
			if !slices.ContainsFunc(receivers, func(r receiver) bool { return r.ID == id }) {
				x, _ := v.Settings.Get(key)
				orphans = append(orphans, settings.Delete{Key: key, Version: x.Version})
			}
		}
	})
	for _, c := range orphans {
		if _, err := n.Apply(ctx, c); err != nil && ctx.Err() == nil {
			n.Log.Warn("cannot delete the record of a removed receiver", zap.Error(err))
		}
	}
}
