package volumes

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/backup"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// PathStrays is the internal route on which a node lists the replicas on its disk that belong to no
// known volume.
const PathStrays = "/v1/cluster/strays"

var routeStrays = httpapi.NodeRoute[api.None, map[string]backup.Stray]("GET", PathStrays, api.ForMembers)

func (m *Admin) lostRoutes(mux *httpapi.Router) {
	httpapi.Direct(mux, routeStrays, func(context.Context, api.Principal, api.None) (map[string]backup.Stray, error) {
		return m.strays()
	})
	httpapi.Read(mux, api.RouteListLostVolumes, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.LostVolume], error) {
		strays, _ := m.allStrays(ctx) // the list shows what is known, and the adoption checks again
		lost := lostVolumes(strays)
		out := make([]api.LostVolume, len(lost))
		for i, l := range lost {
			out[i] = l.LostVolume
		}
		p := m.View(ctx)
		return httpapi.List("LostVolumeList", api.Status{Stale: p.Stale, Index: p.Index}, m.withSetAside(ctx, out)), nil
	})
	httpapi.Change(mux, api.RouteAdoptVolume, Queued(m, m.volumeAdopt))
}

// strays returns the replicas on this node's disk that the cluster state has no record of.
func (m *Admin) strays() (map[string]backup.Stray, error) {
	// The directory underneath an unmounted disk says nothing about the node's replicas.
	if err := m.checkMounted(); err != nil {
		return nil, err
	}
	var st *storage.State
	m.Cluster().Read(func(v machines.View) { st = v.Storage.Shared() })
	return backup.Strays(m.Config.VolumeDir(), m.Boot, func(id string) bool {
		return st.Volumes[id] != nil || st.Deleted[id] != nil || st.Gone[id] != nil
	})
}

// nodeWithoutDisk returns an online node whose data disk is not mounted, or "".
func (m *Admin) nodeWithoutDisk() string {
	leases := m.Table.Leases()
	for _, node := range slices.Sorted(maps.Keys(leases)) {
		if leases[node].Left > 0 && status.StorageUnmounted(leases[node]) {
			return node
		}
	}
	return ""
}

// straysOn returns the stray replicas of one node.
func (m *Admin) straysOn(ctx context.Context, p localnode.Peer) (map[string]backup.Stray, error) {
	if p.Name == m.Self().Node {
		return m.strays()
	}
	return api.Get[map[string]backup.Stray](ctx, m.Client(p), PathStrays)
}

// allStrays returns the stray replicas of every active storage node, by node, and the nodes that
// did not respond.
func (m *Admin) allStrays(ctx context.Context) (out map[string]map[string]backup.Stray, silent []string) {
	ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
	defer cancel()
	out = map[string]map[string]backup.Stray{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, p := range m.storagePeers() {
		wg.Go(func() {
			s, err := m.straysOn(ctx, p)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				m.Log.Warn("cannot query a node for lost volumes", zap.String("peer", p.Name), zap.Error(err))
				silent = append(silent, p.Name)
				return
			}
			out[p.Name] = s
		})
	}
	wg.Wait()
	slices.Sort(silent)
	return out, silent
}

// lostVolume is a volume whose record was lost, together with its newest replica.
type lostVolume struct {
	api.LostVolume
	newest backup.Stray
	// rival is the result of identityRival. Only findLost sets it.
	rival string
}

// lostVolumes returns the volumes that have files on some node but no record in the cluster state,
// sorted by name.
func lostVolumes(found map[string]map[string]backup.Stray) (out []lostVolume) {
	by := map[string]*lostVolume{}
	for _, node := range slices.Sorted(maps.Keys(found)) {
		for id, s := range found[node] {
			l := by[id]
			if l == nil {
				l = &lostVolume{newest: s}
				l.UUID, l.Replicas = id, []string{}
				by[id] = l
			}
			if s.Error != "" {
				l.Cause = cmp.Or(l.Cause, node+": "+s.Error)
				continue
			}
			l.Replicas = append(l.Replicas, node)
			if s.Config.Epoch > l.newest.Config.Epoch {
				l.newest = s
			}
		}
	}
	for _, l := range by {
		l.Name, l.Size = l.newest.Label.Name, l.newest.Config.Size
		out = append(out, *l)
	}
	slices.SortFunc(out, func(a, b lostVolume) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.UUID, b.UUID))
	})
	return out
}

// volumeAdopt recreates the lost record of a volume from the volume's files.
func (m *Admin) volumeAdopt(ctx context.Context, who api.Principal, req api.Named[api.VolumeAdopt]) (api.Volume, error) {
	q := req.Body
	if q.RequestID == "" {
		q.RequestID = uuid.NewString()
	}
	if id := m.volumeOfRequest(q.RequestID); id != "" {
		return m.recoveredVolume(ctx, id)
	}
	unlock, err := m.adopting.lock(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	unlock = sync.OnceFunc(unlock)
	defer unlock()
	name, err := m.releaseSetAside(ctx, req.Name, q.As)
	if err != nil {
		return api.Volume{}, err
	}
	l, err := m.findLost(ctx, name, q.As)
	if err != nil {
		return api.Volume{}, err
	}

	c, label := l.newest.Config, l.newest.Label
	nodes := slices.Clone(l.Replicas)
	nodes = slices.DeleteFunc(nodes, func(n string) bool { return !slices.Contains(c.Members(), n) })
	if len(nodes) == 0 { // the nodes have been renamed
		nodes = l.Replicas
	}
	if label.Identity.NAA == "" {
		id, err := uuid.Parse(l.UUID)
		if err == nil {
			label.Identity, err = storage.NewIdentity(id, rand.Reader)
		}
		if err != nil {
			return api.Volume{}, err
		}
	}
	settings := storage.Settings{}.Inherit(storage.OnAdopt, label.Settings())
	nv := storage.NewVolume{
		Name: cmp.Or(q.As, l.Name), Identity: label.Identity, Store: label.Store, Integrity: settings.Integrity,
		Encrypted: settings.Encrypted, Reserved: settings.Reserved,
		Config: replica.Config{UUID: l.UUID, Size: c.Size, BlockSize: c.BlockSize, Epoch: 1,
			Primary: nodes[0], ISR: nodes, Lineage: c.Lineage},
	}
	nv.Source = label.Source // each replica reports again whether it still needs the snapshot
	if label.Loading != "" {
		nv.Loading = &storage.Loading{Kind: label.Loading, State: storage.LoadInterrupted}
	}
	if m.tenantExists(settings.Owner) {
		nv.Owner = settings.Owner
	}
	if storage.CheckLabels(settings.Labels) == nil {
		nv.Labels = settings.Labels // no schedule with a selector may miss the volume
	}
	if err := m.prepareEncryption(ctx, &nv); err != nil {
		return api.Volume{}, err
	}
	adopt := storage.VolumeAdopt{Request: q.RequestID, Epoch: c.Epoch, Volume: nv}
	if err := m.applyNamed(ctx, adopt, func(s *storage.Machine) error {
		return checkName(s, who, nv.Name, nv.Owner, advice.Run("volume adopt %s --as NAME", l.UUID))
	}); err != nil {
		return api.Volume{}, err
	}
	unlock()
	m.Event("volume.adopted", fmt.Sprintf("volume %s was adopted from its replica files on %v", nv.Name, nodes),
		map[string]any{"volume": nv.Name, "uuid": l.UUID})
	if v := m.Storage().Volumes[l.UUID]; v != nil {
		facts := storage.ReplicaFacts{Size: c.Size, Label: label.State}.WithoutRollback()
		if _, err := m.RebuildRecord(ctx, v, storage.OnAdopt, facts); err != nil {
			return api.Volume{}, err
		}
	}
	a, err := m.recoveredVolume(ctx, l.UUID)
	if nv.Owner != label.Owner {
		a.Warning = warnings(a.Warning, "the volume now has no tenant, because its tenant "+label.Owner+" does not exist")
	}
	if l.rival != "" {
		a.Warning = warnings(a.Warning, "the volume has a new WWID, because volume "+l.rival+" has its previous one")
	}
	if label.State == nil {
		a.Warning = warnings(a.Warning, "the volume has lost its labels and limits, so schedules with a selector skip it; "+
			"set them with clusteradm volume label and volume limit", "its replica files do not record its settings, "+
			"so it also has no snapshot quota, and has a write cache until you run clusteradm volume cache")
	}
	return a, err
}

// findLost returns the lost volume with the given name or UUID. The argument as is the new name of
// the volume, or empty to keep the old name.
func (m *Admin) findLost(ctx context.Context, name, as string) (*lostVolume, error) {
	strays, silent := m.allStrays(ctx)
	if node := m.nodeWithoutDisk(); node != "" {
		return nil, api.Errorf(api.CodeRefused, "clusteradm status",
			"adopt %s: the data disk of %s is not mounted, and may have the newest replica; mount it first", name, node)
	}
	if len(silent) > 0 {
		return nil, api.Errorf(api.CodeRefused,
			"clusteradm node list; repeat the command when that node responds or has been fenced",
			"adopt %s: %s did not respond, and may have the newest replica", name, strings.Join(silent, " and "))
	}
	found := slices.DeleteFunc(lostVolumes(strays), func(l lostVolume) bool { return l.UUID != name && l.Name != name })
	const list = "clusteradm volume adopt"
	switch {
	case len(found) == 0:
		return nil, api.Errorf(api.CodeNotFound, list, "lost volume %q not found on any node that responded", name)
	case len(found) > 1:
		return nil, api.Errorf(api.CodeConflict, list+" "+found[0].UUID,
			"%d lost volumes are named %s: specify one by its UUID", len(found), name)
	case len(found[0].Replicas) == 0:
		return nil, api.Errorf(api.CodeRefused, list, "adopt volume: none of its replicas can be read: %s", found[0].Cause)
	case as == "" && found[0].Name == "":
		return nil, api.Errorf(api.CodeUsage, list+" "+name+" --as NAME",
			"adopt volume: its replica files do not record a name, so you must specify one")
	}
	l := &found[0]
	if l.rival = identityRival(m.Storage(), l, lostVolumes(strays)); l.rival == "" {
		return l, nil
	}
	if as == "" {
		return nil, api.Errorf(api.CodeConflict, advice.Run("volume adopt %s --as NAME", l.UUID),
			"adopt %s: volume %s has the same WWID, because one of them was restored in place of the other; "+
				"this volume needs a new name, and gets a new WWID", name, l.rival)
	}
	var err error
	l.newest.Label.Identity, err = UnusedIdentity("")
	return l, err
}
