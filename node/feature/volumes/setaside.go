package volumes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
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
			httpapi.Change(mux, api.RouteDiscardLostVolume, Queued(m, m.volumeDiscard))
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

// requestSetAside sends a request to the storage worker of a node, and returns its set-aside replicas.
func (m *Admin) requestSetAside(ctx context.Context, node string, op ipc.SetAsideOp, id string) ([]ipc.SetAside, error) {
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
		err = api.Errorf(api.CodeRefused, "clusteradm volume adopt", "%s set-aside replica %s on %s: %s", op, id, node, r.Error)
	}
	return r.Replicas, err
}

// setAsideReplicas returns the set-aside replicas of the nodes that respond.
func (m *Admin) setAsideReplicas(ctx context.Context) (out []api.LostVolume) {
	leases, known := m.Table.Leases(), m.Storage()
	for _, node := range slices.Sorted(maps.Keys(leases)) {
		if status.SetAsideReportOf(leases[node]).Count == 0 || leases[node].Left <= 0 {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
		all, err := m.requestSetAside(ctx, node, ipc.SetAsideList, "")
		if cancel(); err != nil {
			m.Log.Warn("cannot query a node for set-aside replicas", zap.String("peer", node), zap.Error(err))
		}
		for _, s := range all {
			if known.Volumes[s.ID] == nil && known.Deleted[s.ID] == nil && known.Gone[s.ID] == nil {
				out = append(out, api.LostVolume{Name: s.Name, UUID: s.ID, Size: s.Size, Replicas: []string{node},
					SetAside: &api.SetAside{VolumeUUID: s.Volume, Time: s.Time, Reason: s.Reason, Used: s.Used, Partial: s.Partial}})
			}
		}
	}
	return out
}

// withSetAside adds the set-aside replicas to a list of lost volumes.
func (m *Admin) withSetAside(ctx context.Context, lost []api.LostVolume) []api.LostVolume {
	for _, s := range m.setAsideReplicas(ctx) {
		// A failed adoption leaves the replica in both lists.
		lost = append(slices.DeleteFunc(lost, func(l api.LostVolume) bool { return l.UUID == s.UUID }), s)
	}
	return lost
}

// findSetAside returns the set-aside replica with the given name or UUID, or nil if there is none.
func (m *Admin) findSetAside(ctx context.Context, name string) (*api.LostVolume, error) {
	found := slices.DeleteFunc(m.setAsideReplicas(ctx), func(l api.LostVolume) bool { return l.UUID != name && l.Name != name })
	switch len(found) {
	case 0:
		return nil, nil
	case 1:
		return &found[0], nil
	}
	return nil, api.Errorf(api.CodeConflict, "clusteradm volume adopt",
		"%d set-aside replicas are named %s: specify one by its UUID", len(found), name)
}

// releaseSetAside prepares the adoption of the set-aside replica with the given name or UUID, and
// returns its UUID. It returns name if there is no such replica.
func (m *Admin) releaseSetAside(ctx context.Context, name, as string) (string, error) {
	s, err := m.findSetAside(ctx, name)
	switch {
	case s == nil:
		return name, err
	case as == "":
		return "", api.Errorf(api.CodeUsage, status.AdoptSetAsideCommand(s.UUID, s.Name),
			"adopt volume: a set-aside replica becomes a volume next to %s, so it needs a new name", s.Name)
	}
	_, err = m.requestSetAside(ctx, s.Replicas[0], ipc.SetAsideRelease, s.UUID)
	return s.UUID, err
}

// volumeDiscard erases a set-aside replica.
func (m *Admin) volumeDiscard(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	unlock, err := m.adopting.lock(ctx)
	if err != nil {
		return api.Done{}, err
	}
	defer unlock()
	s, err := m.findSetAside(ctx, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	if s == nil {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm volume adopt",
			"set-aside replica %q not found on any node that responded", req.Name)
	}
	node := s.Replicas[0]
	if _, err := m.requestSetAside(ctx, node, ipc.SetAsideDiscard, s.UUID); err != nil {
		return api.Done{}, err
	}
	text := fmt.Sprintf("the set-aside replica of volume %s on %s was erased", s.Name, node)
	m.Event("replica.discarded", text, map[string]any{"volume": s.Name, "node": node, "uuid": s.UUID})
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}

// ForcedLineage returns the lineage for a forced promotion of the replica on node. It shows the other
// replicas whether they have diverged. Set newest if that replica is known to have every write.
func (m *Admin) ForcedLineage(ctx context.Context, v *storage.Volume, node string, newest bool) string {
	id := v.Config.UUID
	ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
	defer cancel()
	seen, _ := m.replicasOn(ctx, node, map[string]bool{id: v.Store == ""}) // without a response, all other replicas are kept
	known := seen[id].Config
	from := known.LastInSync(node)
	if newest {
		from = core.NoEpoch
	}
	return core.ForcedLineage(uuid.NewString(), known.Lineage, from)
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
		before, err := m.requestSetAside(ctx, node, ipc.SetAsideBegin, id)
		if err != nil {
			return nil, nil, err
		}
		isNew := func(s ipc.SetAside) bool {
			return s.Volume == id && !slices.ContainsFunc(before, func(b ipc.SetAside) bool { return b.ID == s.ID })
		}
		for now := before; !slices.ContainsFunc(now, isNew); now, _ = m.requestSetAside(ctx, node, ipc.SetAsideList, "") {
			if m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
				return nil, nil, api.Errorf(api.CodeTimeout, show,
					"node %s did not set its replica of volume %s aside in time, and that replica was not overwritten", node, v.Name)
			}
		}
	}
	now, err := m.findVolume(who, id)
	return &now, losers, err
}
