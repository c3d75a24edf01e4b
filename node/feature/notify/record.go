package notify

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/feature/problems"
)

// recordPrefix starts the key of a receiver's record. The receiver's ID follows.
const recordPrefix = "notify.record."

// record is the replicated state of the notifications to one receiver.
type record struct {
	// Open holds the problems that were reported and have not been resolved, by problems.Ref.Key.
	Open map[string]reported `json:"open,omitempty"`
	// Resolved holds the recently resolved problems, so that a flapping problem is recognized.
	Resolved map[string]resolved `json:"resolved,omitempty"`
	// Queue holds the notifications that the receiver has not accepted yet, oldest first.
	Queue []api.Notification `json:"queue,omitempty"`
	// Outages counts the recorded notifications that were sent without quorum, by problem code.
	Outages       map[api.ProblemCode]uint64 `json:"outages,omitempty"`
	LastDelivered time.Time                  `json:"last_delivered,omitzero"`
	// Error is the first reason for which deliveries are failing, or "" if they succeed.
	Error string `json:"error,omitempty"`
}

type reported struct {
	Ref     problems.Ref        `json:"ref"`
	Problem api.NotifiedProblem `json:"problem"` // without its cause and remedy
}

type resolved struct {
	Time        time.Time `json:"time"`
	Recurrences int       `json:"recurrences,omitempty"`
}

func recordOf(receiverID string) *setting.Key[record] {
	return &setting.Key[record]{Name: recordPrefix + receiverID}
}

// Limits of a queue. While it is full, no notification is added, and the next one reports the net
// change since the last.
const (
	maxQueued         = 20
	maxQueuedProblems = 400
)

func (rec *record) full() bool {
	count := 0
	for _, x := range rec.Queue {
		count += len(x.Firing) + len(x.Resolved)
	}
	return len(rec.Queue) >= maxQueued || count >= maxQueuedProblems
}

// flapWindow is the time after a resolution within which the same problem counts as a recurrence.
const flapWindow = time.Hour

// open records that a problem is reported, and returns its entry for the notification.
func (rec *record) open(ref problems.Ref, p api.Problem, since time.Time) api.NotifiedProblem {
	key := ref.Key()
	p.What, p.Cause, p.Action = clip(p.What), clip(p.Cause), clip(p.Action)
	entry := api.NotifiedProblem{Problem: p, Since: since}
	if earlier, ok := rec.Open[key]; ok { // the severity has risen
		entry.Since, entry.Recurrences = earlier.Problem.Since, earlier.Problem.Recurrences
	} else if last, ok := rec.Resolved[key]; ok && since.Sub(last.Time) < flapWindow {
		entry.Recurrences = last.Recurrences + 1
	}
	brief := entry
	brief.Cause, brief.Action, brief.Command = "", "", ""
	if rec.Open == nil {
		rec.Open = map[string]reported{}
	}
	rec.Open[key] = reported{ref, brief}
	delete(rec.Resolved, key)
	return entry
}

// resolve records that an open problem has cleared, and returns its entry for the notification.
func (rec *record) resolve(key string, now time.Time) api.NotifiedProblem {
	entry := rec.Open[key].Problem
	delete(rec.Open, key)
	if rec.Resolved == nil {
		rec.Resolved = map[string]resolved{}
	}
	rec.Resolved[key] = resolved{now, entry.Recurrences}
	return entry
}

// dequeue removes a notification that the receiver has accepted. The argument warning describes
// the recipients that were refused, if any.
func (rec *record) dequeue(id, warning string, now time.Time) {
	if i := slices.IndexFunc(rec.Queue, func(x api.Notification) bool { return x.ID == id }); i >= 0 {
		rec.Queue = slices.Delete(rec.Queue, i, i+1)
		rec.LastDelivered, rec.Error = now, warning
	}
}
