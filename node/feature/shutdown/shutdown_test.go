package shutdown

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
)

func TestWhichStopsEndTheQuorum(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		voters, stopping, down string
		arbiter, want          bool
	}{
		{voters: "a b c", stopping: "a"},
		{voters: "a b c", stopping: "a b", want: true},
		{voters: "a b c", stopping: "a", down: "b", want: true},
		{voters: "a b c", stopping: "host", down: "a b"},
		{voters: "a b c d e", stopping: "a b"},
		{voters: "a", stopping: "a", want: true},
		{voters: "a b", stopping: "a", want: true},
		{voters: "a b", stopping: "a", arbiter: true},
		{voters: "a b", stopping: "a b", arbiter: true, want: true},
	} {
		st := stopping.State{Nodes: map[string]stopping.Phase{}}
		for node := range strings.FieldsSeq(c.stopping) {
			st.Nodes[node] = stopping.Ready
		}
		if got := endsQuorum(st, strings.Fields(c.voters), c.arbiter, func(n string) bool { return !strings.Contains(c.down, n) }); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestANodeWaitsForItsPeers(t *testing.T) {
	t.Parallel()
	all := &members.State{Members: map[string]*members.Record{}}
	st := stopping.State{EndsQuorum: true, Nodes: map[string]stopping.Phase{"self": stopping.Ready, "host": stopping.Done,
		"unmounts": stopping.Begun, "records": stopping.Ready, "crashed": stopping.Begun}}
	for node := range strings.FieldsSeq("self host unmounts records crashed runs") {
		all.Members[node] = &members.Record{Name: node, Status: members.Member}
	}
	all.Members["crashed"].Status = members.Fenced
	for q, want := range map[request]string{
		{Node: "self", Phase: stopping.Begun}:               "",
		{Node: "self", Phase: stopping.Ready}:               "unmounts",
		{Node: "self", Phase: stopping.Ready, Gather: true}: "runs unmounts",
		{Node: "self", Phase: stopping.Done}:                "records",
		{Node: "host", Phase: stopping.Done}:                "",
	} {
		var nodes []string
		for _, w := range peerWaits(q, st, all, []string{"self"}) {
			nodes = append(nodes, strings.Fields(w.What)[0])
		}
		if slices.Sort(nodes); strings.Join(nodes, " ") != want {
			t.Errorf("%+v waits for %q, want %q", q, nodes, want)
		}
	}
}

func TestOnlyProgressExtendsAWait(t *testing.T) {
	t.Parallel()
	at := func(minutes time.Duration) env.Boot { return env.Boot(0).Add(minutes * time.Minute) }
	mount, database := stopping.Wait{What: "mount"}, stopping.Wait{What: "database", Limited: true}
	var w waiter
	for i, step := range []struct {
		waits []stopping.Wait
		want  env.Boot
	}{{[]stopping.Wait{mount, database}, at(0)}, {[]stopping.Wait{mount, database}, at(1)}, {[]stopping.Wait{mount}, at(2)},
		{[]stopping.Wait{mount}, at(2)}} {
		if w.observe(step.waits, at(time.Duration(i))); w.changed != step.want {
			t.Errorf("step %d: the last progress was at %v, want %v", i, w.changed, step.want)
		}
	}
}

func TestALeaderThatOutlastsAllStopsHasAQuorum(t *testing.T) {
	t.Parallel()
	var a activity
	hour := env.Boot(0).Add(time.Hour)
	if !a.recent(1, hour, true) || !a.recent(1, hour.Add(recordTime), false) || a.recent(1, hour.Add(time.Minute), false) ||
		!a.recent(2, hour.Add(time.Hour), false) {
		t.Error("a stop must count as recent for a limited time, which begins again with each term")
	}
}
