package volumerecovery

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
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// allStrays returns the stray replicas of every active storage node, by node, and the nodes that
// did not respond.
func (m *Recovery) allStrays(ctx context.Context) (out map[string]map[string]savefile.Stray, silent []string) {
	ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
	defer cancel()
	out = map[string]map[string]savefile.Stray{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, p := range m.stores.StoragePeers() {
		wg.Go(func() {
			s, err := m.stores.StraysOn(ctx, p)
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

// Lost is a volume whose record was lost, together with its newest replica.
type Lost struct {
	api.LostVolume
	Newest savefile.Stray
	// Seen holds the metadata of the readable replicas, by node.
	Seen map[string]recovery.Metadata
	// rival is the result of identityRival. Only findLost sets it.
	rival string
}

// lostVolumes returns the volumes that have files on some node but no record in the cluster state,
// sorted by name.
func lostVolumes(found map[string]map[string]savefile.Stray) (out []Lost) {
	by := map[string]*Lost{}
	for _, node := range slices.Sorted(maps.Keys(found)) {
		for id, s := range found[node] {
			l := by[id]
			if l == nil {
				l = &Lost{Newest: s, Seen: map[string]recovery.Metadata{}}
				l.UUID, l.Replicas = id, []string{}
				by[id] = l
			}
			if s.Error != "" {
				l.Cause = cmp.Or(l.Cause, node+": "+s.Error)
				continue
			}
			l.Replicas, l.Seen[node] = append(l.Replicas, node), s.Metadata
			if s.Config.Epoch > l.Newest.Config.Epoch {
				l.Newest = s
			}
		}
	}
	for _, l := range by {
		l.Name, l.Size = l.Newest.Label.Name, l.Newest.Config.Size
		out = append(out, *l)
	}
	slices.SortFunc(out, func(a, b Lost) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.UUID, b.UUID))
	})
	return out
}

// LostVolumes returns the unrecorded volumes of which the nodes that respond have files.
func (m *Recovery) LostVolumes(ctx context.Context) []Lost {
	strays, _ := m.allStrays(ctx) // an adoption checks again
	return lostVolumes(strays)
}

func (m *Recovery) listLost(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.LostVolume], error) {
	out := []api.LostVolume{}
	for _, l := range m.LostVolumes(ctx) {
		out = append(out, l.LostVolume)
	}
	p := m.View(ctx)
	return httpapi.List("LostVolumeList", api.Status{Stale: p.Stale, Index: p.Index}, m.withSetAside(ctx, out)), nil
}

// volumeAdopt recreates the lost record of a volume from the volume's files.
func (m *Recovery) volumeAdopt(ctx context.Context, who api.Principal, req api.Named[api.VolumeAdopt]) (api.Volume, error) {
	q := req.Body
	if q.RequestID == "" {
		q.RequestID = uuid.NewString()
	}
	if id := m.catalog.VolumeOfRequest(q.RequestID); id != "" {
		return m.catalog.RecoveredVolume(ctx, id)
	}
	m.adopting.Lock()
	unlock := sync.OnceFunc(m.adopting.Unlock)
	defer unlock()
	name, wasSetAside, err := m.releaseSetAside(ctx, req.Name, q.As)
	if err != nil {
		return api.Volume{}, err
	}
	l, err := m.findLost(ctx, name, q.As)
	if err != nil {
		return api.Volume{}, err
	}

	c, label := l.Newest.Config, l.Newest.Label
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
	if m.catalog.TenantExists(settings.Owner) {
		nv.Owner = settings.Owner
	}
	if storage.CheckLabels(settings.Labels) == nil {
		nv.Labels = settings.Labels // no schedule with a selector may miss the volume
	}
	adopt := storage.VolumeAdopt{Request: q.RequestID, Epoch: c.Epoch, Volume: nv}
	// Only a label that shows a host proves that a host token could attach the volume (SAFETY §4.23).
	adopt.Protected = m.Format() >= clusterformat.Recovery && (wasSetAside || l.rival != "" || label.State == nil || len(label.State.Hosts) == 0)
	if err := m.creator.RecordAdoption(ctx, who, adopt); err != nil {
		return api.Volume{}, err
	}
	unlock()
	m.Event("volume.adopted", fmt.Sprintf("volume %s was adopted from its replica files on %v", nv.Name, nodes),
		map[string]any{"volume": nv.Name, "uuid": l.UUID})
	if v := m.Storage().Volumes[l.UUID]; v != nil {
		facts := storage.ReplicaFacts{Size: c.Size, Label: label.State}.WithoutRollback()
		if _, err := m.recorder.RebuildRecord(ctx, v, storage.OnAdopt, facts); err != nil {
			return api.Volume{}, err
		}
	}
	a, err := m.catalog.RecoveredVolume(ctx, l.UUID)
	if nv.Owner != label.Owner {
		a.Warning = advice.JoinWarnings(a.Warning, "the volume now has no tenant, because its tenant "+label.Owner+" does not exist")
	}
	if l.rival != "" {
		a.Warning = advice.JoinWarnings(a.Warning, "the volume has a new WWID, because volume "+l.rival+" has its previous one")
	}
	if label.State == nil {
		a.Warning = advice.JoinWarnings(a.Warning, "the volume has lost its labels and limits, so schedules with a selector skip it; "+
			"set them with clusteradm volume label and volume limit", "its replica files do not record its settings, "+
			"so it also has no snapshot quota, and has a write cache until you run clusteradm volume cache")
	}
	return a, err
}

// findLost returns the lost volume with the given name or UUID. The argument as is the new name of
// the volume, or empty to keep the old name.
func (m *Recovery) findLost(ctx context.Context, name, as string) (*Lost, error) {
	strays, silent := m.allStrays(ctx)
	if node := m.stores.NodeWithoutDisk(); node != "" {
		return nil, api.Errorf(api.CodeRefused, "clusteradm status",
			"adopt %s: the data disk of %s is not mounted, and may have the newest replica; mount it first", name, node)
	}
	if len(silent) > 0 {
		return nil, api.Errorf(api.CodeRefused,
			"clusteradm node list; repeat the command when that node responds or has been fenced",
			"adopt %s: %s did not respond, and may have the newest replica", name, strings.Join(silent, " and "))
	}
	found := slices.DeleteFunc(lostVolumes(strays), func(l Lost) bool { return l.UUID != name && l.Name != name })
	const list = "clusteradm volume recover"
	switch {
	case len(found) == 0:
		return nil, api.Errorf(api.CodeNotFound, list, "lost volume %q not found on any node that responded", name)
	case len(found) > 1:
		return nil, api.Errorf(api.CodeConflict, recovery.ListCommand(name),
			"%d lost volumes are named %s: specify one by its UUID", len(found), name)
	case len(found[0].Replicas) == 0:
		return nil, api.Errorf(api.CodeRefused, list, "adopt volume: none of its replicas can be read: %s", found[0].Cause)
	case as == "" && found[0].Name == "":
		return nil, api.Errorf(api.CodeUsage, recovery.Command(name, name)+" --as NAME",
			"adopt volume: its replica files do not record a name, so you must specify one")
	}
	l := &found[0]
	if l.rival = identityRival(m.Storage(), l, lostVolumes(strays)); l.rival == "" {
		return l, nil
	}
	if as == "" {
		return nil, api.Errorf(api.CodeConflict, recovery.Command(l.UUID, l.UUID)+" --as NAME",
			"adopt %s: volume %s has the same WWID, because one of them was restored in place of the other; "+
				"this volume needs a new name, and gets a new WWID", name, l.rival)
	}
	var err error
	l.Newest.Label.Identity, err = volumes.UnusedIdentity("")
	return l, err
}

// identityRival returns the name of a volume that has the better claim to the identity of the lost volume l,
// or "". The label of a replica that was offline during a replacement still has the old identity.
func identityRival(s *storage.State, l *Lost, others []Lost) string {
	id := l.Newest.Label.Identity
	for _, list := range []map[string]*storage.Volume{s.Volumes, s.Deleted} {
		for _, v := range list {
			if v.Identity.NAA == id.NAA && (v.Identity.UUID != "" || id.UUID != "") || id.NAA == "" && v.Identity.UUID == l.UUID {
				return v.Name
			}
		}
	}
	for _, other := range others {
		if label := other.Newest.Label; label.Identity.NAA == id.NAA && label.Identity.UUID != "" &&
			labelRevision(other.Newest) > labelRevision(l.Newest) {
			return other.UUID
		}
	}
	return ""
}

func labelRevision(s savefile.Stray) uint64 {
	if s.Label.State == nil {
		return 0
	}
	return s.Label.State.Revision
}
