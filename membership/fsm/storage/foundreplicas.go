package storage

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// ReplicasFound replaces the members of a volume that no node serves with the members stored in the
// replicas' own metadata. After a rollback, the record does not list the replicas that were created
// or moved in the discarded history. The volume is unproven afterward, so VolumeForce still has to
// choose the replica that serves. No replica is erased. Value: Volume.
type ReplicasFound struct {
	Request string `json:"request"`
	UUID    string `json:"uuid"`
	// Epoch is the epoch of the record that the proposer saw.
	Epoch uint64 `json:"epoch"`
	// Members are the nodes that have a replica.
	Members []string `json:"members"`
	// Above is the highest epoch that any of the replicas has stored.
	Above uint64 `json:"above"`
}

// FSMKind implements fsm.Command.
func (ReplicasFound) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindReplicasFound, 1 }

// Validate implements fsm.Validator.
func (c *ReplicasFound) Validate() error {
	distinct := slices.Compact(slices.Sorted(slices.Values(c.Members)))
	if len(distinct) == 0 || len(distinct) != len(c.Members) || distinct[0] == "" {
		return fmt.Errorf("record replicas of volume %s: invalid members %q: expected distinct node names", c.UUID, c.Members)
	}
	return needRequest("record replicas", c.Request)
}

func (m *Machine) replicasFound(index uint64, c *ReplicasFound) (any, error) {
	const op = "record replicas of volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	switch {
	case v.LastCAS == c.Request:
		return v.Clone(), nil
	case v.Config.Epoch != c.Epoch:
		return nil, epochConflict(op, v, c.Epoch)
	case v.State != Ready || v.Store != "" || v.Reaches():
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: "the volume must be replicated and ready"}
	}
	for _, node := range c.Members {
		if !slices.Contains(v.Config.Members(), node) && !m.members.IsStorage(node) {
			return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
				Why: "node " + node + " is not an active member with the storage role", Next: "run clusteradm node list"}
		}
	}

	v.Config.Epoch = max(v.Config.Epoch, c.Above)
	next := v.Config.Clone()
	next.ISR, next.Others, next.Preferred = slices.Clone(c.Members), nil, ""
	if !next.InSync(next.Primary) {
		next.Primary = next.ISR[0]
	}
	v.changeTo(index, c.Request, next)
	v.Stay, v.Replacing = false, nil
	v.markUnproven()
	return v.Clone(), nil
}
