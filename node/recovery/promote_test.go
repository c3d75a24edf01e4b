package recovery

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func running(st replica.State) Node {
	return Node{Online: true, Report: &ipc.VolumeReport{Replica: &st}}
}

func TestReplicasContinueOnlyAfterAConfirmedPowerCut(t *testing.T) {
	returned, off := running(replica.State{Role: core.Suspended, Suspect: true}), Node{Dead: true, Reset: true}
	for name, c := range map[string]struct {
		primary, b, c Node
		want          []string
	}{
		"the primary is off":             {off, returned, returned, []string{"b", "c"}},
		"two nodes are off":              {off, off, returned, []string{"c"}},
		"all nodes have returned":        {returned, returned, returned, nil},
		"the primary is only revoked":    {Node{Dead: true}, returned, returned, nil},
		"a node is silent":               {off, Node{}, returned, nil},
		"a node has not reported":        {off, Node{Online: true}, returned, nil},
		"a replica can serve":            {off, running(replica.State{Role: core.Serving}), returned, nil},
		"a replica has lost its history": {off, running(replica.State{Role: core.Suspended, Suspect: true, Blank: true}), returned, nil},
		"a replica has a failing disk":   {off, running(replica.State{Role: core.Suspended, Suspect: true, Failed: true}), returned, nil},
	} {
		v := &storage.Volume{State: storage.Ready, Config: replica.Config{Epoch: 3, Primary: "a", ISR: []string{"a", "b", "c"}}}
		nodes := map[string]Node{"a": c.primary, "b": c.b, "c": c.c}
		next, possible := Assess(v, func(n string) Node { return nodes[n] }).AfterPowerCut()
		if possible != (c.want != nil) || !slices.Equal(next.ISR, c.want) {
			t.Errorf("%s: the volume continues on %v (%t), want %v", name, next.ISR, possible, c.want)
		}
	}
}
