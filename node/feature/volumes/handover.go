package volumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// Primaries moves the primaries of volumes to other nodes.
type Primaries struct {
	localnode.Base
	Table *lease.Table
	Lead  *leader.Leader

	catalog *Catalog
	stores  *Stores
}

// volumeHandover moves the primary of a volume and of its group, unless that would cut off a host.
func (m *Primaries) volumeHandover(ctx context.Context, _ api.Principal, v *storage.Volume,
	q api.VolumeHandover) (api.Done, error) {
	if err := m.catalog.refuseStuck(ctx, v); err != nil {
		return api.Done{}, err
	}
	m.catalog.awaitSources(ctx, v)
	paths := m.Lead.Paths()
	to, err := m.handoverDestination(ctx, paths, v, q.To)
	if err == nil && !q.Force && paths.RefuseStranding(v, to) != nil {
		paths = m.awaitPaths(ctx, v, to)
		to, err = m.handoverDestination(ctx, paths, v, q.To)
	}
	if err == nil {
		err = paths.RefuseSplit(v, to)
	}
	if err == nil && !q.Force {
		err = cmp.Or(paths.RefuseUnreadable(v, to), paths.RefuseStranding(v, to))
	}
	if err != nil {
		return api.Done{}, err
	}
	q.To = to
	absent := paths.Consider(v, to).Absent
	moving := slices.DeleteFunc(slices.Clone(paths.Together(v)), func(x *storage.Volume) bool {
		return x.Config.UUID != v.Config.UUID && (slices.Contains(absent, x) || x.Stay && x.Config.Preferred != to)
	})
	done, err := m.handOver(ctx, v, q, moving)
	if hosts := paths.Abandoned(v, to); err == nil && len(hosts) > 0 {
		_, err = m.Apply(ctx, storage.PathsAdd{Hosts: hosts})
	}
	return done, err
}

// HandOverToWinner makes the winner of a dispute the primary of v. With force, it does so even if the
// hosts behind a floating address then have to wait until the other replicas have been rebuilt.
func (m *Primaries) HandOverToWinner(ctx context.Context, v *storage.Volume, winner string, force bool) error {
	m.catalog.awaitSources(ctx, v)
	if err := m.Lead.Paths().RefuseWinner(v, winner, force); err != nil {
		return err
	}
	if v.Config.Primary == winner && cmp.Or(v.Config.Preferred, winner) == winner {
		return nil
	}
	if err := cmp.Or(m.catalog.refuseStuck(ctx, v), m.refuseDrained(v, winner)); err != nil {
		return err
	}
	// A host without a path to the winner gets the volume back when its node is in sync again.
	_, err := m.handOver(ctx, v, api.VolumeHandover{To: winner}, []*storage.Volume{v})
	return err
}

// reconnectTime is how long a handover waits for a host that is expected to log in to the new primary.
const reconnectTime = 8 * time.Second

// awaitPaths gives the hosts of a volume time to get a path to a node, and returns the paths as of then.
// A host may have logged in or out since the last reports, or may be reconnecting to a node that has
// just returned.
func (m *Primaries) awaitPaths(ctx context.Context, v *storage.Volume, to string) *placement.Paths {
	for began := m.Clock.Now(); ; {
		paths, patience := m.Lead.Paths(), m.Config.Times().TTL
		if paths.ExpectsLogin(v, to) {
			patience = max(patience, reconnectTime)
		}
		if paths.RefuseStranding(v, to) == nil || m.Clock.Now().Sub(began) >= patience || m.Clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return paths
		}
	}
}

// handoverDestination checks the node that a user has named, or chooses one if to is empty.
func (m *Primaries) handoverDestination(ctx context.Context, paths *placement.Paths, v *storage.Volume, to string) (string, error) {
	if err := m.refuseDrained(v, to); err != nil {
		return "", err
	}
	if v.Reaches() {
		err := m.refuseUnfencedPrimary(v)
		if err == nil && to != v.Config.Primary {
			err = m.awaitLockspace(ctx, v, 5*time.Second)
		}
		if err != nil {
			return "", err
		}
	}
	switch {
	case v.Reaches() && to != v.Config.Primary:
		return m.successor(ctx, v, to)
	case to != "":
		return to, nil
	}
	spots, _ := m.Lead.StorageNodes()
	candidates := paths.Destinations(v, spots)
	for _, c := range candidates {
		if !c.LastResort {
			return c.Node, nil
		}
	}
	if len(candidates) > 0 {
		return candidates[0].Node, m.refuseDrained(v, candidates[0].Node)
	}
	return "", api.Errorf(api.CodeRefused, advice.Run("volume status %s", v.Name),
		"no other online node has an in-sync replica of volume %s", v.Name)
}

func (m *Primaries) refuseDrained(v *storage.Volume, to string) error {
	if _, drained := drain.Nodes(m.Host)[to]; drained {
		return api.Errorf(api.CodeRefused, advice.Run("node undrain %s", to),
			"cannot hand volume %s over to %s: the node is drained", v.Name, to)
	}
	return nil
}

// handOver makes q.To the primary of v, and waits until that node serves the moving volumes, which
// include v.
func (m *Primaries) handOver(ctx context.Context, v *storage.Volume, q api.VolumeHandover,
	moving []*storage.Volume) (api.Done, error) {
	q.Stay = q.Stay && !v.Reaches() // only another handover moves a shared volume back
	from, began := v.Config.Primary, m.Clock.Now()
	res, err := m.Apply(ctx, storage.VolumePrefer{UUID: v.Config.UUID, Node: q.To, Stay: q.Stay})
	if err != nil {
		return api.Done{}, err
	}
	if from == q.To {
		return httpapi.Done(res, nil, fmt.Sprintf("%s already serves volume %s", q.To, v.Name))
	}
	wait, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	arrived := func(x *storage.Volume) bool { return x.Config.Primary == q.To && m.catalog.Served(x.Config.UUID, q.To) }
	for _, x := range moving {
		if !m.catalog.AwaitVolume(wait, x.Config.UUID, arrived) {
			return api.Done{}, m.cancelHandover(ctx, v, x, q)
		}
	}
	took, what := m.Clock.Now().Sub(began).Round(time.Millisecond), "volume "+v.Name
	if !q.Stay {
		m.forgetHandover(ctx, v.Config.UUID, q.To)
	}
	if len(moving) > 1 {
		what += fmt.Sprintf(" and %d more behind the same floating address", len(moving)-1)
	}
	return httpapi.Done(res, nil, fmt.Sprintf("%s now serves %s instead of %s; the handover took %v", q.To, what, from, took))
}

// cancelHandover withdraws the handover of requested, which v, that volume or another of its group, has not
// completed in time. It returns the error to report.
func (m *Primaries) cancelHandover(ctx context.Context, requested, v *storage.Volume, q api.VolumeHandover) error {
	show, from := advice.Run("volume status %s", v.Name), v.Config.Primary
	back, why := storage.VolumePrefer{UUID: requested.Config.UUID}.Withdrawing(q.To, m.Format()), ""
	if v.Reaches() {
		if why = m.handoverFailure(v.Config.UUID, q.To); why != "" {
			back = storage.VolumePrefer{UUID: v.Config.UUID, Node: from}
		}
	}
	if !q.Stay { // with Stay, the volume moves as soon as it can
		if _, err := m.Apply(ctx, back); err != nil {
			m.Log.Warn("cannot cancel a failed handover", zap.String("volume", v.Name), zap.Error(err))
		}
	}
	if why != "" {
		return api.Errorf(api.CodeRefused, show, "%s cannot serve volume %s, so the volume returns to %s: %s",
			q.To, v.Name, from, why)
	}
	return api.Errorf(api.CodeTimeout, show,
		"%s did not take over volume %s from %s in time; the volume stays on its current node", q.To, v.Name, from)
}

// forgetHandover removes the request for a completed handover from the cluster state, so that
// a failover right after it does not move the volume back. If this fails, the leader removes
// the request a second later.
func (m *Primaries) forgetHandover(ctx context.Context, uuid, to string) {
	var v storage.Volume
	m.Cluster().Read(func(w machines.View) { v, _ = w.Storage.Volume(uuid) })
	if v.Config.Preferred != to || v.Stay { // a later request has replaced it
		return
	}
	if _, err := m.Apply(ctx, storage.VolumePrefer{UUID: uuid}.Withdrawing(to, m.Format())); err != nil {
		m.Log.Warn("cannot remove the request for a completed handover", zap.String("volume", v.Name), zap.Error(err))
	}
}
