package lockspaces

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

func TestAnUnfinishedChangeIsShown(t *testing.T) {
	t.Parallel()
	p := viewOf("n1", "n2")
	p.Locks = &lockspace.State{Spaces: map[string]*lockspace.Space{"jobs": {Name: "jobs", Seq: 2, Started: 9,
		Nodes: map[string]*lockspace.Node{"n1": {ID: 1, Stopped: 2, Running: 2}, "n2": {ID: 2, Stopped: 2, Running: 2}}}}}
	var w stallWatch
	now := env.Boot(time.Hour)
	for _, c := range []struct {
		after                     time.Duration
		step, blocker             string
		wantState, wantWait, want string
	}{
		{0, stepRecovery, "", api.LockspaceRunning, "", ""},
		{shownAfter, stepRecovery, "", api.LockspaceStarting, "the recovery of locks on n2", ""},
		{blockedAfter, stepRecovery, "", api.LockspaceStarting, "the recovery of locks on n2", "has not finished on n2"},
		{time.Second, stepStop, "", api.LockspaceRunning, "", "membership change on n2"},
		{time.Second, stepStop, "n3", api.LockspaceRunning, "", ""},
		{time.Second, "", "", api.LockspaceRunning, "", ""},
	} {
		now = now.Add(c.after)
		steps := map[string]string{"jobs": c.step}
		if c.step == "" {
			steps = nil
		}
		w.update(steps, now)
		report, err := json.Marshal(w.latest.Load())
		if err != nil {
			t.Fatal(err)
		}
		l := p.Leases["n2"]
		l.Renewal.Reports = map[string]json.RawMessage{stallsKey: report}
		p.Leases["n2"] = l

		if x := new(lockspaces).list(*p)[0]; x.State != c.wantState || strings.Join(x.Waits, "") != c.wantWait ||
			x.Members[0].State != api.LockspaceRunning || x.Members[1].State != c.wantState {
			t.Errorf("%+v: the lockspace is %+v", c, x)
		}
		problems := stallProblems(p, func(string) string { return c.blocker })
		if (len(problems) == 0) != (c.want == "") || len(problems) > 0 && !strings.HasSuffix(problems[0].Cause, c.want) {
			t.Errorf("%+v: the problems are %+v", c, problems)
		}
	}
}
