package volumerecovery

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// setAsideReplicas returns the set-aside replicas of the nodes that respond.
func (m *Recovery) setAsideReplicas(ctx context.Context) (out []api.LostVolume) {
	leases, known := m.Table.Leases(), m.Storage()
	for _, node := range slices.Sorted(maps.Keys(leases)) {
		if status.SetAsideReportOf(leases[node]).Count == 0 || leases[node].Left <= 0 {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
		all, err := m.stores.RequestSetAside(ctx, node, ipc.SetAsideList, "")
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
func (m *Recovery) withSetAside(ctx context.Context, lost []api.LostVolume) []api.LostVolume {
	for _, s := range m.setAsideReplicas(ctx) {
		// A failed adoption leaves the replica in both lists.
		lost = append(slices.DeleteFunc(lost, func(l api.LostVolume) bool { return l.UUID == s.UUID }), s)
	}
	return lost
}

// findSetAside returns the set-aside replica with the given name or UUID, or nil if there is none.
func (m *Recovery) findSetAside(ctx context.Context, name string) (*api.LostVolume, error) {
	found := slices.DeleteFunc(m.setAsideReplicas(ctx), func(l api.LostVolume) bool { return l.UUID != name && l.Name != name })
	switch len(found) {
	case 0:
		return nil, nil
	case 1:
		return &found[0], nil
	}
	return nil, api.Errorf(api.CodeConflict, "clusteradm volume recover",
		"%d set-aside replicas are named %s: specify one by its UUID", len(found), name)
}

// releaseSetAside prepares the adoption of the set-aside replica with the given name or UUID, and
// returns its UUID. It returns name if there is no such replica.
func (m *Recovery) releaseSetAside(ctx context.Context, name, as string) (id string, found bool, _ error) {
	s, err := m.findSetAside(ctx, name)
	switch {
	case s == nil:
		return name, false, err
	case as == "":
		return "", true, api.Errorf(api.CodeUsage, status.AdoptSetAsideCommand(s.UUID, s.Name),
			"adopt volume: a set-aside replica becomes a volume next to %s, so it needs a new name", s.Name)
	}
	_, err = m.stores.RequestSetAside(ctx, s.Replicas[0], ipc.SetAsideRelease, s.UUID)
	return s.UUID, true, err
}

// volumeDiscard erases a set-aside replica.
func (m *Recovery) volumeDiscard(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	m.adopting.Lock()
	defer m.adopting.Unlock()
	s, err := m.findSetAside(ctx, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	if s == nil {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm volume recover",
			"set-aside replica %q not found on any node that responded", req.Name)
	}
	node := s.Replicas[0]
	if _, err := m.stores.RequestSetAside(ctx, node, ipc.SetAsideDiscard, s.UUID); err != nil {
		return api.Done{}, err
	}
	text := fmt.Sprintf("the set-aside replica of volume %s on %s was erased", s.Name, node)
	m.Event("replica.discarded", text, map[string]any{"volume": s.Name, "node": node, "uuid": s.UUID})
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}
