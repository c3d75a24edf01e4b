package features

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestAdviceHasItsAction checks the advice in an error and in the status.
func TestAdviceHasItsAction(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	p := cluster.NewCaller(t, c.Nodes[0].API())
	var target api.Target
	p.OK("POST", api.PathTargets, api.TargetCreate{Name: "t"}, &target)
	c.CreateLUN(api.LUNCreate{Target: target.IQN, Volume: "db", Size: 1 << 20, Replicas: 1})

	refusal := api.AsError(p.Try("DELETE", api.PathVolumes+"/db", nil, nil))
	if a, _ := refusal.NextAction.Unpack(); a.Name != "lun delete" || len(a.Args) != 2 || a.Args[0] != target.IQN {
		t.Errorf("the advice %q has the action %+v", refusal.Next, a)
	}

	var status api.Status
	p.OK("GET", api.PathStatus, nil, &status)
	problems := slices.Concat(status.Problems, status.Advice)
	if !slices.ContainsFunc(problems, func(x api.Problem) bool { return x.CommandAction != "" }) {
		t.Errorf("no problem has an action: %+v", problems)
	}
	for _, x := range problems {
		if x.CommandAction != api.ActionOf(x.Command) {
			t.Errorf("the command %q has the action %s", x.Command, x.CommandAction)
		}
	}
}
