package volumes

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A user who has just added the third node is not advised to add a third node.
func TestVoteWarning(t *testing.T) {
	t.Parallel()
	node := func(name string, state api.NodeState) api.Node {
		return api.Node{Name: name, State: state, Roles: []string{"voter", "storage"}}
	}
	for _, c := range []struct {
		name   string
		third  api.NodeState
		wanted int
		warns  bool
	}{
		{"votes follow", api.NodeOnline, 0, false},
		{"the third is down", api.NodeFenced, 0, true},
		{"one vote is wanted", api.NodeOnline, 1, true},
	} {
		s := api.Status{Nodes: []api.Node{node("n1", api.NodeOnline), node("n2", api.NodeOnline), node("n3", c.third)},
			Quorum: api.Quorum{Voters: []string{"n1"}, Online: []string{"n1"}, Wanted: c.wanted}}
		if got := voteWarning(&s, 3); (got != "") != c.warns {
			t.Errorf("%s: %q", c.name, got)
		}
	}
}

func TestCheckReplicaAdd(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", Config: replica.Config{ISR: []string{"n1", "n2", "n3"}}}
	for q, want := range map[api.ReplicaAdd]api.Code{
		{Node: "n3"}:                 api.CodeExists,
		{Node: "n4"}:                 api.CodeRefused,
		{Node: "n4", Replaces: "n3"}: "",
	} {
		if err := checkReplicaAdd(v, q); (err != nil) != (want != "") || err != nil && api.AsError(err).Code != want {
			t.Errorf("%+v: %v, want %q", q, err, want)
		}
	}
}

func TestWarningsOnOneLine(t *testing.T) {
	t.Parallel()
	if got := advice.JoinWarnings("", "a", "", "b"); got != "a; b" {
		t.Errorf("%q", got)
	}
}
