package storage

import (
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// The command kinds of state machine 3. Add new kinds only at the end.
const (
	kindVolumeCreate uint16 = iota + 1
	kindVolumeReady
	kindVolumeCAS
	kindVolumeRemove
	kindVolumeRemoved
	kindTargetCreate
	kindTargetDelete
	kindLunCreate
	kindLunDelete
	kindLunCreateVolume
	kindACLSet
	kindACLAdd
	kindACLRemove
	kindAccountCreate
	kindAccountDelete
	kindAccountBind
	kindAccountUnbind
	kindTargetSet
	kindLunSet
	kindVolumePrefer
	kindVolumeResize
	kindReplicaAdd
	kindReplicaRemove
	kindReplicaErased
	kindVolumeForce
	kindWorkerSet
	kindVolumeAges // this and later kinds need at least cluster format 2
	kindVolumeUndelete
	kindVolumePurge
	kindVolumeAdopt
	kindVolumeLimit
	kindDiskAttach
	kindDiskDetach
	kindHostSet
	kindHostRemove
	kindVolumeMove
	kindReplicasFound
	kindVolumeCache
	kindHostChange
	kindVolumeLabels
	kindVolumeRename
	kindSnapshotCreate
	kindSnapshotTaken
	kindSnapshotRemove
	kindSnapshotCopies
	kindSnapshotQuota
	kindRollbackStart
	kindRollbackEnd
	kindLoadChange
	kindCloneFilled
	kindSnapshotConfirm
	kindVolumeReserve
	kindSnapshotHold
	kindVolumeRebuild
	kindAddressBind
	kindAddressUnbind
	kindAddressAdopt
	kindPathsAdd
	kindPathsForget
	kindVolumeSet
	kindOverAllowance
	kindVolumeReplace
	kindLossSettle
	kindRecordsOutdated
	kindDeletedReplicaRemove
	kindTombstoneRelease
)

// NewVolume describes a volume to be created. Config.Epoch is 1 and Config.Others is empty.
type NewVolume struct {
	Name     string         `json:"name"`
	Config   replica.Config `json:"config"`
	Identity Identity       `json:"identity"`
	// Store is the backing store of the only replica, as a URL in canonical form (block/storeurl).
	// It is empty if the data is in the node's own volume directory.
	Store string `json:"store,omitempty"`
	// Integrity enables a checksum for every 4 KiB (block/integrity).
	Integrity bool `json:"integrity,omitempty"`
	// Encrypted makes each replica encrypt its data with its own key. Since FormatWithEncryption.
	Encrypted bool `json:"encrypted,omitempty"`
	// LV is the UUID of the logical volume that Store names, if several hosts share its group.
	LV string `json:"lv,omitempty"`

	// Since FormatWithTenants.

	// Owner is the tenant that owns the volume, or empty.
	Owner string `json:"owner,omitempty"`
	// Labels are the initial labels of the volume.
	Labels map[string]string `json:"labels,omitempty"`
	// Absent lists the nodes that are down and get their replica when they return. The volume
	// becomes ready without them.
	Absent []string `json:"absent,omitempty"`
	// Loading withholds the volume from hosts until it has been filled.
	Loading *Loading `json:"loading,omitempty"`
	// Source makes the volume a clone or a view of a snapshot. Since FormatWithSnapshots.
	Source *Source `json:"source,omitempty"`

	// Reserved makes every replica reserve its disk space. Since FormatWithReserve.
	Reserved bool `json:"reserved,omitempty"`
	// RestoredFrom is Volume.RestoredFrom. Since FormatWithReplace.
	RestoredFrom string `json:"restored_from,omitempty"`
}

// VolumeCreate records a volume in the state Creating. Every member of its in-sync set must be an
// active storage node. Repeating it with the same Request has no effect. Value: Volume.
type VolumeCreate struct {
	Request string    `json:"request"`
	Volume  NewVolume `json:"volume"`
}

// VolumeReady reports that Node (the primary, if empty) has created its replica, for the record of
// Epoch or a later one. The volume becomes ready when every in-sync member has reported. Value:
// Volume.
type VolumeReady struct {
	UUID  string `json:"uuid"`
	Epoch uint64 `json:"epoch"`
	Node  string `json:"node,omitempty"`
	// AtLeast, if it is not 0, replaces the report of a node. It makes the volume ready if the
	// remaining in-sync members number at least that many and have all reported. The leader sends
	// it after the primary has dropped a member that failed. Since FormatWithTenants.
	AtLeast int `json:"at_least,omitempty"`
}

// VolumeCAS replaces the replica configuration with a compare-and-set from Epoch to Config.Epoch =
// Epoch+1 (SAFETY §1.8). The UUID, block size, lineage and set of members must not change. The
// primary moves members into and out of the in-sync set, and completes a resize. Any in-sync member
// may take over, or may be handed the volume by the primary.
//
// Repeating the last successful Request has no effect. Any other epoch mismatch returns
// fsm.ErrConflict. The caller must then read the record, in which Volume.LastCAS identifies the
// request that last changed it. Value: Volume.
type VolumeCAS struct {
	Request string         `json:"request"`
	Epoch   uint64         `json:"epoch"`
	Config  replica.Config `json:"config"`
	By      string         `json:"by,omitempty"` // the requesting member; empty means the primary
	// LostWrites begins a new Volume.WriteLoss. Since FormatWithWriteLoss.
	LostWrites bool `json:"lost_writes,omitempty"`
}

// VolumeRemove puts a volume that no LUN maps into the state Removing. Its primary then drains the
// I/O. Value: Volume.
type VolumeRemove struct {
	UUID string `json:"uuid"`
	Keep *Keep  `json:"keep,omitempty"` // if nil, the replicas are erased immediately
	// Hide only hides a tenant's volume if it has a snapshot that keeps it (Snapshot.KeepsVolume).
	// Since FormatWithHidden.
	Hide bool `json:"hide,omitempty"`
	// IfHidden makes the command fail unless the volume is hidden. Since FormatWithHidden.
	IfHidden bool `json:"if_hidden,omitempty"`
}

// VolumeRemoved completes the removal and deletes the record. An entry in State.Gone then makes the
// nodes erase their replicas, unless the volume is retained in State.Deleted. Value: Gone.
type VolumeRemoved struct {
	UUID  string `json:"uuid"`
	Epoch uint64 `json:"epoch"`
}

// TargetCreate creates a target. A TID of 0 selects the lowest free number. Value: Target.
type TargetCreate struct {
	Request string `json:"request"`
	IQN     string `json:"iqn"`
	TID     int    `json:"tid,omitempty"`
	Alias   string `json:"alias,omitempty"`
	ACL     ACL    `json:"acl"`
}

// TargetDelete removes a target that has no LUNs. With Force it also removes the target's LUNs. The
// volumes are kept. Value: nil.
type TargetDelete struct {
	IQN   string `json:"iqn"`
	Force bool   `json:"force,omitempty"`
}

// NextFree is the LUN number that selects a free number, and skips those in State.RetiredLUNs that
// belonged to other volumes. LUN 0 is assigned only on request, because tutorials and tgtadm expect a
// controller there.
const NextFree = -1

// MaxLUN is the highest LUN in SAM's flat space addressing.
const MaxLUN = 16383

// LunCreate maps a volume. Value: LUN.
type LunCreate struct {
	Request  string `json:"request"`
	Target   string `json:"target"` // iqn
	Number   int    `json:"number"`
	Volume   string `json:"volume"` // uuid
	ReadOnly bool   `json:"read_only,omitempty"`
}

// LunDelete unmaps a LUN. A Generation of 0 matches any LUN with that number. Value: the LUN before
// its removal.
type LunDelete struct {
	Target     string `json:"target"`
	Number     int    `json:"number"`
	Generation uint64 `json:"generation,omitempty"`
}

// LunCreateVolume performs VolumeCreate and LunCreate atomically. Value: Mapped.
type LunCreateVolume struct {
	Request  string    `json:"request"`
	Volume   NewVolume `json:"volume"`
	Target   string    `json:"target"`
	Number   int       `json:"number"`
	ReadOnly bool      `json:"read_only,omitempty"`
}

// Mapped is the value of LunCreateVolume.
type Mapped struct {
	Volume Volume `json:"volume"`
	LUN    LUN    `json:"lun"`
}

// ACLSet replaces a target's access list. Value: Target.
type ACLSet struct {
	Target string `json:"target"`
	ACL    ACL    `json:"acl"`
}

// ACLAdd adds entries to an access list. If ACL.Open is set, it opens the target to all initiators.
// Only releases up to 0.4.0 propose it. Value: Target.
type ACLAdd struct {
	Target string `json:"target"`
	ACL    ACL    `json:"acl"`
}

// ACLRemove removes entries from an access list. If ACL.Open is set, it clears the target's Open
// flag. Removing an entry that does not exist returns fsm.ErrNotFound. Only releases up to 0.4.0
// propose it, because it admits further initiators if it empties one of the two lists. Value: Target.
type ACLRemove struct {
	Target string `json:"target"`
	ACL    ACL    `json:"acl"`
}

// FSMKind implements fsm.Command.
func (c VolumeCreate) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindVolumeCreate, c.Volume.version()
}
func (c VolumeReady) FSMKind() (fsm.ID, uint16, uint32) {
	if c.AtLeast != 0 {
		return fsm.Storage, kindVolumeReady, 2
	}
	return fsm.Storage, kindVolumeReady, 1
}
func (c VolumeCAS) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Config.MinInSync != 0 || c.LostWrites {
		return fsm.Storage, kindVolumeCAS, 2
	}
	return fsm.Storage, kindVolumeCAS, 1
}
func (VolumeRemoved) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeRemoved, 1 }
func (c VolumeRemove) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Hide || c.IfHidden {
		return fsm.Storage, kindVolumeRemove, 3
	}
	if c.Keep == nil {
		return fsm.Storage, kindVolumeRemove, 1
	}
	return fsm.Storage, kindVolumeRemove, 2
}
func (c TargetCreate) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindTargetCreate, c.ACL.version()
}
func (TargetDelete) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindTargetDelete, 1 }
func (LunCreate) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Storage, kindLunCreate, 1 }
func (LunDelete) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Storage, kindLunDelete, 1 }
func (c LunCreateVolume) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindLunCreateVolume, c.Volume.version()
}
func (c ACLSet) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindACLSet, c.ACL.version() }
func (c ACLAdd) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindACLAdd, c.ACL.version() }
func (c ACLRemove) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindACLRemove, c.ACL.version()
}

// extended reports whether the volume uses a field that needs FormatWithTenants.
func (v *NewVolume) extended() bool {
	return v.Encrypted || v.Owner != "" || len(v.Labels) > 0 || len(v.Absent) > 0 || v.Identity.Name != "" ||
		v.Loading != nil || v.Source != nil
}

// version returns the payload version of a command that creates the volume. Version 2 added
// logical volumes of LVM2, version 3 the fields that extended checks, and version 4 Reserved,
// RestoredFrom, Identity.Imported, Identity.UUID, Loading.Damaged, Loading.By and Config.MinInSync.
func (v *NewVolume) version() uint32 {
	if v.Reserved || v.RestoredFrom != "" || v.Identity.Imported || v.Identity.UUID != "" || v.Config.MinInSync != 0 ||
		v.Loading != nil && (v.Loading.Damaged || v.Loading.By != "") {
		return 4
	}
	if v.extended() {
		return 3
	}
	if u, err := storeurl.Parse(v.Store); err == nil && u.Base().Scheme == storeurl.LVM || v.LV != "" {
		return 2
	}
	return 1
}

// version returns the payload version of a command that contains the access list.
func (a ACL) version() uint32 {
	if a.Closed {
		return 3
	}
	odd := func(name string) bool { _, err := CanonicalName(name); return err != nil }
	if len(a.Accounts) > 0 || slices.ContainsFunc(a.Initiators, odd) {
		return 2
	}
	return 1
}

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	row := func(n uint16, name string, mk func() any) fsm.Kind {
		return fsm.Kind{Number: n, Name: name, Since: 1, MaxVersion: 1, New: mk}
	}
	withACL := func(n uint16, name string, mk func() any) fsm.Kind { // see ACL.version
		return fsm.Kind{Number: n, Name: name, Since: 1, MaxVersion: 3, Later: []uint32{2, clusterformat.ClosedACLs}, New: mk}
	}
	creating := func(n uint16, name string, mk func() any) fsm.Kind { // see NewVolume.version
		return fsm.Kind{Number: n, Name: name, Since: 1, MaxVersion: 4,
			Later: []uint32{2, FormatWithTenants, FormatWithReserve}, New: mk, Touches: []fsm.ID{fsm.PR}} // see purgeOverwritten
	}
	kinds := slices.Concat(diskKinds(), hostKinds(), addressKinds(), pathKinds(), []fsm.Kind{
		creating(kindVolumeCreate, "volume-create", func() any { return new(VolumeCreate) }),
		{Number: kindVolumeReady, Name: "volume-ready", Since: 1, MaxVersion: 2, Later: []uint32{FormatWithTenants},
			New: func() any { return new(VolumeReady) }},
		{Number: kindVolumeCAS, Name: "volume-cas", Since: 1, MaxVersion: 2, Later: []uint32{FormatWithMinInSync},
			New: func() any { return new(VolumeCAS) }},
		{Number: kindVolumeRemove, Name: "volume-remove", Since: 1, MaxVersion: 3,
			Later: []uint32{FormatWithDeleted, FormatWithHidden}, New: func() any { return new(VolumeRemove) }},
		{Number: kindVolumeRemoved, Name: "volume-removed",
			Since: 1, MaxVersion: 1, New: func() any { return new(VolumeRemoved) }, Touches: []fsm.ID{fsm.PR}},
		withACL(kindTargetCreate, "target-create", func() any { return new(TargetCreate) }),
		row(kindTargetDelete, "target-delete", func() any { return new(TargetDelete) }),
		row(kindLunCreate, "lun-create", func() any { return new(LunCreate) }),
		row(kindLunDelete, "lun-delete", func() any { return new(LunDelete) }),
		creating(kindLunCreateVolume, "lun-create-volume", func() any { return new(LunCreateVolume) }),
		withACL(kindACLSet, "acl-set", func() any { return new(ACLSet) }),
		withACL(kindACLAdd, "acl-add", func() any { return new(ACLAdd) }),
		withACL(kindACLRemove, "acl-remove", func() any { return new(ACLRemove) }),
		{Number: kindAccountCreate, Name: "account-create",
			Since: 1, MaxVersion: 2, Later: []uint32{2}, New: func() any { return new(AccountCreate) }},
		row(kindAccountDelete, "account-delete", func() any { return new(AccountDelete) }),
		row(kindAccountBind, "account-bind", func() any { return new(AccountBind) }),
		row(kindAccountUnbind, "account-unbind", func() any { return new(AccountUnbind) }),
		row(kindTargetSet, "target-set", func() any { return new(TargetSet) }),
		{Number: kindLunSet, Name: "lun-set", Since: 1, MaxVersion: 2, Later: []uint32{FormatWithUses},
			New: func() any { return new(LunSet) }},
		{Number: kindVolumePrefer, Name: "volume-prefer", Since: 1, MaxVersion: 2, Later: []uint32{clusterformat.Withdrawals},
			New: func() any { return new(VolumePrefer) }},
		row(kindVolumeResize, "volume-resize", func() any { return new(VolumeResize) }),
		row(kindReplicaAdd, "replica-add", func() any { return new(ReplicaAdd) }),
		{Number: kindReplicaRemove, Name: "replica-remove", Since: 1, MaxVersion: 3,
			Later: []uint32{formatWithRemovalEpoch, clusterformat.Recovery}, New: func() any { return new(ReplicaRemove) }},
		row(kindReplicaErased, "replica-erased", func() any { return new(ReplicaErased) }),
		{Number: kindVolumeForce, Name: "volume-force", Since: 1, MaxVersion: 3, Later: []uint32{FormatWithUses, clusterformat.Recovery},
			New: func() any { return new(VolumeForce) }},
		row(kindWorkerSet, "worker-set", func() any { return new(WorkerSet) }),
		{Number: kindVolumeAges, Name: "volume-ages",
			Since: FormatWithAges, MaxVersion: 1, New: func() any { return new(VolumeAges) }},
		{Number: kindVolumeUndelete, Name: "volume-undelete", Since: FormatWithDeleted, MaxVersion: 1,
			New: func() any { return new(VolumeUndelete) }},
		{Number: kindVolumePurge, Name: "volume-purge", Since: FormatWithDeleted, MaxVersion: 1,
			New: func() any { return new(VolumePurge) }, Touches: []fsm.ID{fsm.PR}},
		{Number: kindVolumeAdopt, Name: "volume-adopt",
			Since: FormatWithAges, MaxVersion: 4, Later: []uint32{FormatWithTenants, FormatWithReserve, clusterformat.Recovery},
			New: func() any { return new(VolumeAdopt) }, Touches: []fsm.ID{fsm.PR}},
		{Number: kindVolumeLimit, Name: "volume-limit", Since: FormatWithLimits, MaxVersion: 1,
			New: func() any { return new(VolumeLimit) }},
		{Number: kindVolumeMove, Name: "volume-move", Since: FormatWithMoves, MaxVersion: 1,
			New: func() any { return new(VolumeMove) }},
		{Number: kindReplicasFound, Name: "replicas-found", Since: fsm.FormatWithRollbacks, MaxVersion: 1,
			New: func() any { return new(ReplicasFound) }},
		{Number: kindVolumeCache, Name: "volume-cache", Since: FormatWithCacheMode, MaxVersion: 1,
			New: func() any { return new(VolumeCache) }},
		{Number: kindVolumeReserve, Name: "volume-reserve", Since: FormatWithReserve, MaxVersion: 1,
			New: func() any { return new(VolumeReserve) }},
		{Number: kindLossSettle, Name: "loss-settle", Since: FormatWithWriteLoss, MaxVersion: 1,
			New: func() any { return new(LossSettle) }},
		{Number: kindRecordsOutdated, Name: "records-outdated", Since: clusterformat.Recovery, MaxVersion: 1,
			New: func() any { return new(RecordsOutdated) }},
		{Number: kindDeletedReplicaRemove, Name: "deleted-replica-remove", Since: clusterformat.Recovery, MaxVersion: 1,
			New: func() any { return new(DeletedReplicaRemove) }},
		{Number: kindTombstoneRelease, Name: "tombstone-release", Since: clusterformat.TombstoneEnd, MaxVersion: 1,
			New: func() any { return new(TombstoneRelease) }},
		settingsKind[VolumeSet](kindVolumeSet, "volume-set"),
		{Number: kindOverAllowance, Name: "over-allowance-set", Since: FormatWithAllowance, MaxVersion: 1,
			New: func() any { return new(OverAllowanceSet) }},
		{Number: kindVolumeLabels, Name: "volume-labels", Since: FormatWithTenants, MaxVersion: 1,
			New: func() any { return new(VolumeLabels) }},
		{Number: kindVolumeRename, Name: "volume-rename", Since: FormatWithRename, MaxVersion: 1,
			New: func() any { return new(VolumeRename) }},
		snapshotKind[SnapshotCreate](kindSnapshotCreate, "snapshot-create"),
		snapshotKind[SnapshotTaken](kindSnapshotTaken, "snapshot-taken"),
		snapshotKind[SnapshotRemove](kindSnapshotRemove, "snapshot-remove"),
		snapshotKind[SnapshotCopies](kindSnapshotCopies, "snapshot-copies"),
		snapshotKind[SnapshotQuotaSet](kindSnapshotQuota, "snapshot-quota"),
		{Number: kindRollbackStart, Name: "rollback-start", Since: FormatWithSnapshots, MaxVersion: 2,
			Later: []uint32{FormatWithGroupRollback}, New: func() any { return new(RollbackStart) }},
		snapshotKind[RollbackEnd](kindRollbackEnd, "rollback-end"),
		{Number: kindLoadChange, Name: "load-change", Since: FormatWithSnapshots, MaxVersion: 2,
			Later: []uint32{FormatWithReplace}, New: func() any { return new(LoadChange) }},
		handingOver(fsm.Kind{Number: kindVolumeReplace, Name: "volume-replace", Since: FormatWithReplace, MaxVersion: 2,
			Later: []uint32{clusterformat.Recovery}, New: func() any { return new(VolumeReplace) }}),
		snapshotKind[CloneFilled](kindCloneFilled, "clone-filled"),
		snapshotKind[SnapshotConfirm](kindSnapshotConfirm, "snapshot-confirm"),
		{Number: kindSnapshotHold, Name: "snapshot-hold", Since: FormatWithHolds, MaxVersion: 1,
			New: func() any { return new(SnapshotHold) }},
		handingOver(settingsKind[VolumeRebuild](kindVolumeRebuild, "volume-rebuild")),
	})
	slices.SortFunc(kinds, func(a, b fsm.Kind) int { return int(a.Number) - int(b.Number) })
	return kinds
}

// NewIdentity generates the identity of a volume from its UUID and random bytes. The proposer calls
// it. A collision is detected when the command is applied.
func NewIdentity(id uuid.UUID, rand io.Reader) (Identity, error) {
	var b [4]byte
	if _, err := io.ReadFull(rand, b[:]); err != nil {
		return Identity{}, fmt.Errorf("generate volume identity: %w", err)
	}
	naa := scsi.NAA6(id)
	return Identity{
		Product: hex.EncodeToString(b[:]),
		NAA:     hex.EncodeToString(naa[:]),
		Serial:  strings.ReplaceAll(id.String(), "-", ""),
	}, nil
}

// CanonicalName converts an iSCSI name to lowercase, the form in which names are compared (RFC
// 3722). It accepts underscores because deployed names contain them.
func CanonicalName(s string) (string, error) {
	s = strings.ToLower(s)
	if len(s) > 223 {
		return "", fmt.Errorf("invalid iSCSI name of %d bytes: the limit is 223 (RFC 7143 4.2.7.1)", len(s))
	}
	// A target would reject a configuration with an invalid name, and would then serve nothing.
	if err := iscsi.CheckName(s); err != nil {
		return "", err
	}
	for _, c := range s {
		if !(c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '.' || c == '-' || c == ':' || c == '_') {
			return "", fmt.Errorf("invalid iSCSI name %q: %q is not allowed; use a-z, 0-9, '.', '-' and ':'", s, c)
		}
	}
	return s, nil
}

// CanonicalInitiator is like CanonicalName, but for an initiator, whose name may have any form.
func CanonicalInitiator(s string) (string, error) {
	if err := iscsi.CheckInitiator(s); err != nil {
		return "", err
	}
	return strings.ToLower(s), nil
}

// CanonicalACL returns the form in which an access list is stored: canonical names and masked
// prefixes, sorted and without duplicates. An address without a prefix length matches only that
// address.
func CanonicalACL(a ACL) (ACL, error) {
	out := ACL{Open: a.Open, Closed: a.Closed}
	for _, n := range a.Initiators {
		c, err := CanonicalInitiator(n)
		if err != nil {
			return ACL{}, err
		}
		out.Initiators = append(out.Initiators, c)
	}
	for _, s := range a.CIDRs {
		if ip, err := netip.ParseAddr(s); err == nil {
			out.CIDRs = append(out.CIDRs, netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen()).String())
			continue
		}
		p, err := netip.ParsePrefix(s)
		if err != nil {
			return ACL{}, fmt.Errorf("invalid initiator address %q: must be ADDRESS or ADDRESS/PREFIX", s)
		}
		out.CIDRs = append(out.CIDRs, p.Masked().String())
	}
	for _, n := range slices.Sorted(maps.Keys(a.Accounts)) {
		c, err := CanonicalInitiator(n)
		if err != nil {
			return ACL{}, err
		}
		if !slices.Contains(out.Initiators, c) {
			return ACL{}, fmt.Errorf("account %s is assigned to initiator %s, which is not in the access list",
				a.Accounts[n], c)
		}
		if err := validAccount(a.Accounts[n]); err != nil {
			return ACL{}, err
		}
		if out.Accounts == nil {
			out.Accounts = map[string]string{}
		}
		out.Accounts[c] = a.Accounts[n]
	}
	slices.Sort(out.Initiators)
	slices.Sort(out.CIDRs)
	out.Initiators, out.CIDRs = slices.Compact(out.Initiators), slices.Compact(out.CIDRs)
	return out, nil
}

// Validate checks that the list is canonical.
func (a ACL) Validate() error {
	c, err := CanonicalACL(a)
	if err != nil {
		return err
	}
	if !slices.Equal(c.Initiators, a.Initiators) || !slices.Equal(c.CIDRs, a.CIDRs) || !maps.Equal(c.Accounts, a.Accounts) {
		return fmt.Errorf("the access list is not in canonical form")
	}
	if a.Closed && (len(a.Initiators) == 0) == (len(a.CIDRs) == 0) {
		return fmt.Errorf("a closed access list must have either names or addresses")
	}
	return nil
}

func validIQN(s string) error {
	c, err := CanonicalName(s)
	if err != nil {
		return err
	}
	if c != s {
		return fmt.Errorf("iSCSI name %q is not in canonical form: expected %q", s, c)
	}
	return nil
}

func validConfig(c *replica.Config) error {
	if u, err := uuid.Parse(c.UUID); err != nil || u.String() != c.UUID {
		return fmt.Errorf("invalid volume UUID %q: must be in lowercase RFC 9562 format", c.UUID)
	}
	if c.BlockSize != 512 && c.BlockSize != 4096 {
		return fmt.Errorf("volume %s: invalid block size %d: must be 512 or 4096", c.UUID, c.BlockSize)
	}
	if c.Size <= 0 || c.Size%int64(c.BlockSize) != 0 {
		return fmt.Errorf("volume %s: size %d is not a positive multiple of %d", c.UUID, c.Size, c.BlockSize)
	}
	if len(c.ISR) == 0 || !slices.Contains(c.ISR, c.Primary) {
		return fmt.Errorf("volume %s: primary %q is not in the in-sync set %v", c.UUID, c.Primary, c.ISR)
	}
	if c.Want != 0 && c.Want <= c.Size || c.Want%int64(c.BlockSize) != 0 {
		return fmt.Errorf("volume %s: invalid requested size %d: "+
			"must be a multiple of the block size and larger than the current size %d", c.UUID, c.Want, c.Size)
	}
	all := c.Members()
	slices.Sort(all)
	if len(slices.Compact(slices.Clone(all))) != len(all) || all[0] == "" {
		return fmt.Errorf("volume %s: invalid replica nodes %v: must be distinct, non-empty names", c.UUID, all)
	}
	for _, o := range c.Others {
		if o.State != "stale" && o.State != "rebuilding" && o.State != core.NewCopy {
			return fmt.Errorf("volume %s: the replica on %s has the invalid state %q", c.UUID, o.Node, o.State)
		}
	}
	return CheckMinInSync(c.MinInSync)
}

func validName(what, s string) error {
	if s == "" || len(s) > 127 {
		return fmt.Errorf("invalid %s name %q: must be 1 to 127 characters long", what, s)
	}
	for i, c := range s {
		if !(c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || (c == '-' || c == '_' || c == '.') &&
			i > 0) {
			why := fmt.Sprintf("invalid %s name %q: must consist of letters, digits, '-', '_' and '.', "+
				"and start with a letter or digit", what, s)
			return fsm.BadName(why, advice.Run("%s create", what), s)
		}
	}
	return nil
}

// Validate checks the parameters of a new volume.
func (v *NewVolume) Validate() error {
	if err := validName("volume", v.Name); err != nil {
		return err
	}
	if err := validConfig(&v.Config); err != nil {
		return err
	}
	if v.Config.Epoch != 1 || len(v.Config.Others) != 0 || v.Config.Lineage == "" {
		return fmt.Errorf("volume %s: a new volume must have epoch 1, a lineage and only in-sync replicas", v.Name)
	}
	if v.Store != "" {
		u, err := storeurl.Parse(v.Store)
		switch {
		case err != nil:
			return fmt.Errorf("volume %s: %w", v.Name, err)
		case u.String() != v.Store || u.WantsIntegrity() != "":
			return fmt.Errorf("volume %s: backing store %q is not in canonical form: expected %q", v.Name, v.Store, u)
		case !u.OwnSize() && v.Integrity:
			return fmt.Errorf("volume %s: checksums are not supported on an in-memory backing store", v.Name)
		}
	}
	if v.Reserved && (v.Store != "" || v.Source != nil && v.Source.ReadOnly) {
		return fmt.Errorf("volume %s: space cannot be reserved for an existing backing store or a view", v.Name)
	}
	if v.Store != "" && v.Encrypted {
		return fmt.Errorf("volume %s: an existing backing store cannot be encrypted", v.Name)
	}
	if v.Store != "" && len(v.Config.ISR) != 1 {
		return fmt.Errorf("volume %s: backing store %s is local to one node, so the volume cannot have %d replicas",
			v.Name, v.Store, len(v.Config.ISR))
	}
	if v.LV != "" && (v.Store == "" || v.Integrity) {
		return fmt.Errorf("volume %s: a volume on a shared logical volume requires a backing store and cannot have "+
			"checksums, which would be stored on only one node", v.Name)
	}
	if !v.Identity.valid() {
		return fmt.Errorf("volume %s: identity %+v is incomplete", v.Name, v.Identity)
	}
	for i, node := range v.Absent {
		if node == "" || v.Store != "" || v.Config.InSync(node) || slices.Contains(v.Absent[:i], node) {
			return fmt.Errorf("volume %s: cannot defer the creation of a replica on node %q", v.Name, node)
		}
	}
	return first(CheckOwnedName(v.Name, v.Owner), CheckLabels(v.Labels))
}

func validLUN(n int) error {
	if n < NextFree || n > MaxLUN {
		return fmt.Errorf("invalid LUN %d: must be between 0 and %d", n, MaxLUN)
	}
	return nil
}

func needRequest(op, r string) error {
	if r == "" {
		return fmt.Errorf("%s: request ID is missing", op)
	}
	return nil
}

func first(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *VolumeCreate) Validate() error {
	return first(needRequest("create volume", c.Request), c.Volume.Validate())
}

// Validate implements fsm.Validator.
func (c *VolumeCAS) Validate() error {
	if c.Config.Epoch != c.Epoch+1 {
		return fmt.Errorf("change volume %s: cannot go from epoch %d to %d: the epoch must increase by 1",
			c.Config.UUID, c.Epoch, c.Config.Epoch)
	}
	return first(needRequest("change volume", c.Request), validConfig(&c.Config))
}

// Validate implements fsm.Validator.
func (c *TargetCreate) Validate() error {
	if c.TID < 0 {
		return fmt.Errorf("create target: invalid tid %d: must not be negative", c.TID)
	}
	return first(needRequest("create target", c.Request), validIQN(c.IQN), c.ACL.Validate())
}

// Validate implements fsm.Validator.
func (c *LunCreate) Validate() error {
	return first(needRequest("create lun", c.Request), validLUN(c.Number))
}

// Validate implements fsm.Validator.
func (c *LunCreateVolume) Validate() error {
	return first(needRequest("create lun", c.Request), validLUN(c.Number), c.Volume.Validate())
}

// Validate implements fsm.Validator.
func (c *ACLSet) Validate() error { return c.ACL.Validate() }

// Validate implements fsm.Validator.
func (c *ACLAdd) Validate() error { return c.ACL.Validate() }

// Validate implements fsm.Validator.
func (c *ACLRemove) Validate() error { return c.ACL.Validate() }
