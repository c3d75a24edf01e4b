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
	active := func() error {
		rec, known := lo.Record(node)
		if !known || !rec.Active() || rec.Incarnation != b.Incarnation {
			return api.Errorf(api.CodeConflict, "clusteradm status", "node %s is not a cluster member in incarnation %d",
				node, b.Incarnation)
		}
		return nil
	}
	if err := active(); err != nil {
		return 0, err
	}
	key := fencing.BeyondKey(node)
	var was settings.Value
	var format uint32
	look := func() (enough bool) {
		lo.Cluster().Read(func(v machines.View) {
			was, _ = v.Settings.Get(key)
			format = v.Settings.Format()
			enough = fencing.Beyond(was.Value, b.Incarnation) != "" || serves(v.Storage.Shared(), b.LUNs)
		})
		return enough
	}
	if look() {
		return lo.Cluster().Index(), nil
	}
	if format < fencing.FormatWithBeyond { // an older leader would accept target-level fencing
		return 0, api.Errorf(api.CodeRefused, "",
			"%s is on disks that this cluster does not serve, which requires a newer cluster format: "+
				"upgrade all nodes, then run clusteradm upgrade run", b.Why)
	}
	value := fencing.BeyondValue(b.Incarnation, b.Why)
	res, err := lo.Apply(ctx, settings.Set{Key: key, Value: value, Version: was.Version})
	if err != nil {
		if look() { // another request from the node recorded it concurrently
			return lo.Cluster().Index(), nil
		}
		return 0, err
	}
	lo.Log.Info("node uses external shared disks; target-level fencing is no longer sufficient for it",
		zap.String("peer", node), zap.String("why", b.Why))
	return res.Index, active() // the node's fence may have been closed concurrently
}

// serves reports whether luns is not empty and this cluster's targets serve all of them.
func serves(st *storage.State, luns []string) bool {
	ours := map[string]bool{}
	for _, v := range st.Volumes {
		ours[v.Identity.NAA] = true
	}
	return len(luns) > 0 && !slices.ContainsFunc(luns, func(naa string) bool { return !ours[naa] })
}
