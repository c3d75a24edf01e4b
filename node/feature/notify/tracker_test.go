package notify

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/feature/problems"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// timeline runs the leader's rounds for one receiver in simulated time.
type timeline struct {
	receiver receiver
	record   record
	tracker  *tracker
	now      time.Time
	down     bool // the receiver accepts nothing
	sent     []api.Notification
}

func newTimeline() *timeline {
	return &timeline{receiver: receiver{Name: "r", MinSeverity: api.HealthDegraded, Delay: defaultDelay},
		tracker: newTracker(), now: time.Unix(1e9, 0)}
}

// run lets the given problems last for some seconds.
func (l *timeline) run(seconds int, present ...api.Problem) {
	sn := problems.NewSnapshot(api.Status{Problems: present}, machines.View{}, true)
	for range seconds {
		l.now = l.now.Add(time.Second)
		if l.tracker.observe(&l.receiver, &l.record, sn, time.Second, l.now) {
			l.tracker.enqueue(&l.receiver, &l.record, sn, newNotification(&sn.Status, l.now))
		}
		if !l.down {
			l.sent, l.record.Queue = append(l.sent, l.record.Queue...), nil
		}
	}
}

// summary returns the notifications in the form "+a +b | -a".
func (l *timeline) summary() string {
	var all []string
	for _, x := range l.sent {
		var words []string
		for _, p := range x.Firing {
			words = append(words, "+"+p.Name)
		}
		for _, p := range x.Resolved {
			words = append(words, "-"+p.Name)
		}
		all = append(all, strings.Join(words, " "))
	}
	return strings.Join(all, " | ")
}

func degraded(name string) api.Problem {
	return api.Problem{Severity: api.HealthDegraded, Code: api.ProblemVolumeDegraded, Kind: "volume", Name: name}
}

func TestWhenAReceiverIsNotified(t *testing.T) {
	t.Parallel()
	a, b, worse, down, acked := degraded("a"), degraded("b"), degraded("a"), degraded("a"), degraded("a")
	worse.Severity, acked.Acknowledgment = api.HealthFaulted, &api.Acknowledgment{}
	down.Severity, down.Code = api.HealthFaulted, api.ProblemVolumeDown
	failing := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemReceiverDeliveryFailed, Kind: "receiver", Name: "r"}
	repeat := func(l *timeline, times, on, off int) {
		for range times {
			l.run(on, a)
			l.run(off)
		}
	}
	for name, c := range map[string]struct {
		script func(*timeline)
		want   string
	}{
		"once and cleared":   {func(l *timeline) { l.run(5000, a); l.run(5000) }, "+a | -a"},
		"short-lived":        {func(l *timeline) { repeat(l, 20, 29, 60) }, ""},
		"grouped":            {func(l *timeline) { l.run(8, a); l.run(100, a, b); l.run(8, b); l.run(100) }, "+a +b | -a -b"},
		"fast flapping":      {func(l *timeline) { repeat(l, 200, 10, 10); l.run(100) }, "+a | -a"},
		"slow flapping":      {func(l *timeline) { repeat(l, 100, 60, 60); l.run(200) }, "+a | -a | +a | -a"},
		"returns next day":   {func(l *timeline) { repeat(l, 2, 60, 4000); repeat(l, 1, 60, 45) }, "+a | -a | +a | -a | +a | -a"},
		"severity rises":     {func(l *timeline) { l.run(100, a); l.run(100, worse); l.run(100, a); l.run(100) }, "+a | +a | -a"},
		"hidden by worse":    {func(l *timeline) { l.run(100, a); l.run(100, down) }, "+a | +a"},
		"acknowledged":       {func(l *timeline) { l.run(100, acked); l.run(100) }, ""},
		"acknowledged later": {func(l *timeline) { l.run(100, a); l.run(100, acked) }, "+a"},
		"own failure":        {func(l *timeline) { l.run(100, failing) }, ""},
		"below the minimum": {func(l *timeline) {
			l.receiver.MinSeverity = api.HealthFaulted
			l.run(100, b, down)
		}, "+a"},
		"advice": {func(l *timeline) {
			l.run(100, api.Problem{Severity: api.HealthOK, Code: api.ProblemVolumeBlocksUnverified, Kind: "volume", Name: "a"},
				api.Problem{Severity: api.HealthOK, Code: api.ProblemVolumeSingleReplica, Kind: "volume", Name: "b"})
			l.run(100)
		}, "+a | -a"},
		"new leaders": {func(l *timeline) {
			for _, present := range [][]api.Problem{{a}, {a}, nil, nil} {
				l.tracker = newTracker()
				l.run(100, present...)
			}
		}, "+a | -a"},
		"receiver down": {func(l *timeline) {
			l.down = true
			l.run(100, a)
			l.run(100, b)
			l.down = false
			l.run(100)
		}, "+a | +b -a | -b"},
	} {
		l := newTimeline()
		if c.script(l); l.summary() != c.want {
			t.Errorf("%s: got %q, want %q", name, l.summary(), c.want)
		}
	}
}

func TestNotificationsAndQueuesAreBounded(t *testing.T) {
	t.Parallel()
	var many []api.Problem
	for i := range 1000 {
		many = append(many, degraded(fmt.Sprint(i)))
	}
	many[999].Severity = api.HealthFaulted
	l := newTimeline()
	l.run(50, many...)
	if len(l.sent) != 1 {
		t.Fatalf("got %d notifications, want 1", len(l.sent))
	}
	if x := l.sent[0]; len(x.Firing) != maxListed || x.FiringOmitted != 1000-maxListed || x.Firing[0].Name != "999" {
		t.Errorf("listed %d problems starting with %s, and omitted %d", len(x.Firing), x.Firing[0].Name, x.FiringOmitted)
	}

	l = newTimeline()
	l.down = true
	for _, p := range many[:3*maxQueued] {
		l.run(50, p)
	}
	if len(l.record.Queue) != maxQueued {
		t.Errorf("the queue has %d notifications, want %d", len(l.record.Queue), maxQueued)
	}
	l.down = false
	l.run(50, many[999])
	if open := slices.Collect(maps.Values(l.record.Open)); len(open) != 1 || open[0].Ref.Name != "999" {
		t.Errorf("after the receiver has returned, these problems are open: %+v", open)
	}
}

func TestWhichNodeReportsAnOutage(t *testing.T) {
	t.Parallel()
	const noQuorum, splitBrain = api.ProblemClusterNoQuorum, api.ProblemClusterSplitBrain
	for name, c := range map[string]struct {
		code  api.ProblemCode
		peers map[string]peerState
		due   time.Duration
		want  bool
	}{
		"alone":              {noQuorum, nil, 0, true},
		"lowest name":        {noQuorum, map[string]peerState{"n3": {}}, 0, true},
		"second":             {noQuorum, map[string]peerState{"n1": {}}, turn - 1, false},
		"first has failed":   {noQuorum, map[string]peerState{"n1": {}}, turn, true},
		"peer has a leader":  {noQuorum, map[string]peerState{"n3": {Quorate: true}}, time.Hour, false},
		"removed node":       {noQuorum, map[string]peerState{"n3": {refused: true}}, time.Hour, false},
		"in other partition": {splitBrain, map[string]peerState{"n1": {refused: true}}, 0, true},
	} {
		if got := hasTurn("n2", c.code, c.peers, c.due); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
