package stopping

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestLossOfAVolume(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		inSync, stopping, gone string
		minimum                int
		held, stop             bool
	}{
		"another replica stays":            {inSync: "n1 n2", stopping: "n1"},
		"the last replica leaves":          {inSync: "n1", stopping: "n1", held: true, stop: true},
		"both replicas leave":              {inSync: "n1 n2", stopping: "n1 n2", held: true, stop: true},
		"the minimum is lost":              {inSync: "n1 n2", stopping: "n1", minimum: 2, held: true, stop: true},
		"the minimum was lost":             {inSync: "n2", stopping: "n1", gone: "n1", minimum: 2, held: true},
		"the last replica has crashed":     {inSync: "n2", stopping: "n1", gone: "n1 n2", held: true},
		"a node without a replica leaves":  {inSync: "n1", stopping: "n3", gone: "n1"},
		"the outdated replica leaves":      {inSync: "n1", stopping: "n2"},
		"the other replica is not running": {inSync: "n1 n2", stopping: "n1", gone: "n2", held: true, stop: true},
	} {
		s, all := State{Nodes: map[string]Phase{}}, &members.State{Members: map[string]*members.Record{}}
		for _, node := range []string{"n1", "n2", "n3"} {
			all.Members[node] = &members.Record{Name: node, Status: members.Member}
			if strings.Contains(c.gone, node) {
				all.Members[node].Status = members.Fenced
			}
			if strings.Contains(c.stopping, node) {
				s.Nodes[node] = Ready
			}
		}
		v := &storage.Volume{Name: "db", Config: core.Config{ISR: strings.Fields(c.inSync), MinInSync: c.minimum}}
		for _, node := range []string{"n1", "n2"} {
			if !strings.Contains(c.inSync, node) {
				v.Config.Others = append(v.Config.Others, core.Other{Node: node})
			}
		}
		if loss := s.LossOf(all, []*storage.Volume{v}); (loss.Why != "") != c.held || loss.Stop != c.stop {
			t.Errorf("%s: got %+v", name, loss)
		}
	}
}
