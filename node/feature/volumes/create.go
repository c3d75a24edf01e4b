package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
)

// creation is a request for a new volume, which the steps of create check and complete.
type creation struct {
	api.VolumeCreate
	who    api.Principal
	nodes  []string   // Node as a list
	labels api.Labels // Labels, or nil
	lv     string     // storage.NewVolume.LV
	naa    string     // WWID as in storage.Identity
	// defaultReplicas is set if Replicas is the cluster's default, which matches any existing volume.
	defaultReplicas bool
	// noMinReplicas is set for the commands that have no --min-replicas.
	noMinReplicas bool
	// reserveLater is set if the caller tries to reserve the space once the volume exists.
	reserveLater bool
	// loaded is set if an image or a backup fills the volume.
	loaded bool
	// target is the IQN of the target in which the volume gets a LUN, or empty.
	target string
	// id is the UUID of the new volume, or zero for a random one.
	id uuid.UUID
	// checkNodes may refuse the chosen nodes. It may be nil.
	checkNodes func(nodes []string) error

	// sourceOwner is the tenant of the volume that is cloned or restored, or empty.
	sourceOwner string
	// restoredFrom is storage.NewVolume.RestoredFrom.
	restoredFrom string

	source *storage.Source // the resolved Source, unless the volume exists
	near   []string        // the online nodes that have the snapshot of source
}

func (m *Creator) volumeCreate(ctx context.Context, who api.Principal, q api.VolumeCreate) (api.Volume, error) {
	c := creation{VolumeCreate: q}
	v, err := m.create(ctx, who, &c, func(nv storage.NewVolume) fsm.Command {
		return storage.VolumeCreate{Request: c.RequestID, Volume: nv}
	})
	if err != nil {
		return api.Volume{}, err
	}
	p := m.View(ctx)
	a, err := showVolume(p, c.who, v.Config.UUID)
	a.Warning = advice.JoinWarnings(m.creationWarning(p, &a), c.ownerWarning())
	return a, err
}

// create creates a volume with the given command, or finds the volume that the request repeats. It
// returns when the volume is ready.
func (m *Creator) create(ctx context.Context, who api.Principal, c *creation,
	command func(storage.NewVolume) fsm.Command) (*storage.Volume, error) {
	if err := c.authorize(who); err != nil {
		return nil, err
	}
	if err := m.complete(ctx, c); err != nil {
		return nil, err
	}
	v, err := c.repeats(m.Storage())
	if err != nil {
		return nil, err
	}
	if v == nil {
		if v, err = m.createNew(ctx, c, command); err != nil {
			return nil, err
		}
	}
	return v, m.awaitReady(ctx, v, c.MinReplicas)
}

// createNew admits, places and records a volume that does not exist yet.
func (m *Creator) createNew(ctx context.Context, c *creation, command func(storage.NewVolume) fsm.Command) (*storage.Volume, error) {
	if err := m.admit(ctx, c); err != nil {
		return nil, err
	}
	release, err := m.openSource(ctx, c)
	if err != nil {
		return nil, err
	}
	defer release()
	nv, err := m.place(ctx, c)
	if err != nil {
		return nil, err
	}
	return m.record(ctx, c, nv, command)
}

// admit refuses a volume whose tenant does not exist or has no quota left, or whose name is that of a lost volume.
func (m *Creator) admit(ctx context.Context, c *creation) error {
	if c.Tenant != "" && !m.catalog.TenantExists(c.Tenant) {
		return tenantNotFound(c.Tenant)
	}
	if err := m.refuseLostName(ctx, c); err != nil {
		return err
	}
	return allowance.AdmitVolume(ctx, &m.Deps, c.Tenant, c.Name, c.Size, c.source)
}

// errRepeated reports that a concurrent request has just created the same volume.
var errRepeated = errors.New("the volume exists")

// record commits a new volume to the cluster state. If a concurrent request has created the same volume, record returns
// that volume.
func (m *Creator) record(ctx context.Context, c *creation, nv storage.NewVolume,
	command func(storage.NewVolume) fsm.Command) (*storage.Volume, error) {
	if err := m.prepareEncryption(ctx, &nv); err != nil {
		return nil, err
	}
	err := m.catalog.applyNamed(ctx, command(nv), func(s *storage.Machine) error {
		if v, err := c.repeats(s.Shared()); v != nil || err != nil {
			return cmp.Or(err, errRepeated)
		}
		return checkName(s, c.who, c.Name, c.Tenant, "choose another name")
	})
	// After a change of leader, the state machine may be the first to see the existing volume.
	if err == nil || errors.Is(err, errRepeated) || errors.Is(err, fsm.ErrExists) {
		if v, differs := c.repeats(m.Storage()); v != nil || differs != nil {
			return v, differs
		}
	}
	if err == nil || errors.Is(err, errRepeated) {
		err = api.Errorf(api.CodeNotFound, "clusteradm volume list", "the volume was deleted while it was being created")
	}
	return nil, err
}

// repeats returns the volume that the request repeats, by its request ID or by if_not_exists. It
// returns nil if the name is free, and an error if the volume is not what the request describes.
func (c *creation) repeats(s *storage.State) (*storage.Volume, error) {
	v, byRequest := s.Volumes[s.MadeBy(c.RequestID)], true
	if v == nil {
		v, byRequest = s.VolumeByName(c.Name), false
	}
	if v == nil {
		return nil, nil
	}
	show := advice.Run("volume show %s", v.Name)
	switch {
	case !c.who.Sees(v.Owner):
		return nil, api.Errorf(api.CodeExists, "choose another name", "volume name %s is not available", c.Name)
	case v.Name != c.Name:
		return nil, api.Errorf(api.CodeConflict, show, "create volume %s: the same request ID created volume %s",
			c.Name, v.Name).
			WithReason(api.ReasonMismatch)
	case !byRequest && !c.IfNotExists:
		return nil, api.Errorf(api.CodeExists, show,
			"create volume %s: a volume with this name already exists (state: %s)", c.Name, v.State)
	case v.State == storage.Removing:
		return nil, api.Errorf(api.CodeConflict, show, "volume %s is being deleted; repeat the request when it is gone", c.Name)
	}
	if d := append(c.differences(v), c.sourceDifferences(s, v)...); len(d) > 0 {
		return nil, api.Errorf(api.CodeConflict, show, "volume %s already exists with different parameters: %s", c.Name,
			strings.Join(d, "; ")).
			WithReason(api.ReasonMismatch)
	}
	return v, nil
}

// differences describes how v differs from the request. Additional labels are not a difference,
// and neither are the nodes, because replicas move.
func (c *creation) differences(v *storage.Volume) (out []string) {
	compare := func(what string, has, wanted any) {
		if has != wanted {
			out = append(out, fmt.Sprintf("%s is %#v, not %#v", what, has, wanted))
		}
	}
	compare("the size in bytes", v.Config.Size, c.Size)
	compare("the block size", v.Config.BlockSize, c.BlockSize)
	compare("integrity", v.Integrity, c.Integrity)
	compare("encryption", v.Encrypted, c.Encrypted)
	if c.Reserved {
		compare("reserved", v.IsReserved(), true)
	}
	if c.MinInSync > 0 {
		compare("the minimum of in-sync replicas", max(v.Config.MinInSync, 1), c.MinInSync)
	}
	if c.naa != "" {
		compare("the WWID", v.Identity.WWID(), "3"+c.naa)
	}
	if c.Serial != "" {
		compare("the serial number", v.Identity.Serial, c.Serial)
	}
	compare("the backing store", v.Store, c.Store)
	compare("the tenant", v.Owner, c.Tenant)
	if has := len(v.Config.Members()) - len(v.Replacing); c.Replicas > 0 && !c.defaultReplicas && c.Replicas != has+v.Short {
		compare("the number of replicas", has, c.Replicas)
	}
	for _, key := range slices.Sorted(maps.Keys(c.labels)) {
		if value, set := v.Labels[key]; set {
			compare("label "+key, value, c.labels[key])
		} else {
			out = append(out, "label "+key+" is not set")
		}
	}
	return out
}

// creationWarning returns the warnings to show to the creator of a volume.
func (m *Creator) creationWarning(p status.View, v *api.Volume) string {
	var state string
	switch {
	case v.Health == api.HealthFaulted:
		state = "the volume is not available: " + v.Cause
	case len(v.ISR) < len(v.Replicas):
		state = syncWarning(v, status.Nodes(p))
	}
	if node := m.stores.NodeWithoutDisk(); node != "" {
		state = advice.JoinWarnings(state, "the data disk of "+node+" is not mounted, so a lost volume with this name would go unnoticed")
	}
	return advice.JoinWarnings(state, m.catalog.thinWarning(v, 0), cacheWarning(v), voteWarning(VotersIn(p), len(v.Replicas)))
}

// syncWarning returns the warning for a new volume whose replicas are not all in sync.
func syncWarning(v *api.Volume, nodes []api.Node) string {
	others := "are being synchronized"
	for _, node := range v.Replicas {
		online := slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Name == node && n.State == api.NodeOnline })
		if !online && !slices.Contains(v.ISR, node) {
			others = "will be synchronized when their nodes are online"
		}
	}
	return fmt.Sprintf("the volume is degraded: %d of its %d replicas are in sync, and the others %s",
		len(v.ISR), len(v.Replicas), others)
}
