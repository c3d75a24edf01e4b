package notify

import (
	"crypto/rand"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/problems"
)

const (
	// maxGroupWait is the longest time for which a change that is due waits for further changes.
	maxGroupWait = 10 * time.Second
	// maxListed is the number of firing problems, and of resolved problems, that a notification lists.
	maxListed = 200
)

// tracker decides when one receiver is notified. It holds only timers, so a new leader that starts
// with an empty tracker delays a notification, but neither loses nor repeats it.
type tracker struct {
	unreported map[string]*sighting     // by problems.Ref.Key
	clearedFor map[string]time.Duration // how long each open problem has been over
}

// sighting is a problem that has not been reported yet, or not with its current severity.
type sighting struct {
	since time.Time
	// lasted adds up the times for which the problem was present, so that a problem with short
	// interruptions is reported too.
	lasted time.Duration
	absent time.Duration // length of the current interruption
}

func newTracker() *tracker {
	return &tracker{unreported: map[string]*sighting{}, clearedFor: map[string]time.Duration{}}
}

// reportable returns the most severe problem with the given key, if the receiver must be notified
// of it.
func reportable(r *receiver, rec *record, sn *problems.Snapshot, key string) (p api.Problem, ok bool) {
	for _, x := range sn.Get(key) {
		if x.Code == api.ProblemVolumeBlocksUnverified { // this advice may mean that hosts read damaged data
			x.Severity = api.HealthDegraded
		}
		if x.Acknowledgment == nil && status.Worse(x.Severity, p.Severity) {
			p = x
		}
	}
	ownFailure := p.Code == api.ProblemReceiverDeliveryFailed && p.Name == r.Name
	return p, !ownFailure && !status.Worse(r.MinSeverity, p.Severity) &&
		status.Worse(p.Severity, rec.Open[key].Problem.Severity)
}

// holdTime returns how long a problem must be over before it is resolved. Each recurrence
// quadruples the time, so a flapping problem soon stays open.
func holdTime(delay time.Duration, recurrences int) time.Duration {
	return retry.Delay(delay, flapWindow, 2*min(recurrences, 6))
}

// observe advances the timers by the time that has elapsed since the last snapshot. It reports
// whether a notification should be queued now.
func (t *tracker) observe(r *receiver, rec *record, sn *problems.Snapshot, elapsed time.Duration, now time.Time) (due bool) {
	wait := min(r.Delay, maxGroupWait)
	present := map[string]bool{}
	for _, key := range sn.Keys() {
		if _, ok := reportable(r, rec, sn, key); !ok {
			continue
		}
		present[key] = true
		if s := t.unreported[key]; s == nil {
			t.unreported[key] = &sighting{since: now}
		} else {
			s.lasted, s.absent = s.lasted+elapsed, 0
			due = due || s.lasted >= r.Delay+wait
		}
	}
	for key, s := range t.unreported {
		if !present[key] {
			if s.absent += elapsed; s.absent >= r.Delay {
				delete(t.unreported, key)
			}
		}
	}

	clearedFor := map[string]time.Duration{}
	for key, x := range rec.Open {
		if !sn.Cleared(x.Ref, x.Problem.Severity) {
			continue
		}
		clearedFor[key] = 0
		if hasKey(t.clearedFor, key) {
			clearedFor[key] = t.clearedFor[key] + elapsed
		}
		due = due || clearedFor[key] >= holdTime(r.Delay, x.Problem.Recurrences)+wait
	}
	t.clearedFor = clearedFor
	return due && !rec.full()
}

func hasKey[V any](m map[string]V, key string) bool {
	_, ok := m[key]
	return ok
}

// newNotification returns a notification without problems.
func newNotification(s *api.Status, now time.Time) api.Notification {
	return api.Notification{APIVersion: api.Version, ID: rand.Text(), Status: api.NotificationFiring, Time: now,
		Cluster: s.Cluster, UUID: s.UUID, Node: s.Node, Health: s.Health,
		Firing: []api.NotifiedProblem{}, Resolved: []api.NotifiedProblem{}}
}

// enqueue adds all changes that are due to the empty notification x, and queues it in rec.
func (t *tracker) enqueue(r *receiver, rec *record, sn *problems.Snapshot, x api.Notification) {
	for _, key := range sn.Keys() {
		p, ok := reportable(r, rec, sn, key)
		if s := t.unreported[key]; ok && s != nil && s.lasted >= r.Delay {
			x.Firing = append(x.Firing, rec.open(sn.Ref(p), p, s.since))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.clearedFor)) {
		if open, ok := rec.Open[key]; ok && t.clearedFor[key] >= holdTime(r.Delay, open.Problem.Recurrences) {
			x.Resolved = append(x.Resolved, rec.resolve(key, x.Time))
		}
	}
	if len(x.Firing) == 0 {
		if len(x.Resolved) == 0 {
			return
		}
		x.Status = api.NotificationResolved
	}
	x.Firing, x.FiringOmitted = mostSevere(x.Firing)
	x.Resolved, x.ResolvedOmitted = mostSevere(x.Resolved)
	maps.DeleteFunc(rec.Resolved, func(_ string, old resolved) bool { return x.Time.Sub(old.Time) > flapWindow+maxDelay })
	rec.Queue = append(rec.Queue, x)
}

// mostSevere sorts the problems by severity, and returns at most maxListed and the number of the
// others. Within a severity, root causes stay ahead of the problems that they explain.
func mostSevere(list []api.NotifiedProblem) ([]api.NotifiedProblem, int) {
	slices.SortStableFunc(list, func(a, b api.NotifiedProblem) int {
		switch {
		case status.Worse(a.Severity, b.Severity):
			return -1
		case status.Worse(b.Severity, a.Severity):
			return 1
		}
		return 0
	})
	listed := min(len(list), maxListed)
	return list[:listed], len(list) - listed
}
