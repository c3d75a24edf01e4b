// Package storage is sub-machine 3 of the cluster state. It holds the volumes with their replica
// configuration and immutable identity, the targets, the LUN map and the access lists. The package
// is pure. The storage workers enforce the configuration from their own copy of the state.
package storage

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica"
)

// VolumeState is the lifecycle state of a volume.
type VolumeState string

// The states of a volume.
const (
	Creating VolumeState = "creating" // the nodes are creating the backing stores
	Ready    VolumeState = "ready"
	Removing VolumeState = "removing" // the primary drains I/O, then sends VolumeRemoved
)

// Identity holds the values by which initiators identify a volume. Only VolumeReplace changes it.
type Identity struct {
	// Product has 8 characters and is unique. It is the first half of the INQUIRY product ID, and
	// the volume's first name is the second half (see Volume.ProductID).
	Product string `json:"product"`
	NAA     string `json:"naa"`    // hex digits; type 6 with a locally administered OUI, unless Imported
	Serial  string `json:"serial"` // VPD 80h
	// Name is the name that the volume had before its first rename. It is empty if the volume has
	// that name now. Since FormatWithRename.
	Name string `json:"name,omitempty"`
	// Imported is set if a user has chosen NAA or Serial. Otherwise both follow from the volume's UUID.
	// Since FormatWithImportedIdentity.
	Imported bool `json:"imported,omitempty"`
	// UUID takes the place of the volume's own UUID in the identity, if the volume has taken part in a
	// VolumeReplace. Since FormatWithReplace.
	UUID string `json:"uuid,omitempty"`
}

// Volume is the record of a volume in the cluster state.
type Volume struct {
	Name     string         `json:"name"`
	State    VolumeState    `json:"state"`
	Identity Identity       `json:"identity"`
	Config   replica.Config `json:"config"`
	Created  uint64         `json:"created"`  // log index
	Changed  uint64         `json:"changed"`  // log index of the last change
	Request  string         `json:"request"`  // ID of the creating request
	LastCAS  string         `json:"last_cas"` // request ID of the last change to Config
	// Store is the backing store of the only replica (NewVolume.Store). Blockhouse never erases it.
	Store string `json:"store,omitempty"`
	// Integrity is true if the replicas keep checksums (NewVolume.Integrity).
	Integrity bool `json:"integrity,omitempty"`
	// Encrypted is true if the replicas are encrypted (NewVolume.Encrypted). It never changes.
	Encrypted bool `json:"encrypted,omitempty"`

	// Since section version 3.

	// Copies lists the members whose replica exists (see Made).
	Copies []string `json:"copies,omitempty"`
	// Dropped maps each node that must erase its replica to the epoch in which the replica was
	// removed. A replica from a later epoch is a different replica.
	Dropped map[string]uint64 `json:"dropped,omitempty"`
	// Replacing maps a member to the new member that replaces it once the new member is in sync.
	Replacing map[string]string `json:"replacing,omitempty"`
	Stay      bool              `json:"stay,omitempty"`   // keep Config.Preferred after the handover
	Forced    *Forced           `json:"forced,omitempty"` // the last forced promotion

	// Since section version 4.

	// Ages holds the last reported data generation of each in-sync replica (see VolumeAges).
	Ages map[string]uint64 `json:"ages,omitempty"`
	// Short is the number of replicas that were lost with their nodes or disks and have not been replaced
	// (see replicaRemoved).
	Short int `json:"short,omitempty"`
	// Kept specifies how long the volume is retained. It is set during and after the deletion, and
	// is nil if the volume is not retained.
	Kept *Kept `json:"kept,omitempty"`
	// Limits throttles the volume's I/O.
	Limits Limits `json:"limits,omitzero"`
	// Disk records the hosts that have the volume attached as a disk. It is nil if the volume was
	// never attached.
	Disk *Disk `json:"disk,omitempty"`
	// LV is the UUID of the logical volume that is the backing store, if several hosts share it
	// (see VolumeMove).
	LV string `json:"lv,omitempty"`

	// Since FormatWithCacheMode.

	// WriteThrough makes every write durable on every replica before it is acknowledged. Hosts read
	// WCE=0 and then send no flushes, so this must hold on whichever node serves the volume.
	WriteThrough bool `json:"write_through,omitempty"`

	// Since FormatWithTenants.

	// Owner is the tenant that owns the volume, or empty. Only VolumeReplace changes it.
	Owner string `json:"owner,omitempty"`
	// Labels are annotations set by users and applications. They have no effect on the volume.
	Labels map[string]string `json:"labels,omitempty"`

	// Since FormatWithSnapshots.

	// Snapshots lists the snapshots in the order of their IDs, and LastSnapshot is the highest ID
	// that was ever used.
	Snapshots    []Snapshot `json:"snapshots,omitempty"`
	LastSnapshot uint64     `json:"last_snapshot,omitempty"`
	// SnapshotQuota is the value of SnapshotLimit, or 0 if no quota was ever set or it was reset.
	SnapshotQuota int64 `json:"snapshot_quota,omitempty"`
	// Loading is set until a new volume has been filled from an image or a backup.
	Loading *Loading `json:"loading,omitempty"`
	// Rollback is the rollback in progress, or nil.
	Rollback *Rollback `json:"rollback,omitempty"`
	// LastRollback is Rollback.Undo of the last rollback that was started, or 0.
	LastRollback uint64 `json:"last_rollback,omitempty"`
	// Origin is set while the volume depends on a snapshot. It is replaced, never modified.
	Origin *Origin `json:"origin,omitempty"`
	// Source is set if the volume was created from a snapshot. It never changes.
	Source *Source `json:"source,omitempty"`
	// Filling lists the replicas that have not reported CloneFilled. It is replaced, never modified.
	Filling []string `json:"filling,omitempty"`

	// Reserve is the disk space that the replicas keep allocated. Since FormatWithReserve.
	Reserve Reserve `json:"reserve,omitzero"`

	// Since FormatWithRevisions.

	// Revision increases with each change of the settings or of a hold. It follows the Raft log index,
	// which a restore and a forced quorum raise, so the later of two changes has the higher revision
	// even if they belong to different histories.
	Revision uint64 `json:"revision,omitempty"`
	// PartialRollbacks maps each member that fell out of sync during a rollback to that rollback.
	PartialRollbacks map[string]Rollback `json:"partial_rollbacks,omitempty"`

	// SourceAccess is the protection that the volume has inherited. Since FormatWithUses.
	SourceAccess SourceAccess `json:"source_access,omitempty"`
	// DeletedName is the name under which a hidden volume was deleted (see IsHidden). Since
	// FormatWithHidden.
	DeletedName string `json:"deleted_name,omitempty"`
	// MaybeUndeleted is set if the volume was hidden in a state that was restored or rolled back. The lost
	// history may have undeleted it, so it is never erased automatically. Since FormatWithHidden.
	MaybeUndeleted bool `json:"maybe_undeleted,omitempty"`

	// Since FormatWithReplace.

	// Replaced is set if the volume has passed its identity to a restored volume.
	Replaced *Replacement `json:"replaced,omitempty"`
	// RestoredFrom is the IdentityUUID of the volume from whose backup this volume was filled.
	RestoredFrom string `json:"restored_from,omitempty"`
	// FormerName is the name that the volume had before its last rename.
	FormerName string `json:"former_name,omitempty"`

	// LimitCeiling holds the I/O limits that an operator has set for a tenant's volume. The tenant may
	// only choose Limits within them. Since FormatWithVolumeSet.
	LimitCeiling Limits `json:"limit_ceiling,omitzero"`

	// WriteLoss is set while a new primary must report lost writes. Since FormatWithWriteLoss.
	WriteLoss *WriteLoss `json:"write_loss,omitempty"`

	// History holds checksums of the configurations of the last epochs, and ends with that of Config. It is empty
	// before clusterformat.Recovery, and from a rollback until the next promotion.
	History []uint32 `json:"history,omitempty"`
}

// Clone returns a deep copy.
func (v *Volume) Clone() Volume {
	c := *v
	c.Config = v.Config.Clone()
	c.Copies, c.Dropped, c.Replacing = slices.Clone(v.Copies), maps.Clone(v.Dropped), maps.Clone(v.Replacing)
	c.Ages, c.Labels = maps.Clone(v.Ages), maps.Clone(v.Labels)
	c.PartialRollbacks, c.History = maps.Clone(v.PartialRollbacks), slices.Clone(v.History)
	c.Disk, c.Snapshots = v.Disk.clone(), cloneSnapshots(v.Snapshots)
	if v.Kept != nil {
		k := *v.Kept
		c.Kept = &k
	}
	if v.Forced != nil {
		f := *v.Forced
		c.Forced = &f
	}
	return c
}

// Gone is the tombstone of a removed volume. A node erases a replica only when it is named by
// {uuid, epoch} (SAFETY §4), and never merely because it finds no record. TombstoneRelease ends the
// tombstone.
type Gone struct {
	Name    string   `json:"name"`
	Epoch   uint64   `json:"epoch"`
	Members []string `json:"members"` // nodes that may still have a replica
	Index   uint64   `json:"index"`
}

// Target is a cluster-wide iSCSI target.
type Target struct {
	IQN   string `json:"iqn"` // canonical (CanonicalName)
	TID   int    `json:"tid"` // number for tgtadm, from 1
	Alias string `json:"alias,omitempty"`
	ACL   ACL    `json:"acl"`
	Auth  Auth   `json:"auth,omitzero"`
	// Params holds the negotiation limits under their RFC 7143 names, and tgtadm's own parameters
	// such as nop_interval. A parameter that is not listed has its default value.
	Params map[string]string `json:"params,omitempty"`
	// Offline makes the target refuse logins. It is used for draining.
	Offline bool `json:"offline,omitempty"`
	// LUNs holds the LUNs by number.
	LUNs map[int]*LUN `json:"luns"`
	// Generation increases with each change to the ACL or the LUN map.
	Generation uint64 `json:"generation"`
	Created    uint64 `json:"created"` // log index
	Request    string `json:"request,omitempty"`
	// Disk is the UUID of the volume for which the target was created so that hosts can attach it
	// (see Disk). Since section version 4.
	Disk string `json:"disk,omitempty"`
}

// Clone returns a deep copy.
func (t *Target) Clone() Target {
	c := *t
	c.ACL, c.Auth, c.Params = t.ACL.Clone(), t.Auth.Clone(), maps.Clone(t.Params)
	c.LUNs = make(map[int]*LUN, len(t.LUNs))
	for n, l := range t.LUNs {
		x := *l
		c.LUNs[n] = &x
	}
	return c
}

// Numbers returns the LUN numbers in use, sorted.
func (t *Target) Numbers() []int { return slices.Sorted(maps.Keys(t.LUNs)) }

// LUN is one entry of a LUN map.
type LUN struct {
	Target string `json:"target"`
	Number int    `json:"number"`
	Volume string `json:"volume"` // uuid
	// Generation is never reused. The gate compares it with the generation that the session holds
	// (SAFETY §4).
	Generation uint64 `json:"generation"`
	ReadOnly   bool   `json:"read_only,omitempty"`
	Removable  bool   `json:"removable,omitempty"`
	NoCache    bool   `json:"no_cache,omitempty"` // every write is durable before its status (WCE 0)
	Request    string `json:"request,omitempty"`
	// Shared is set if several hosts are meant to write to the volume. Since FormatWithUses.
	Shared bool `json:"shared,omitempty"`
}

// ACL specifies which initiators may log in to a target. The zero value denies all logins.
type ACL struct {
	Open       bool     `json:"open,omitempty"`       // allow all initiators
	Initiators []string `json:"initiators,omitempty"` // canonical names, sorted
	CIDRs      []string `json:"cidrs,omitempty"`      // canonical prefixes, sorted

	// Accounts maps a name in Initiators to the only account with which that initiator may log in.
	// Since section version 4.
	Accounts map[string]string `json:"accounts,omitempty"`

	// Closed is set if the list had both names and addresses, and the last entry of one kind was removed.
	// The remaining entries then admit no initiator. Since clusterformat.ClosedACLs.
	Closed bool `json:"closed,omitempty"`
}

// Clone returns a deep copy.
func (a ACL) Clone() ACL {
	a.Initiators, a.CIDRs, a.Accounts = slices.Clone(a.Initiators), slices.Clone(a.CIDRs), maps.Clone(a.Accounts)
	return a
}

// Allows reports whether an initiator may log in from an address. An open ACL allows all logins.
// Otherwise the ACL must not be closed, at least one list must be non-empty, and the initiator must
// match every non-empty list.
func (a ACL) Allows(initiator string, addr netip.Addr) bool {
	if a.Open {
		return true
	}
	if a.Closed || len(a.Initiators) == 0 && len(a.CIDRs) == 0 {
		return false
	}
	if len(a.Initiators) > 0 {
		name, err := CanonicalInitiator(initiator)
		if err != nil || !slices.Contains(a.Initiators, name) {
			return false
		}
	}
	if len(a.CIDRs) == 0 {
		return true
	}
	addr = addr.Unmap()
	for _, c := range a.CIDRs {
		if p, err := netip.ParsePrefix(c); err == nil && p.Contains(addr) {
			return true
		}
	}
	return false
}

// State is the complete state of state machine 3.
type State struct {
	Volumes    map[string]*Volume `json:"volumes"` // by uuid
	Targets    map[string]*Target `json:"targets"` // by iqn
	Gone       map[string]*Gone   `json:"gone"`    // by uuid
	Generation uint64             `json:"generation"`
	// Since section version 2.
	Accounts  map[string]*Account `json:"accounts,omitempty"` // by name
	Discovery Auth                `json:"discovery,omitzero"`
	// Workers records the running storage worker of each node (see Alive). Since section version 3.
	Workers map[string]*Worker `json:"workers,omitempty"`
	// Deleted holds the volumes that can be undeleted, by UUID. They are not sent to storage
	// workers, which leave their replicas untouched. Since section version 4.
	Deleted map[string]*Volume `json:"deleted,omitempty"`
	// Hosts holds the hosts outside the cluster that may attach disks, by name. The map is replaced
	// as a whole and never modified.
	Hosts map[string]*Host `json:"hosts,omitempty"`
	// RetiredLUNs holds the UUID of the last volume whose LUN was deleted, by IQN and LUN number. The
	// maps are replaced and never modified. Since FormatWithUses.
	RetiredLUNs map[string]map[int]string `json:"retired_luns,omitempty"`
	// Paths holds the paths of hosts, by IQN and initiator name. The maps are replaced and never
	// modified. Since FormatWithPaths.
	Paths map[string]map[string]*HostPaths `json:"paths,omitempty"`
	// Addresses holds the floating addresses by IP address. The map is replaced and never modified.
	// Since FormatWithAddresses.
	Addresses map[string]*Address `json:"addresses,omitempty"`
	// OverAllowance lists the tenants that exceed their allowance, sorted. It is replaced and never
	// modified. Since FormatWithAllowance.
	OverAllowance []string `json:"over_allowance,omitempty"`
}

func newState() *State {
	return &State{Volumes: map[string]*Volume{}, Targets: map[string]*Target{}, Gone: map[string]*Gone{}}
}

// Clone returns a deep copy.
func (s *State) Clone() *State {
	c := newState()
	c.Generation, c.Hosts, c.Paths = s.Generation, maps.Clone(s.Hosts), s.Paths
	c.Discovery, c.RetiredLUNs, c.Addresses = s.Discovery.Clone(), s.RetiredLUNs, s.Addresses
	c.OverAllowance = s.OverAllowance
	if s.Workers != nil {
		c.Workers = make(map[string]*Worker, len(s.Workers))
	}
	for k, w := range s.Workers {
		x := *w
		c.Workers[k] = &x
	}
	if s.Accounts != nil {
		c.Accounts = make(map[string]*Account, len(s.Accounts))
	}
	for k, a := range s.Accounts {
		x := a.Clone()
		c.Accounts[k] = &x
	}
	for k, v := range s.Volumes {
		x := v.Clone()
		c.Volumes[k] = &x
	}
	if s.Deleted != nil {
		c.Deleted = make(map[string]*Volume, len(s.Deleted))
	}
	for k, v := range s.Deleted {
		x := v.Clone()
		c.Deleted[k] = &x
	}
	for k, t := range s.Targets {
		x := t.Clone()
		c.Targets[k] = &x
	}
	for k, g := range s.Gone {
		x := *g
		x.Members = slices.Clone(g.Members)
		c.Gone[k] = &x
	}
	return c
}

// renewVolume replaces a volume's record with a copy and returns the copy, because readers may
// still be using the original.
func (s *State) renewVolume(v *Volume) *Volume {
	c := v.Clone()
	c.Forced, c.Disk = v.Forced, v.Disk // shared, because these are also copy-on-write
	s.Volumes[c.Config.UUID] = &c
	return &c
}

// renewTarget is like renewVolume, but for a target.
func (s *State) renewTarget(t *Target) *Target {
	c := t.Clone()
	s.Targets[c.IQN] = &c
	return &c
}

// VolumeByName returns the volume with the given name, or nil. The result is part of s.
func (s *State) VolumeByName(name string) *Volume {
	for _, v := range s.Volumes {
		if v.Name == name {
			return v
		}
	}
	return nil
}

// ListVolumes returns the volumes sorted by name.
func (s *State) ListVolumes() []Volume {
	out := make([]Volume, 0, len(s.Volumes))
	for _, v := range s.Volumes {
		out = append(out, v.Clone())
	}
	slices.SortFunc(out, func(a, b Volume) int { return cmpString(a.Name, b.Name) })
	return out
}

// ListTargets returns the targets sorted by TID.
func (s *State) ListTargets() []Target {
	out := make([]Target, 0, len(s.Targets))
	for _, t := range s.Targets {
		out = append(out, t.Clone())
	}
	slices.SortFunc(out, func(a, b Target) int { return a.TID - b.TID })
	return out
}

// LUNsOf returns the LUNs that map a volume, sorted by target and number. Use AllLUNs to look up
// many volumes.
func (s *State) LUNsOf(volume string) []LUN {
	var out []LUN
	for _, t := range s.Targets {
		for _, l := range t.LUNs {
			if l.Volume == volume {
				out = append(out, *l)
			}
		}
	}
	slices.SortFunc(out, compareLUNs)
	return out
}

// AllLUNs returns the result of LUNsOf for every volume that has LUNs, by UUID.
func (s *State) AllLUNs() map[string][]LUN {
	out := make(map[string][]LUN, len(s.Volumes))
	for _, t := range s.Targets {
		for _, l := range t.LUNs {
			out[l.Volume] = append(out[l.Volume], *l)
		}
	}
	for _, ls := range out {
		slices.SortFunc(ls, compareLUNs)
	}
	return out
}

func compareLUNs(a, b LUN) int {
	return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.Number, b.Number))
}

func cmpString(a, b string) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}
