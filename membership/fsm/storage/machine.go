package storage

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Members is the interface that this state machine needs from state machine 1 (members).
type Members interface {
	IsStorage(node string) bool // active member with the storage role
}

// formats is implemented by a Members that reports the active cluster format. Format 1 is assumed
// otherwise.
type formats interface{ Format() uint32 }

// Reservations is the interface that this state machine needs from state machine 4 (persistent
// reservations).
type Reservations interface {
	// VolumeGone deletes the reservations of a volume that was removed.
	VolumeGone(uuid string)
}

// Machine is sub-machine 3. It has no lock of its own, because fsm.FSM holds one.
//
// Records are copy-on-write. A command never modifies a record that is in the state, but replaces
// it with a copy (see the methods volume and target). Readers can therefore share the records (see
// Shared), and changing one of a thousand volumes copies only that record.
type Machine struct {
	s        *State
	members  Members
	reserved Reservations
	tenants  Tenants
	users    Users

	shared atomic.Pointer[State] // cached view of s for readers; nil after s has changed
	// endedTombstones counts the tombstones that this process has ended. Only the invariants read it.
	endedTombstones int
}

// New returns a state machine with empty state. Call Bind before the first Apply.
func New(m Members) *Machine { return &Machine{s: newState(), members: m} }

// Bind sets the reservations state machine, which in turn depends on this one.
func (m *Machine) Bind(r Reservations) { m.reserved = r }

// Serving returns the primary and the epoch of a volume. It implements pr.Volumes.
func (m *Machine) Serving(uuid string) (primary string, epoch uint64, ok bool) {
	v := m.s.Volumes[uuid]
	if v == nil {
		return "", 0, false
	}
	return v.Config.Primary, v.Config.Epoch, true
}

// State returns a deep copy of the state. Call it inside fsm.FSM.View.
func (m *Machine) State() *State { return m.s.Clone() }

// Shared is like State but much cheaper, because the result shares its records with the state
// machine. The returned records and maps never change, and the caller must not modify them. Call it
// inside fsm.FSM.View.
func (m *Machine) Shared() *State {
	x := m.shared.Load()
	if x == nil {
		s := *m.s
		s.Volumes, s.Targets, s.Gone = maps.Clone(s.Volumes), maps.Clone(s.Targets), maps.Clone(s.Gone)
		s.Accounts, s.Workers, s.Deleted = maps.Clone(s.Accounts), maps.Clone(s.Workers), maps.Clone(s.Deleted)
		s.Discovery = s.Discovery.Clone()
		x = &s
		m.shared.Store(x)
	}
	s := *x
	return &s
}

// changed invalidates the cached view. It must be called after every write to the state.
func (m *Machine) changed() { m.shared.Store(nil) }

// SealingKey returns State.SealingKey without copying the state, because it is called on every
// change.
func (m *Machine) SealingKey() string { return m.s.SealingKey() }

// Volume returns a copy of the volume with the given UUID. Call it inside fsm.FSM.View.
func (m *Machine) Volume(uuid string) (Volume, bool) {
	v := m.s.Volumes[uuid]
	if v == nil {
		return Volume{}, false
	}
	return v.Clone(), true
}

// Gone reports whether a volume is deleted, and some node may still have a replica of it.
func (m *Machine) Gone(uuid string) bool { return m.s.Gone[uuid] != nil || m.s.Deleted[uuid] != nil }

// NodeUse implements fsm.NodeUser.
func (m *Machine) NodeUse(node string, step fsm.NodeStep) (why, next string) {
	if vols := m.NodeUsers(node); step == fsm.NodeGoes && len(vols) > 0 {
		return fmt.Sprintf("the node holds replicas of the volumes %v", vols), "remove or move those replicas first"
	}
	if disks := m.disksOf(node); step == fsm.NodeLeaves && len(disks) > 0 {
		return fmt.Sprintf("the node has the disks %v attached", disks),
			"run " + advice.Run("disk detach %s", disks[0]) + ", on " + node
	}
	return "", ""
}

// NodeUsers returns the sorted names of the volumes that have a replica on node.
func (m *Machine) NodeUsers(node string) []string {
	var out []string
	for _, v := range m.s.Volumes {
		if slices.Contains(v.Config.Members(), node) {
			out = append(out, v.Name)
		}
	}
	slices.Sort(out)
	return out
}

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Storage }

// Version implements fsm.Machine. Version 2 added accounts, target parameters and backing stores.
// Version 3 added replicas on several nodes, and workers. Version 4 added the state that the
// commands of cluster format 2 store. Version 5 added the state of cluster format 4, and version 6 that
// of cluster format 5.
func (*Machine) Version() uint32 { return 6 }

// SectionVersion implements fsm.Sectioned.
func (*Machine) SectionVersion(format uint32) uint32 {
	if format < 2 {
		return 3
	}
	if format < 4 {
		return 4
	}
	if format < 5 {
		return 5
	}
	return 6
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	install, err := fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		if s.Volumes == nil || s.Targets == nil || s.Gone == nil {
			return fmt.Errorf("the volumes, targets or gone field is missing")
		}
		if version < 3 { // each volume had one replica, on the primary
			for _, v := range s.Volumes {
				if v.State != Creating {
					v.Copies = []string{v.Config.Primary}
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return func() { install(); m.changed() }, nil
}

// applier is a command that has its handler as a method.
type applier interface {
	apply(m *Machine, index uint64) (any, error)
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	defer m.changed()
	switch c := cmd.(type) {
	case *VolumeCreate:
		return m.volumeCreate(index, c)
	case *VolumeReady:
		return m.volumeReady(index, c)
	case *VolumeCAS:
		return m.volumeCAS(index, c)
	case *VolumeRemove:
		return m.volumeRemove(index, c)
	case *VolumeRemoved:
		return m.volumeRemoved(index, c)
	case *TargetCreate:
		return m.targetCreate(index, c)
	case *TargetDelete:
		return m.targetDelete(c)
	case *LunCreate:
		return m.lunCreate(index, c)
	case *LunDelete:
		return m.lunDelete(c)
	case *LunCreateVolume:
		return m.lunCreateVolume(index, c)
	case *ACLSet:
		return m.acl(c.Target, func(*ACL) (ACL, error) { return c.ACL, nil })
	case *ACLAdd:
		return m.acl(c.Target, func(a *ACL) (ACL, error) {
			accounts := maps.Clone(a.Accounts)
			if accounts == nil {
				accounts = map[string]string{}
			}
			maps.Copy(accounts, c.ACL.Accounts)
			return CanonicalACL(ACL{
				Open:       a.Open || c.ACL.Open,
				Closed:     a.Closed,
				Initiators: slices.Concat(a.Initiators, c.ACL.Initiators),
				CIDRs:      slices.Concat(a.CIDRs, c.ACL.CIDRs),
				Accounts:   accounts,
			})
		})
	case *ACLRemove:
		return m.acl(c.Target, func(a *ACL) (ACL, error) { return aclWithout(c.Target, *a, c.ACL) })
	case *AccountCreate:
		return m.accountCreate(index, c)
	case *AccountDelete:
		return m.accountDelete(c)
	case *AccountBind:
		return m.accountBind(c)
	case *AccountUnbind:
		return m.accountUnbind(c)
	case *TargetSet:
		return m.targetSet(c)
	case *LunSet:
		return m.lunSet(c)
	case *VolumePrefer:
		return m.volumePrefer(index, c)
	case *VolumeResize:
		return m.volumeResize(index, c)
	case *ReplicaAdd:
		return m.replicaAdd(index, c)
	case *ReplicaRemove:
		return m.replicaRemove(index, c)
	case *ReplicaErased:
		return m.replicaErased(index, c)
	case *VolumeForce:
		return m.volumeForce(index, c)
	case *WorkerSet:
		return m.workerSet(c)
	case *VolumeAges:
		return m.volumeAges(c)
	case *VolumeUndelete:
		return m.volumeUndelete(index, c)
	case *VolumePurge:
		return m.volumePurge(index, c)
	case *VolumeAdopt:
		return m.volumeAdopt(index, c)
	case *ReplicasFound:
		return m.replicasFound(index, c)
	case *VolumeMove:
		return m.volumeMove(index, c)
	case *VolumeLimit:
		return m.volumeLimit(index, c)
	case *VolumeCache:
		return m.volumeCache(index, c)
	case *VolumeReserve:
		return m.volumeReserve(index, c)
	case *VolumeLabels:
		return m.volumeLabels(index, c)
	case *VolumeRename:
		return m.volumeRename(index, c)
	case *DiskAttach:
		return m.diskAttach(index, c)
	case *DiskDetach:
		return m.diskDetach(index, c)
	case applier:
		return c.apply(m, index)
	}
	return nil, fmt.Errorf("storage: command %T has no handler", cmd)
}

// volume replaces a volume's record with a copy and returns that copy, which the caller may modify.
// A command calls it once.
func (m *Machine) volume(op, uuid string) (*Volume, error) {
	if v := m.s.Volumes[uuid]; v != nil {
		return m.s.renewVolume(v), nil
	}
	return nil, noSuchVolume(op, uuid)
}

func noSuchVolume(op, uuid string) error {
	return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: uuid, Why: "no such volume", Next: "run clusteradm volume list"}
}

// target is like volume, but for a target.
func (m *Machine) target(op, iqn string) (*Target, error) {
	if t := m.s.Targets[iqn]; t != nil {
		if err := m.checkNotDiskTarget(op, t); err != nil {
			return nil, err
		}
		return m.s.renewTarget(t), nil
	}
	return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: iqn, Why: "no such target",
		Next: "run clusteradm target list"}
}

// checkNew returns an error if the volume n cannot be created.
func (m *Machine) checkNew(n *NewVolume) error {
	const op = "create volume"
	if old := m.s.VolumeByName(n.Name); old != nil {
		return &fsm.Error{Kind: fsm.KindExists, Op: op, Object: n.Name,
			Why:  "a volume with this name already exists and is " + string(old.State),
			Next: "run " + advice.Run("volume show %s", n.Name)}
	}
	if m.s.Volumes[n.Config.UUID] != nil || m.Gone(n.Config.UUID) {
		return &fsm.Error{Kind: fsm.KindExists, Op: op, Object: n.Name, Why: "UUID " + n.Config.UUID + " is or was in use"}
	}
	if err := m.s.checkIdentity(op, n); err != nil {
		return err
	}
	v := m.s.VolumeOfLV(n.LV)
	if v == nil {
		v = m.s.VolumeOn(n.Store, n.Config.Primary)
	}
	if v != nil {
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: n.Name,
			Why:  n.Store + " on " + v.Config.Primary + " is already the backing store of volume " + v.Name,
			Next: "run " + advice.Run("volume show %s", v.Name)}
	}
	for _, node := range n.Config.ISR {
		if !m.members.IsStorage(node) {
			return &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonNoNodes, Op: op, Object: n.Name,
				Why: "node " + node + " is not a cluster member with the storage role", Next: "run clusteradm node list"}
		}
	}
	return nil
}

// checkCreate is checkNew for a volume that counts against its owner's quota.
func (m *Machine) checkCreate(n *NewVolume) error {
	return first(m.checkNew(n), m.s.checkSource(n), m.checkQuota("create volume", n.Name, n.Owner, n.Config.Size, true))
}

func (m *Machine) put(index uint64, request string, n *NewVolume) *Volume {
	v := &Volume{
		Name: n.Name, State: Creating, Identity: n.Identity, Config: n.Config.Clone(),
		Created: index, Changed: index, Request: request, Store: n.Store, Integrity: n.Integrity, LV: n.LV,
		Encrypted: n.Encrypted,
		Owner:     n.Owner, Loading: n.Loading, RestoredFrom: n.RestoredFrom,
	}
	if len(n.Labels) > 0 {
		v.Labels = maps.Clone(n.Labels)
	}
	if n.Reserved {
		v.Reserve = Reserve{Bytes: n.Config.Size, Index: index}
	}
	v.startFrom(n.Source)
	v.SourceAccess = m.sourceAccess(v)
	if len(n.Absent) > 0 {
		// The absent nodes join in the second epoch, exactly as if ReplicaAdd had added them. They
		// are outside the in-sync set, so they cannot serve before the primary has filled them.
		c := v.Config.Clone()
		for _, node := range n.Absent {
			c.Others = append(c.Others, replica.Other{Node: node, State: core.NewCopy, Since: c.Epoch + 1})
		}
		v.changeTo(index, fmt.Sprintf("absent@%d", index), c)
	}
	m.s.Volumes[v.Config.UUID] = v
	m.purgeOverwritten(index, n)
	return v
}

// volumeOfRequest returns the volume that request created, or nil. A request ID creates at most one
// volume, and reusing the ID for another volume is refused. Otherwise the result of the search
// would depend on map iteration order.
func (m *Machine) volumeOfRequest(op, request, name string) (*Volume, error) {
	for _, v := range m.s.Volumes {
		if v.Request != request {
			continue
		}
		if v.Name != name {
			return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: name,
				Why: "request ID " + request + " was already used to create volume " + v.Name}
		}
		return v, nil
	}
	return nil, nil
}

func (m *Machine) volumeCreate(index uint64, c *VolumeCreate) (any, error) {
	v, err := m.volumeOfRequest("create volume", c.Request, c.Volume.Name)
	if err != nil {
		return nil, err
	}
	if v != nil {
		return v.Clone(), nil
	}
	if err := m.checkCreate(&c.Volume); err != nil {
		return nil, err
	}
	v = m.put(index, c.Request, &c.Volume)
	m.inheritFromSource(index, v)
	return v.Clone(), nil
}

func (m *Machine) volumeReady(index uint64, c *VolumeReady) (any, error) {
	const op = "finish creation of volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if c.AtLeast != 0 {
		if v.ReadyWith(c.AtLeast) {
			v.State, v.Changed = Ready, index
		}
		return v.Clone(), nil
	}
	node := cmp.Or(c.Node, v.Config.Primary)
	// Another command may have raised the epoch since this member read the record, so an older
	// epoch is accepted. A report from before the node became a member is refused, because it
	// refers to an earlier replica on that node.
	since := uint64(1)
	if o := v.Config.Other(node); o != nil {
		since = o.Since
	}
	switch {
	case c.Epoch < since || c.Epoch > v.Config.Epoch:
		return nil, epochConflict(op, v, c.Epoch)
	case v.State == Removing:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is " + string(v.State)}
	case !slices.Contains(v.Config.Members(), node):
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: node + " has no replica of the volume"}
	}
	if v.Made(node) {
		return v.Clone(), nil
	}
	v.Copies, v.Changed = append(v.Copies, node), index
	if v.ReadyWith(1) {
		v.State = Ready
	}
	return v.Clone(), nil
}

// ReadyWith reports whether the volume is being created, has at least n in-sync members, and all of
// these have created their replica.
func (v *Volume) ReadyWith(n int) bool {
	isr := v.Config.ISR
	return v.State == Creating && len(isr) >= n && !slices.ContainsFunc(isr, func(node string) bool { return !v.Made(node) })
}

func epochConflict(op string, v *Volume, want uint64) error {
	return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
		Why:  fmt.Sprintf("the volume's epoch is %d, not %d", v.Config.Epoch, want),
		Next: "run " + advice.Run("volume status %s", v.Name)}
}

func (m *Machine) volumeCAS(index uint64, c *VolumeCAS) (any, error) {
	const op = "change volume"
	v, err := m.volume(op, c.Config.UUID)
	if err != nil {
		return nil, err
	}
	if v.LastCAS == c.Request {
		return v.Clone(), nil
	}
	if v.Config.Epoch != c.Epoch {
		return nil, epochConflict(op, v, c.Epoch)
	}
	if why := m.checkCAS(v, cmp.Or(c.By, v.Config.Primary), &c.Config); why != "" {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: why}
	}
	m.beginHistory(v)
	v.changeTo(index, c.Request, c.Config)
	if c.LostWrites {
		v.WriteLoss = &WriteLoss{Epoch: v.Config.Epoch}
	}
	return v.Clone(), nil
}

func (m *Machine) volumeRemove(index uint64, c *VolumeRemove) (any, error) {
	const op = "remove volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if c.IfHidden && !v.IsHidden() {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume was undeleted in the meantime"}
	}
	if c.Hide && v.Owner != "" && v.State == Ready && v.HasKeepingSnapshot() && v.HeldSnapshot() == nil {
		return m.hide(index, v)
	}
	if err := m.enforce(OpDelete, v); err != nil {
		return nil, err
	}
	if s := v.HeldSnapshot(); s != nil {
		return nil, heldError(op, v, s)
	}
	if v.setRetention(c); v.State != Removing {
		v.State, v.Changed = Removing, index
	}
	return v.Clone(), nil
}

func (m *Machine) volumeRemoved(index uint64, c *VolumeRemoved) (any, error) {
	const op = "finish removal of volume"
	if g := m.s.Gone[c.UUID]; g != nil {
		return cloneGone(g), nil
	}
	if v := m.s.Deleted[c.UUID]; v != nil {
		return cloneGone(v.gone(v.Kept.Index)), nil
	}
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	switch {
	case v.Config.Epoch != c.Epoch:
		return nil, epochConflict(op, v, c.Epoch)
	case v.State != Removing:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is " + string(v.State)}
	}
	g := v.gone(index)
	delete(m.s.Volumes, c.UUID)
	if v.Kept == nil || m.format() < FormatWithKeptReservations {
		m.reserved.VolumeGone(c.UUID)
	}
	if v.Kept != nil {
		m.retainDeleted(index, v)
	} else {
		m.s.Gone[c.UUID] = g
	}
	return cloneGone(g), nil
}

func cloneGone(g *Gone) Gone {
	c := *g
	c.Members = slices.Clone(g.Members)
	return c
}

func (m *Machine) targetCreate(index uint64, c *TargetCreate) (any, error) {
	const op = "create target"
	if t := m.s.Targets[c.IQN]; t != nil {
		if t.Request == c.Request {
			return t.Clone(), nil
		}
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: c.IQN, Why: "this target already exists"}
	}
	used := map[int]bool{}
	for _, t := range m.s.Targets {
		used[t.TID] = true
	}
	tid := c.TID
	if tid != 0 && used[tid] {
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: c.IQN, Why: fmt.Sprintf("tid %d is in use", tid)}
	}
	if tid == 0 {
		for tid = 1; used[tid]; tid++ {
		}
	}
	if err := boundTo(c.IQN, &Auth{}, c.ACL.Accounts); err != nil {
		return nil, err
	}
	t := &Target{IQN: c.IQN, TID: tid, Alias: c.Alias, ACL: c.ACL.Clone(), LUNs: map[int]*LUN{}, Generation: m.next(),
		Created: index, Request: c.Request}
	m.s.Targets[c.IQN] = t
	return t.Clone(), nil
}

// next returns a new generation number. A number is never reused, even for the successor of a
// removed LUN or target.
func (m *Machine) next() uint64 {
	m.s.Generation++
	return m.s.Generation
}

func (m *Machine) targetDelete(c *TargetDelete) (any, error) {
	const op = "delete target"
	t, err := m.target(op, c.IQN)
	if err != nil {
		return nil, err
	}
	if len(t.LUNs) > 0 && !c.Force {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.IQN,
			Why:  fmt.Sprintf("the target still has LUNs (%d)", len(t.LUNs)),
			Next: "delete the LUNs first, or add --force (the volumes are kept)"}
	}
	delete(m.s.Targets, c.IQN)
	m.s.prunePaths(c.IQN)
	m.s.unbindDeleted(c.IQN)
	m.retire(slices.Collect(maps.Values(t.LUNs))...)
	m.next()
	return nil, nil
}

func (t *Target) lunOfRequest(request string) *LUN {
	for _, l := range t.LUNs {
		if l.Request == request {
			return l
		}
	}
	return nil
}

func (m *Machine) bind(t *Target, l LUN) LUN {
	l.Target, l.Generation = t.IQN, m.next()
	t.LUNs[l.Number] = &l
	t.Generation = l.Generation
	return l
}

func (m *Machine) lunCreate(index uint64, c *LunCreate) (any, error) {
	const op = "create lun"
	t, err := m.target(op, c.Target)
	if err != nil {
		return nil, err
	}
	if l := t.lunOfRequest(c.Request); l != nil {
		return *l, nil
	}
	v, err := m.volume(op, c.Volume)
	if err != nil {
		return nil, err
	}
	if v.State == Removing {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is being removed"}
	}
	if err := first(v.CheckNotHidden(op), v.checkLoaded(op)); err != nil {
		return nil, err
	}
	if err := m.enforce(OpExport, v); err != nil {
		return nil, err
	}
	n, err := m.lunNumber(op, t, c.Number, c.Volume)
	if err != nil {
		return nil, err
	}
	m.forgetLastHost(index, v)
	return m.bind(t, LUN{Number: n, Volume: c.Volume, ReadOnly: c.ReadOnly, Request: c.Request}), nil
}

func (m *Machine) lunDelete(c *LunDelete) (any, error) {
	const op = "delete lun"
	t, err := m.target(op, c.Target)
	if err != nil {
		return nil, err
	}
	l := t.LUNs[c.Number]
	if l == nil {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: c.Target,
			Why: fmt.Sprintf("LUN %d not found", c.Number), Next: "run clusteradm lun list"}
	}
	if c.Generation != 0 && l.Generation != c.Generation {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Target,
			Why: fmt.Sprintf("LUN %d has generation %d, not %d", c.Number, l.Generation, c.Generation)}
	}
	delete(t.LUNs, c.Number)
	m.retire(l)
	m.s.prunePaths(t.IQN)
	t.Generation = m.next()
	return *l, nil
}

func (m *Machine) lunCreateVolume(index uint64, c *LunCreateVolume) (any, error) {
	const op = "create lun"
	t, err := m.target(op, c.Target)
	if err != nil {
		return nil, err
	}
	old, err := m.volumeOfRequest(op, c.Request, c.Volume.Name)
	if err != nil {
		return nil, err
	}
	l := t.lunOfRequest(c.Request)
	switch {
	case l != nil && old != nil && l.Volume == old.Config.UUID:
		return Mapped{Volume: old.Clone(), LUN: *l}, nil
	case l != nil || old != nil:
		// Only the volume or only the LUN matches the request. Either the LUN has been deleted
		// since, or the request ID was used for something else.
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Volume.Name,
			Why: "request ID " + c.Request + " was used before"}
	}
	n, err := m.lunNumber(op, t, c.Number, c.Volume.Config.UUID)
	if err != nil {
		return nil, err
	}
	if err := m.checkCreate(&c.Volume); err != nil {
		return nil, err
	}
	v := m.put(index, c.Request, &c.Volume)
	m.inheritFromSource(index, v)
	return Mapped{Volume: v.Clone(),
		LUN: m.bind(t, LUN{Number: n, Volume: v.Config.UUID, ReadOnly: c.ReadOnly, Request: c.Request})}, nil
}

func (m *Machine) acl(iqn string, fn func(*ACL) (ACL, error)) (any, error) {
	t, err := m.target("change access list", iqn)
	if err != nil {
		return nil, err
	}
	a, err := fn(&t.ACL)
	if err != nil {
		return nil, err
	}
	if err := boundTo(iqn, &t.Auth, a.Accounts); err != nil {
		return nil, err
	}
	a.Closed = a.Closed && (len(a.Initiators) == 0) != (len(a.CIDRs) == 0) // ACLAdd and ACLRemove can end that state
	t.ACL, t.Generation = a.Clone(), m.next()
	return t.Clone(), nil
}

// boundTo returns an error if an access list entry names an account that is not bound to the
// target, because no initiator could log in through that entry.
func boundTo(iqn string, auth *Auth, accounts map[string]string) error {
	for _, initiator := range slices.Sorted(maps.Keys(accounts)) {
		if a := accounts[initiator]; !slices.Contains(auth.Incoming, a) {
			return &fsm.Error{Kind: fsm.KindRefused, Op: "change access list", Object: iqn,
				Why:  "account " + a + " of " + initiator + " is not bound to the target",
				Next: "run " + advice.Run("account bind %s %s", a, iqn)}
		}
	}
	return nil
}

func aclWithout(iqn string, a, b ACL) (ACL, error) {
	missing := func(s string) error {
		return &fsm.Error{Kind: fsm.KindNotFound, Op: "change access list", Object: iqn,
			Why: s + " is not in the access list", Next: "run " + advice.Run("acl list %s", iqn)}
	}
	out := a.Clone()
	if b.Open {
		out.Open = false
	}
	for _, s := range b.Initiators {
		i := slices.Index(out.Initiators, s)
		if i < 0 {
			return ACL{}, missing(s)
		}
		out.Initiators = slices.Delete(out.Initiators, i, i+1)
		if delete(out.Accounts, s); len(out.Accounts) == 0 {
			out.Accounts = nil
		}
	}
	for _, s := range b.CIDRs {
		i := slices.Index(out.CIDRs, s)
		if i < 0 {
			return ACL{}, missing(s)
		}
		out.CIDRs = slices.Delete(out.CIDRs, i, i+1)
	}
	return out, nil
}
