package services

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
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

// Neither a restart nor a fence of the service's node repairs the disk of a storage node.
func TestAHungOrFullDiskGetsNoHostFenced(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		report           ipc.VolumeReport
		restarts, fences bool
	}{
		"healthy":      {ipc.VolumeReport{}, true, true},
		"hung":         {ipc.VolumeReport{Error: "no command has completed"}, false, false},
		"full":         {ipc.VolumeReport{NoSpace: 1000}, true, false},
		"full earlier": {ipc.VolumeReport{NoSpace: 1}, true, true},
	} {
		v := &storage.Volume{Name: "v"}
		v.Config.UUID, v.Config.Primary, v.Config.ISR = "id", "n3", []string{"n3"}
		x.report.UUID, x.report.State = "id", "serving"
		p := &status.View{Storage: &storage.State{Volumes: map[string]*storage.Volume{"id": v}},
			Leases: map[string]lease.Seen{"n3": {Left: 1, Renewal: lease.Renewal{Clock: 1000, Volumes: []ipc.VolumeReport{x.report}}}}}
		for phase, acts := range map[service.Phase]bool{service.Failed: x.restarts, service.Stuck: x.fences} {
			c, db := runningOnN1()
			db.Owner.Phase, c.Nodes[0].Member, c.Nodes[0].Power = phase, true, true
			c.VolumesBelow = map[string][]string{"db": {"id"}}
			c.Site = plan.Site{Up: map[string]bool{"n3": true}, Volumes: volumesFor(&p.ReplicaInput, c.Services, c.VolumesBelow)}
			if got := plan.Next(c); (len(got.Steps) > 0) != acts {
				t.Errorf("%s disk, %s service: got %+v", name, phase, got)
			}
		}
	}
}
