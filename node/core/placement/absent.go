package placement

import (
	"cmp"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// ChooseAtLeast is like Choose, but requires only least of the n nodes to be online. spots must
// include the nodes that are down. It returns the nodes that create their replica now, primary
// first, and the nodes that get their replica when they return. It uses a node that is down only if
// the node is in given, or if no online node is left.
func ChooseAtLeast(spots []StorageNode, given []string, n, least int, size int64) (now, absent []string, err error) {
	var down []StorageNode
	present := slices.Clone(given)
	for _, s := range spots {
		switch i := slices.Index(present, s.Node); {
		case s.Online:
		case i >= 0:
			absent, present = append(absent, s.Node), slices.Delete(present, i, i+1)
		case !s.cannotHold(size) && !s.Evacuating:
			down = append(down, s)
		}
	}
	// Choose reports given nodes that are unknown, repeated, too many or too small.
	if _, err := Choose(spots, given, min(len(given), n), size); err != nil {
		return nil, nil, err
	}
	slices.SortStableFunc(down, func(a, b StorageNode) int { return cmp.Compare(a.Bytes, b.Bytes) })
	for n-len(absent) >= least {
		if now, err = Choose(spots, present, n-len(absent), size); err == nil {
			return now, absent, nil
		}
		if len(down) == 0 {
			break
		}
		absent, down = append(absent, down[0].Node), down[1:]
	}
	if err != nil && api.AsError(err).Reason != api.ReasonNoNodes {
		return nil, nil, err
	}
	online, _, _ := Capacity(spots, 1)
	return nil, nil, api.Errorf(api.CodeRefused, "clusteradm node list",
		"cannot place %d replicas with at least %d of them online: the cluster has %d storage nodes, of which %d are online",
		n, least, len(spots), online).WithReason(api.ReasonNoNodes)
}
