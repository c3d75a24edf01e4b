package volumes

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// pathSetAside is the internal route on which a node passes a request to its storage worker.
const pathSetAside = "/v1/cluster/set-aside"

var routeSetAside = httpapi.NodeRoute[ipc.SetAsideRequest, ipc.SetAsideReply]("POST", pathSetAside, api.ForMembers)

// setAsideFeature returns the routes and the status entries of set-aside replicas. The cluster state
// does not record them, because another rollback could discard that record.
func (m *Admin) setAsideFeature() feature.Feature {
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Direct(mux, routeSetAside, func(ctx context.Context, _ api.Principal, q ipc.SetAsideRequest) (ipc.SetAsideReply, error) {
				return m.querySetAside(ctx, q)
			})
		},
		Problems: status.SetAsideProblems,
	}
}

func (m *Admin) querySetAside(ctx context.Context, q ipc.SetAsideRequest) (r ipc.SetAsideReply, err error) {
	if err := ipc.Query(ctx, ipc.Socket(m.Config.RunDir, ipc.Storage), ipc.TSetAside, q, &r); err != nil {
		return r, api.Errorf(api.CodeUnreachable, "clusteradm status", "the storage worker of %s did not respond: %v", m.Self().Node, err)
	}
	return r, nil
}

// RequestSetAside sends a request to the storage worker of a node, and returns its set-aside replicas.
func (m *Admin) RequestSetAside(ctx context.Context, node string, op ipc.SetAsideOp, id string) ([]ipc.SetAside, error) {
	q := ipc.SetAsideRequest{Op: op, ID: id}
	var r ipc.SetAsideReply
	p, err := m.Peer(node)
	switch {
	case node == m.Self().Node:
		r, err = m.querySetAside(ctx, q)
	case err == nil:
		r, err = api.Post[ipc.SetAsideReply](ctx, m.Client(p), pathSetAside, q)
	}
	if err == nil && r.Error != "" {
		err = api.Errorf(api.CodeRefused, "clusteradm volume recover", "%s set-aside replica %s on %s: %s", op, id, node, r.Error)
	}
	return r.Replicas, err
}

// loserTimeout is how long the loser of a dispute may take to leave its volume.
const loserTimeout = 20 * time.Second

// setLosersAside sets all in-sync replicas but the one on winner aside, if the replicas or their
// snapshots are known to differ. It returns the current record and the nodes of those replicas.
func (m *Admin) setLosersAside(ctx context.Context, who api.Principal, v *storage.Volume,
	winner string) (*storage.Volume, []string, error) {
	id, show := v.Config.UUID, advice.Run("volume status %s", v.Name)
	if !m.Lead.ErasureGate().Differ(v) {
		return v, nil, nil
	}
	if v.Config.MinInSync > 1 {
		return nil, nil, api.Errorf(api.CodeRefused, storage.LowerMinimumCommand(v.Name, 1),
			"cannot set the other replicas of volume %s aside: it requires %d in-sync replicas, so writes would wait "+
				"for a full resync; lower the minimum until that resync is complete", v.Name, v.Config.MinInSync)
	}
	if x := m.Table.Leases()[v.Config.Primary].Report(id); x != nil && x.Replica != nil && x.Replica.Verify.State == "running" {
		return nil, nil, api.Errorf(api.CodeConflict, show, "a replica comparison of volume %s is already running", v.Name)
	}
	m.awaitSources(ctx, v)
	if err := m.Lead.Paths().RefuseWinner(v, winner); err != nil {
		return nil, nil, err
	}
	if v.Config.Primary != winner || v.Config.Preferred != "" && v.Config.Preferred != winner {
		if err := cmp.Or(m.refuseStuck(ctx, v), m.refuseDrained(v, winner)); err != nil {
			return nil, nil, err
		}
		// A host without a path to the winner gets the volume back when its node is in sync again.
		if _, err := m.handOver(ctx, v, api.VolumeHandover{To: winner}, []*storage.Volume{v}); err != nil {
			return nil, nil, err
		}
	}
	losers := slices.DeleteFunc(slices.Clone(v.Config.ISR), func(n string) bool { return n == winner })
	ctx, cancel := context.WithTimeout(ctx, loserTimeout)
	defer cancel()
	for _, node := range losers {
		before, err := m.RequestSetAside(ctx, node, ipc.SetAsideBegin, id)
		if err != nil {
			return nil, nil, err
		}
		isNew := func(s ipc.SetAside) bool {
			return s.Volume == id && !slices.ContainsFunc(before, func(b ipc.SetAside) bool { return b.ID == s.ID })
		}
		for now := before; !slices.ContainsFunc(now, isNew); now, _ = m.RequestSetAside(ctx, node, ipc.SetAsideList, "") {
			if m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
				return nil, nil, api.Errorf(api.CodeTimeout, show,
					"node %s did not set its replica of volume %s aside in time, and that replica was not overwritten", node, v.Name)
			}
		}
	}
	now, err := m.findVolume(who, id)
	return &now, losers, err
}
