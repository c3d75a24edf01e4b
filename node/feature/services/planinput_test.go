package services

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

func TestPredictionAvoidsANodeThatIsNotRenewing(t *testing.T) {
	t.Parallel()
	db := &service.Service{Spec: service.Spec{Name: "db"},
		Owner: &service.Owner{Node: "n1", Incarnation: 1, Phase: service.Started}}
	c := plan.Cluster{Services: &service.State{Services: map[string]*service.Service{"db": db}},
		Site: plan.Site{Up: map[string]bool{}, Voters: []string{"n1", "n2", "n3"}}}
	for _, name := range c.Site.Voters {
		c.Nodes = append(c.Nodes, plan.Node{Name: name, Incarnation: 1, Member: true, Up: true, Power: true})
		c.Site.Up[name] = true
	}
	excludeSuspects(&c, []api.Node{{Name: "n2", State: api.NodeSuspect}, {Name: "n3", State: api.NodeOnline}})
	for what, want := range map[string]string{"n1 standby": "n3", "n1 down": "", "n1 down, n2 up": "n2"} {
		then, err := plan.If(c, what)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if st, _ := plan.Settled(then); st.Services["db"].Owner != nil {
			got = st.Services["db"].Owner.Node
		}
		if got != want {
			t.Errorf("if %s: the service would run on %q, want %q", what, got, want)
		}
	}
}
