package verbs

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestWhereServicesHaveNoCgroups(t *testing.T) {
	nodes := []api.Node{
		{Name: "n1", Workers: map[string]api.Worker{"services": {PID: 7, Cgroups: true}}},
		{Name: "n2", Workers: map[string]api.Worker{"services": {PID: 7}}},
		{Name: "n3", Workers: map[string]api.Worker{"services": {State: "down"}}}, // cgroup support is unknown
		{Name: "n4", Workers: map[string]api.Worker{"storage": {PID: 7}}},
	}
	if got := nodesWithoutCgroups(nodes); !slices.Equal(got, []string{"n2"}) {
		t.Errorf("services without cgroups on %v", got)
	}
}
