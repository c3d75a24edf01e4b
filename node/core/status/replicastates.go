package status

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// ReplicaStates groups the in-sync replicas of a volume by state. Both the advice in status and the checks
// of a forced promotion are derived from it, so that status never suggests a command that would be
// refused.
type ReplicaStates struct {
	Dead     []string // no process that could serve is running on the node
	Silent   []string // the node has no lease, so its state is unknown
	Unopened []string // the node is running but cannot open the replica
	Waiting  []string // the replica is running but suspended
	Able     []string // the replica is running and may serve
}

// ReplicaStatesOf classifies the in-sync replicas of a volume. It uses only p.Storage and p.Leases.
func ReplicaStatesOf(p *View, c *replica.Config) (x ReplicaStates) {
	for _, n := range c.ISR {
		w, r := p.Storage.Workers[n], p.reportOf(n, c.UUID)
		in := &x.Able
		switch {
		case w != nil && w.Incarnation == "":
			in = &x.Dead
		case p.Leases[n].Left <= 0:
			in = &x.Silent
		case r.Shut():
			in = &x.Unopened
		case r != nil && r.Replica != nil && r.Replica.Role == core.Suspended:
			in = &x.Waiting
		}
		*in = append(*in, n)
	}
	return x
}

// Stuck reports whether some in-sync replicas are on running nodes but none of them may serve.
func (x *ReplicaStates) Stuck() bool { return len(x.Able) == 0 && len(x.Waiting)+len(x.Unopened) > 0 }

// ReplicaWorks reports whether r describes a replica that is in one of the states, has no error and
// is not suspended. r may be nil.
func ReplicaWorks(r *ipc.VolumeReport, states ...string) bool {
	return r != nil && slices.Contains(states, r.State) && r.Error == "" &&
		(r.Replica == nil || r.Replica.Role != core.Suspended)
}
