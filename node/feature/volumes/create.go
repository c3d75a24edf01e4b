package volumes

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
)

// creation is a request for a new volume, which prepare checks and completes.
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
	if err := m.prepare(ctx, who, c); err != nil {
		return nil, err
	}
	v, err := c.repeats(m.Storage())
	if v == nil && err == nil {
		v, err = m.record(ctx, c, command)
	}
	if err != nil {
		return nil, err
	}
	if v.State == storage.Ready {
		m.catalog.AwaitServed(ctx, v.Config.UUID)
		return v, nil
	}
	if err := m.waitVolume(ctx, v.Config.UUID, c.MinReplicas); err != nil || !v.IsReserved() {
		return v, err
	}
	_ = m.catalog.awaitReserve(ctx, v) // only the metadata is left to allocate, and status reports a failure
	return v, nil
}

// prepare checks that the caller may make the request, validates it and fills in its defaults.
// Replicas stays 0 if neither the request nor the cluster has a number, and then matches any existing volume.
func (m *Creator) prepare(ctx context.Context, who api.Principal, c *creation) (err error) {
	c.who = who
	switch {
	case c.who.Tenant != "" && c.Node != "":
		return api.Errorf(api.CodeDenied, "omit --node",
			"%v may not choose the nodes of a volume: the operator role is required", c.who).WithReason(api.ReasonRole)
	case c.who.Tenant == "" && c.Tenant != "":
		if err := c.who.Require(api.RoleAdmin, "create a volume for a tenant"); err != nil {
			return err
		}
	}
	if c.Tenant, err = tenantFor(c.who, c.Tenant); err != nil {
		return err
	}
	if err := m.applyDefaults(c); err != nil {
		return err
	}
	if err := cmp.Or(checkEncryption(&c.VolumeCreate), c.checkReserve(), c.parseIdentity(), c.checkMinInSync()); err != nil {
		return err
	}
	if c.Source != nil && c.Store != "" {
		return api.Errorf(api.CodeUsage, "", "create volume %s: a clone cannot use an existing backing store", c.Name)
	}
	if c.lv, err = m.stores.probeStore(ctx, who, &c.VolumeCreate); err != nil {
		return err
	}
	if c.RequestID, err = requestID(c.who.Tenant, c.RequestID); err != nil {
		return err
	}
	if c.Labels != nil {
		c.labels = *c.Labels
	}
	if err := cmp.Or(storage.CheckOwnedName(c.Name, c.Tenant), storage.CheckLabels(c.labels)); err != nil {
		return api.Errorf(api.CodeUsage, "clusteradm volume create --help", "%v", err)
	}
	if c.Source != nil {
		if err := c.prepareSource(m.Storage()); err != nil {
			return err
		}
	}
	m.inheritOwner(c)
	c.BlockSize = cmp.Or(c.BlockSize, 512)
	switch replicas := max(c.Replicas, 1); {
	case c.BlockSize != 512 && c.BlockSize != 4096:
		return api.Errorf(api.CodeUsage, "", "invalid block size %d: must be 512 or 4096", c.BlockSize)
	case replicas > maxReplicas:
		return api.Errorf(api.CodeUsage, "", "invalid number of replicas %d: must be 1 to %d", replicas, maxReplicas)
	case c.MinReplicas < 0 || c.MinReplicas > replicas:
		return api.Errorf(api.CodeUsage, "", "invalid min_replicas %d: must be between 1 and the number of replicas, %d",
			c.MinReplicas, replicas)
	case c.MinReplicas == replicas:
		c.MinReplicas = 0
	}
	if err := checkSize(c.Size); err != nil {
		return err
	}
	c.Size = roundUp(c.Size, c.BlockSize)
	c.nodes = strings.FieldsFunc(c.Node, func(r rune) bool { return r == ',' })
	return nil
}

// maxRequestID is the longest request ID of a creation, in bytes.
const maxRequestID = 256

// requestID returns the ID under which a request is recorded. Each tenant has IDs of its own, so
// that it can neither probe nor occupy those of other callers.
func requestID(tenant, given string) (string, error) {
	switch {
	case len(given) > maxRequestID:
		return "", api.Errorf(api.CodeUsage, "", "invalid request_id: must be at most %d bytes", maxRequestID)
	case given == "":
		return uuid.NewString(), nil
	case tenant != "":
		return "tenant:" + tenant + ":" + given, nil
	}
	return given, nil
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

// errRepeated reports that a concurrent request has just created the same volume.
var errRepeated = errors.New("the volume exists")

// record places a new volume and records it in the cluster state.
func (m *Creator) record(ctx context.Context, c *creation, command func(storage.NewVolume) fsm.Command) (*storage.Volume, error) {
	if c.Tenant != "" && !m.catalog.TenantExists(c.Tenant) {
		return nil, tenantNotFound(c.Tenant)
	}
	if err := m.refuseLostName(ctx, c); err != nil {
		return nil, err
	}
	if err := allowance.AdmitVolume(ctx, &m.Deps, c.Tenant, c.Name, c.Size, c.source); err != nil {
		return nil, err
	}
	release, err := m.openSource(ctx, c)
	if err != nil {
		return nil, err
	}
	defer release()
	nodes, absent, err := m.place(ctx, c)
	if err != nil {
		return nil, err
	}
	id := uuid.New()
	if c.Reserved {
		if err := m.catalog.keepDeleted(id.String(), c.Size, nodes); err != nil {
			return nil, err
		}
	}
	identity, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		return nil, err
	}
	nv := storage.NewVolume{Name: c.Name, Identity: identity.Import(c.naa, c.Serial), Store: c.Store, Integrity: c.Integrity,
		LV: c.lv, Owner: c.Tenant, Labels: c.labels, Absent: absent, Encrypted: c.Encrypted, Source: c.source, Reserved: c.Reserved,
		Config: replica.Config{UUID: id.String(), Size: c.Size, BlockSize: c.BlockSize, Epoch: 1, Primary: nodes[0],
			ISR: nodes, Lineage: uuid.NewString(), MinInSync: storage.StoredMinInSync(c.MinInSync)}}
	err = placement.RefuseLUN(m.catalog.ReplicaView(), c.target, &storage.Volume{Name: nv.Name, LV: nv.LV, Config: nv.Config})
	if err != nil {
		return nil, err
	}
	if err := m.prepareEncryption(ctx, &nv); err != nil {
		return nil, err
	}
	err = m.catalog.applyNamed(ctx, command(nv), func(s *storage.Machine) error {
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

// place returns the nodes that create a replica now, the primary first, and the nodes that get
// their replica when they return. It waits for nodes that are starting, so that a volume can be
// created immediately after the cluster.
func (m *Creator) place(ctx context.Context, c *creation) (nodes, absent []string, err error) {
	for end := m.Clock.Now().Add(placement.Settle); ; {
		spots, vols := m.Lead.StorageNodes()
		if c.target != "" {
			spots = m.Lead.Paths().ForLUN(c.target, spots)
		}
		var lost []placement.StorageNode
		if c.MinReplicas > 0 {
			lost = placement.StorageNodes(m.lostStorageNodes(), vols)
		}
		nodes, absent, err = c.choose(spots, lost)
		if err == nil && len(absent) == 0 {
			return c.avoidSilent(spots, nodes, func(node string) bool { return m.stores.responds(ctx, node) }), nil, nil
		}
		if !slices.ContainsFunc(spots, func(s placement.StorageNode) bool { return s.Starting }) ||
			m.Clock.Now() >= end || m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return nodes, absent, c.explainNoNodes(err)
		}
	}
}

// choose selects the nodes for place. The lost nodes can only be among the absent ones.
func (c *creation) choose(spots, lost []placement.StorageNode) (nodes, absent []string, err error) {
	n, size := max(c.Replicas, 1), c.Size
	if c.Store != "" {
		size = 0 // the volume needs no space in the directory for volumes
	}
	among := func(spots []placement.StorageNode) ([]string, []string, error) {
		if c.MinReplicas > 0 {
			return placement.ChooseAtLeast(slices.Concat(spots, lost), c.preferredNodes(spots, n), n, c.MinReplicas, size)
		}
		nodes, err := placement.Choose(spots, c.preferredNodes(spots, n), n, size)
		return nodes, nil, err
	}
	if c.reserveLater {
		spots = placement.PreferReservable(spots, size)
	}
	// An error that has nothing to do with the reservation takes precedence.
	if nodes, absent, err = among(spots); err != nil || !c.Reserved {
		return nodes, absent, err
	}
	if nodes, absent, err = among(placement.Reservable(spots, c.nodes, size)); err != nil {
		err = api.Errorf(api.CodeConflict, "check the free space with clusteradm node capacity, or omit --reserve",
			"create volume %s: not enough free space to reserve %s on %d of the online storage nodes",
			c.Name, status.Bytes(size), n)
	}
	return nodes, absent, err
}

// explainNoNodes gives an error about too few nodes the advice that the caller can follow. It
// returns any other error unchanged.
func (c *creation) explainNoNodes(err error) error {
	if err == nil || api.AsError(err).Reason != api.ReasonNoNodes {
		return err
	}
	refusal := *api.AsError(err)
	if c.who.Tenant != "" {
		refusal.Next = "clusteradm capacity, which shows how many nodes are online"
	}
	if c.defaultReplicas {
		refusal.Message += fmt.Sprintf("; the cluster's default is --replicas %d", c.Replicas)
	}
	switch {
	case c.Replicas <= 1 || c.MinReplicas > 0 || c.Store != "":
	case c.noMinReplicas:
		refusal.Next += "; while a node is down, use fewer --replicas, and add the others later"
	default:
		refusal.Next += "; while a node is down, add --min-replicas"
	}
	return &refusal
}

// lostStorageNodes returns the storage nodes that were evicted or fenced, and may return.
func (m *Creator) lostStorageNodes() map[string]placement.StorageNode {
	lost := map[string]placement.StorageNode{}
	m.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Roles.Storage && (r.Status == members.Evicted || r.Status == members.Fenced) {
				lost[r.Name] = placement.StorageNode{Node: r.Name}
			}
		}
	})
	return lost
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
