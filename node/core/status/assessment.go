package status

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// Assess returns the assessment of the replicas of v.
func (p *ReplicaInput) Assess(v *storage.Volume) recovery.Assessment {
	return recovery.Assess(v, func(node string) recovery.Node {
		w, online := p.Storage.Workers[node], p.Leases[node].Left > 0
		dead := w != nil && w.Incarnation == ""
		return recovery.Node{Online: online, Dead: dead, Reset: dead && !online && w.Control == storage.ControlOfResetNode,
			Report: p.reportOf(node, v.Config.UUID)}
	})
}

// fillMissingData fills in the data that each replica of an unserved volume is missing, so that the
// operator can choose between them.
func fillMissingData(x recovery.Assessment, a *api.Volume) {
	if len(a.Members) < 2 {
		return
	}
	for i := range a.Members {
		m := &a.Members[i]
		newer, _ := x.Newer(m.Node)
		m.Lacks, m.Newer = x.Data(m.Node).String(), strings.Join(newer, ",")
	}
}

// ReplicaWorks reports whether r describes a replica that is in one of the states, has no error and
// is not suspended. r may be nil.
func ReplicaWorks(r *ipc.VolumeReport, states ...string) bool {
	return r != nil && slices.Contains(states, r.State) && r.Error == "" &&
		(r.Replica == nil || r.Replica.Role != core.Suspended)
}
