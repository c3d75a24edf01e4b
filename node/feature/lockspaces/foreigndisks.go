package lockspaces

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// recordForeignDisks records that a node writes to shared data on foreign disks, which this
// cluster's targets do not serve. The node gets the locks for that data only afterwards, so the
// record exists by the time the node must be fenced. Data on this cluster's LUNs needs no Raft log
// entry.
func (lo *lockspaces) recordForeignDisks(ctx context.Context, node string, b ipc.LockspaceRequest) (uint64, error) {
	if err := lo.checkActive(node, b.Incarnation); err != nil {
		return 0, err
	}
	key := fencing.BeyondKey(node)
	var was settings.Value
	look := func() (enough bool) {
		lo.Cluster().Read(func(v machines.View) {
			was, _ = v.Settings.Get(key)
			enough = fencing.Beyond(was.Value, b.Incarnation) != "" || serves(v.Storage.Shared(), b.LUNs)
		})
		return enough
	}
	if look() {
		return lo.Cluster().Index(), nil
	}
	value := fencing.BeyondValue(b.Incarnation, b.Why)
	res, err := lo.Apply(ctx, settings.Set{Key: key, Value: value, Version: was.Version})
	if err != nil {
		if look() { // another request from the node recorded it concurrently
			return lo.Cluster().Index(), nil
		}
		return 0, err
	}
	lo.Log.Info("target-level fencing is no longer sufficient for a node",
		zap.String("peer", node), zap.String("writes_to", fencing.ExplainBeyond(b.Why)))
	return res.Index, lo.checkActive(node, b.Incarnation) // the node's fence may have been closed concurrently
}

// checkActive returns an error unless the node is a member in the given incarnation.
func (lo *lockspaces) checkActive(node string, incarnation uint64) error {
	if rec, known := lo.Record(node); !known || !rec.Active() || rec.Incarnation != incarnation {
		return api.Errorf(api.CodeConflict, "clusteradm status", "node %s is not a cluster member in incarnation %d",
			node, incarnation)
	}
	return nil
}

// serves reports whether luns is not empty and this cluster's targets serve all of them.
func serves(st *storage.State, luns []string) bool {
	ours := map[string]bool{}
	for _, v := range st.Volumes {
		ours[v.Identity.NAA] = true
	}
	return len(luns) > 0 && !slices.ContainsFunc(luns, func(naa string) bool { return !ours[naa] })
}
