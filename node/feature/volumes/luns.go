package volumes

import (
	"context"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/targetname"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// CreateLUN handles a request for a LUN. It also creates the volume if the request has a size or a
// backing store.
func (m *Creator) CreateLUN(ctx context.Context, who api.Principal, q api.LUNCreate) (api.LUN, error) {
	iqn, err := m.catalog.TargetIQN(q.Target)
	if err != nil {
		return api.LUN{}, err
	}
	if q.Size > 0 || q.Store != "" {
		return m.lunOfNewVolume(ctx, who, iqn, q)
	}
	if q.Encrypted {
		return api.LUN{}, api.Errorf(api.CodeUsage, "clusteradm lun create --help", "only a new volume can be encrypted")
	}
	if q.Reserved {
		return api.LUN{}, api.Errorf(api.CodeUsage, advice.Run("volume reserve %s", q.Volume),
			"--reserve applies only to a new volume")
	}
	if q.MinInSync != 0 {
		return api.LUN{}, api.Errorf(api.CodeUsage, storage.LowerMinimumCommand(q.Volume, q.MinInSync),
			"--min-in-sync applies only to a new volume")
	}
	if q.WWID != "" || q.Serial != "" {
		return api.LUN{}, api.Errorf(api.CodeUsage, advice.Run("volume clone %s NAME --wwid WWID --serial SERIAL", q.Volume),
			"--wwid and --serial apply only to a new volume, because hosts rely on a volume's identity")
	}
	if q.MinReplicas != 0 {
		return api.LUN{}, api.Errorf(api.CodeUsage, "clusteradm lun create --help", "min_replicas applies only to a new volume")
	}
	v, err := m.catalog.findVolume(who, q.Volume)
	if err != nil {
		return api.LUN{}, err
	}
	if q.RequestID, err = requestID("", q.RequestID); err != nil {
		return api.LUN{}, err
	}
	m.catalog.awaitSources(ctx, &v)
	// The lock keeps two concurrent requests with if_not_exists from creating two LUNs.
	unlock, err := m.catalog.naming.Lock(ctx)
	if err != nil {
		return api.LUN{}, err
	}
	l, err := existingLUN(m.Storage(), iqn, &v, q)
	if l == nil && err == nil {
		err = placement.RefuseLUN(m.catalog.ReplicaInput(), iqn, &v)
	}
	if l == nil && err == nil {
		c := storage.LunCreate{Request: q.RequestID, Target: iqn, Number: q.LUN, Volume: v.Config.UUID, ReadOnly: q.ReadOnly}
		l = new(storage.LUN)
		*l, err = httpapi.Value[storage.LUN](m.Apply(ctx, c))
	}
	unlock()
	if err != nil {
		return api.LUN{}, err
	}
	m.Settle(ctx, m.Cluster().Index())
	return m.finishLUN(ctx, *l, q, "")
}

// lunOfNewVolume creates a volume and its LUN in one step.
func (m *Creator) lunOfNewVolume(ctx context.Context, who api.Principal, iqn string, q api.LUNCreate) (api.LUN, error) {
	c := creation{target: iqn, VolumeCreate: api.VolumeCreate{Name: q.Volume, Size: q.Size, BlockSize: q.BlockSize,
		Replicas: q.Replicas, MinReplicas: q.MinReplicas, Node: q.Node, RequestID: q.RequestID,
		IfNotExists: q.IfNotExists, Store: q.Store, Integrity: q.Integrity, Encrypted: q.Encrypted, Reserved: q.Reserved,
		WWID: q.WWID, Serial: q.Serial, MinInSync: q.MinInSync}}
	v, err := m.create(ctx, who, &c, func(nv storage.NewVolume) fsm.Command {
		return storage.LunCreateVolume{Request: c.RequestID, Volume: nv, Target: iqn, Number: q.LUN, ReadOnly: q.ReadOnly}
	})
	if err != nil {
		return api.LUN{}, err
	}
	p := m.View(ctx)
	q.RequestID = c.RequestID
	found, err := existingLUN(p.Storage, iqn, v, q)
	if err != nil {
		return api.LUN{}, err
	}
	if found == nil {
		return api.LUN{}, api.Errorf(api.CodeConflict, advice.Run("lun create %s --target %s", q.Volume, iqn),
			"volume %s already exists, but has no LUN in target %s", q.Volume, iqn).WithReason(api.ReasonMismatch)
	}
	made, _ := status.Volume(p, v.Config.UUID)
	return m.finishLUN(ctx, *found, q, m.creationWarning(p, &made))
}

// existingLUN returns the LUN that q repeats, by its request ID or by if_not_exists. It returns nil
// if there is none, and an error if that LUN differs from the request.
func existingLUN(s *storage.State, iqn string, v *storage.Volume, q api.LUNCreate) (*storage.LUN, error) {
	t := s.Targets[iqn]
	if t == nil {
		return nil, nil
	}
	var differs error
	for _, n := range t.Numbers() {
		l := t.LUNs[n]
		repeated, sameVolume := l.Request == q.RequestID, l.Volume == v.Config.UUID
		if !repeated && !(q.IfNotExists && sameVolume) {
			continue
		}
		if sameVolume && l.ReadOnly == q.ReadOnly && (q.LUN == storage.NextFree || q.LUN == n) {
			return l, nil
		}
		// A request for a free number adds a second LUN to an existing volume.
		if repeated || q.LUN == storage.NextFree || q.LUN == n || q.Size > 0 || q.Store != "" {
			differs = api.Errorf(api.CodeConflict, advice.Run("lun show %s/%d", iqn, n),
				"LUN %d of target %s already exists, but its number, "+
					"volume or read-only setting differs from the request", n, iqn).
				WithReason(api.ReasonMismatch)
		}
	}
	return nil, differs
}

// finishLUN marks a LUN as shared if the request asks for that, and returns the LUN's document with
// the warnings about it.
func (m *Creator) finishLUN(ctx context.Context, l storage.LUN, q api.LUNCreate, warning string) (api.LUN, error) {
	if q.Shared && !l.Shared {
		if _, err := m.Apply(ctx, storage.LunSet{Target: l.Target, Number: l.Number, Shared: &q.Shared}); err != nil {
			return api.LUN{}, err
		}
	}
	p := m.View(ctx)
	if l.Request == q.RequestID { // if_not_exists has not found an older LUN
		l.Shared = q.Shared
		warning = advice.JoinWarnings(warning, m.catalog.SecondWriterWarning(l), reusedNumberWarning(p.Storage, l),
			placement.FailoverWarning(p.Storage, l.Volume))
		if q.LUN == storage.NextFree {
			m.Cluster().Read(func(v machines.View) {
				warning = advice.JoinWarnings(warning, selectedNumberWarning(p.Storage, l, leader.ErasurePauseIn(v)))
			})
		}
	}
	shown, err := status.LUN(p, l.Target, l.Number)
	shown.Warning = warning
	return shown, err
}

// TargetIQN returns the IQN of the target that a user named. The name is either the full IQN or a
// suffix that follows a dot or colon.
func (m *Catalog) TargetIQN(name string) (string, error) {
	var hits []string
	m.Cluster().Read(func(v machines.View) {
		for iqn := range v.Storage.Shared().Targets {
			if strings.EqualFold(iqn, name) {
				hits = []string{iqn}
				return
			}
			if targetname.Matches(name, iqn) {
				hits = append(hits, iqn)
			}
		}
	})
	switch len(hits) {
	case 1:
		return hits[0], nil
	case 0:
		return "", api.Errorf(api.CodeNotFound, "clusteradm target list", "target %q not found", name)
	}
	slices.Sort(hits)
	return "", api.Errorf(api.CodeConflict, "", "target name %s is ambiguous (%s): specify the full name", name,
		strings.Join(hits, " or "))
}
