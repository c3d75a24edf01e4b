package reconcile

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// local returns the local state for ownership seq, which began in the given incarnation.
func local(seq, incarnation uint64, p service.Phase) *Local {
	l := &Local{Seq: seq, Incarnation: incarnation, Phase: p}
	if p == service.Stuck {
		l.Failure = &service.Failure{During: p, Why: "it does not end"}
	}
	return l
}

// The cluster state and the local state determine what a node does and reports.
func TestNext(t *testing.T) {
	t.Parallel()
	owner := func(seq uint64, p service.Phase, stop string) *service.Owner {
		return &service.Owner{Node: "n1", Incarnation: 2, Seq: seq, Phase: p, Stop: stop}
	}
	former := owner(3, service.Started, "")
	former.Incarnation = 1
	for _, c := range []struct {
		name string
		o    *service.Owner
		l    *Local
		want string
	}{
		{"it is placed here", owner(3, service.Starting, ""), nil, "start"},
		{"and is to stop before it has begun", owner(3, service.Starting, "moves"), nil, "3 stopped"},
		{"it has started", owner(3, service.Starting, ""), local(3, 2, service.Started), "3 started"},
		{"the log knows it", owner(3, service.Started, ""), local(3, 2, service.Started), ""},
		{"it has ended, and the log does not know", owner(3, service.Started, ""), local(3, 2, service.Stopped), "3 stopped"},
		{"it was another's since", owner(5, service.Starting, ""), local(3, 2, service.Stopped), "start"},
		{"an ownership of before is over", former, nil, "3 stopped"},
		{"an ownership of before lives", former, local(3, 1, service.Started), "kill"},
		{"it is nobody's", nil, local(3, 2, service.Started), "kill"},
		{"nobody's, and does not end", nil, local(3, 2, service.Stuck), "kill"},
		{"what does not end is in the way of the next one", owner(5, service.Starting, ""), local(3, 1, service.Stuck),
			"kill 5 stuck: it does not end"},
		{"and the log knows it", owner(5, service.Stuck, ""), local(3, 1, service.Stuck), "kill"},
		{"until it has ended", owner(5, service.Stuck, ""), local(3, 1, service.Stopped), "start"},
	} {
		v := View{Node: "n1", Incarnation: 2, Leased: true, Services: map[string]*service.Service{"db": {Owner: c.o}}}
		have := map[string]*Local{}
		if c.l != nil {
			have["db"] = c.l
		}
		var got []string
		for _, s := range Next(v, have) {
			if s.Do != Nothing {
				got = append(got, string(s.Do))
			}
			if r := s.Say; r != nil {
				got = append(got, fmt.Sprint(r.Seq), string(r.Phase))
				if r.Failure != nil {
					got[len(got)-1] += ": " + r.Failure.Why
				}
			}
		}
		if g := strings.Join(got, " "); g != c.want {
			t.Errorf("%s: %q, want %q", c.name, g, c.want)
		}
	}
}
