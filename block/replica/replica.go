// Package replica implements synchronous, epoch-checked replication (R-ISR) for a volume. Package
// core makes the decisions, and this package carries them out. It stores the replica's metadata on
// disk, exchanges frames with the other replicas, and provides the block.Device that the target on
// the primary writes to. DESIGN.md describes the protocol.
//
// The package does not depend on the cluster. The caller supplies a record that lists the replicas
// and the primary, and applies changes to that record (Options.CAS).
package replica

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
)

// Config is the committed configuration of one volume.
type Config = core.Config

// Other is a replica outside the in-sync set.
type Other = core.Other

// Errors that callers branch on.
var (
	// ErrConflict is returned by Options.CAS when the record had another epoch.
	ErrConflict = errors.New("the volume's configuration was changed concurrently")
	// ErrReset is returned by Valid when the lease incarnation has ended. No status may be sent,
	// and the session must be reset (SAFETY §1.2).
	ErrReset = errors.New("the primary's lease ended after the command was received")
)

// Options configures Open.
type Options struct {
	Node        string // this node's name
	Incarnation string // unique ID of this worker process
	Boot        string // kernel boot ID (env.BootID)
	Config      Config // the current volume record
	// New means that the volume is being created, so an empty backing store is valid.
	New bool
	// Store is the local backing store, including its checksum and atomic write layers. The Volume
	// closes it, even if Open fails.
	Store block.Device
	// Snapshots is the snapshot layer of Store, or nil.
	Snapshots Snapshots
	// Verifier is the checksum layer of Store, or nil. It takes the same data as Store.
	Verifier Verifier
	// Path is the metadata file, UUID.rep next to the backing store. Open creates it if it is
	// missing.
	Path string
	Mesh *Mesh // nil if the volume will never have another replica
	// CAS requests a change of the record from the control process. It returns nil if the change
	// was committed and ErrConflict if it was refused. After any other error the outcome is
	// unknown. It may refuse a contested change (core.Contest).
	CAS func(ctx context.Context, c core.CAS) error
	// Read performs a linearizable read. It returns nil after Configure and Attest have been called
	// with a record that is at least as new as the start of the call.
	Read func(ctx context.Context) error
	// Ages, if not nil, receives the data generations of the in-sync replicas to store in the
	// record. Recall passes them back. Ages is called with locks held and must not block.
	Ages func(core.Ages)
	// OnState, if not nil, is called when State has changed. Calls are sequential and made without
	// locks held. It must not block.
	OnState func()
	Clock   env.Clock   // nil = the system clock
	Log     *zap.Logger // nil = none
	// ConfirmReads makes the other in-sync replicas confirm every read before it completes,
	// and take part in every flush. Otherwise clock rates are trusted (SAFETY §1.16).
	ConfirmReads bool
	// LogSize limits the activity log, in bytes of the volume. 0 = core.DefaultLogSize.
	LogSize int64
	// Lease is the primary's lease on a slow network, from which the other timeouts follow. 0 = the
	// default. See core.Options.WithLease and MeshOptions.Lease.
	Lease time.Duration
	// Shown means that nodes without a replica also have target ports for the volume, and may query
	// its state (Mesh.Ask).
	Shown bool
	// ClusterFormat returns the active cluster format, and must not block. If it is nil, the
	// format is core.FormatWithHoles.
	ClusterFormat func() uint32
	// Marker is the sync marker of the store, or nil. If the previous process has left it set, the
	// replica counts as having failed a flush. Volume closes it after the store.
	Marker *file.SyncMarker
	// KeepLineage makes the replica ignore a primary of another lineage than its own or MayFollow, so
	// that no resync overwrites a replica that has diverged. See Volume.Rejects.
	// A replica without metadata follows any primary if MayFollow is empty.
	KeepLineage bool
	MayFollow   string
	// KeepDisputed makes VerifyFrom report the readable blocks that only the choice of its node would
	// overwrite, so that the caller can set those replicas aside. It applies from cluster format 4.
	KeepDisputed bool
	// Budget admits the resyncs and verifications of all volumes on the disk of Store. If it is nil, the
	// replica has that disk to itself.
	Budget *budget.Budget

	forget  func() error // for tests: injects a metadata write error
	extents int          // for tests: core.Options.Extents
}

// State is the status of this node's replica.
type State struct {
	Role core.Role `json:"role"`
	// Why explains to operators why the replica is not serving or is degraded, and the remedy.
	Why   string `json:"why,omitempty"`
	Epoch uint64 `json:"epoch"` // of the record in use
	// Incarnation is the lease incarnation. It increases whenever this replica starts serving, and
	// every session belongs to one incarnation. It is 0 if the replica has never served.
	Incarnation uint64 `json:"incarnation"`
	// LeaseEnd is valid in role Serving. It is the maximum time if no other replica is in sync.
	LeaseEnd env.Boot `json:"lease_end"`
	// PowerLost means that this incarnation began after a power loss in which unflushed writes may
	// have been lost. Initiators get unit attention 29/00 instead of 2A/06.
	PowerLost bool `json:"power_lost,omitempty"`
	// Suspect means that the replica lost power or failed a flush, and may be missing unflushed
	// writes.
	Suspect bool `json:"suspect,omitempty"`
	// Blank means that the replica's contents are unknown.
	Blank bool `json:"blank,omitempty"`
	// Partial means that the replica was being resynced, so some blocks are newer than others.
	Partial bool `json:"partial,omitempty"`
	// Failed means that the backing store has failed. Recovery needs a new process or another
	// replica.
	Failed bool `json:"failed,omitempty"`
	// BelowMinimum means that fewer replicas are in sync than Config.MinInSync. Writes and flushes then
	// return block.ErrFenced, so the caller should make them wait.
	BelowMinimum bool `json:"below_minimum,omitempty"`
	// Commit is the LSN up to which this replica has all writes. It is set only while suspended.
	Commit core.LSN `json:"commit,omitzero"`
	// LastFailover is the duration of this replica's last promotion, from its request for the role
	// until it could serve the first command.
	LastFailover time.Duration `json:"last_failover,omitempty"`
	// Repaired counts the damaged or differing 4 KiB blocks that this node has replaced from
	// another replica, on all replicas. Mended counts those on the local replica.
	Repaired int64  `json:"repaired"`
	Mended   int64  `json:"mended,omitempty"`
	Peers    []Peer `json:"peers,omitempty"`
	Verify   Verify `json:"verify,omitzero"`
	// SlowDisks lists the replicas whose disks this replica has recently found to be slow while it was
	// the primary. It is reported since cluster format 4.
	SlowDisks []core.SlowDisk `json:"slow_disks,omitempty"`
}

// Peer is the primary's view of another replica.
type Peer struct {
	Node      string `json:"node"`
	InSync    bool   `json:"in_sync"`
	Connected bool   `json:"connected"`
	Syncing   bool   `json:"syncing,omitempty"`
	// Queued means that the resync waits for those of other volumes. It is reported since cluster format 5.
	Queued bool          `json:"queued,omitempty"`
	Dirty  int64         `json:"dirty"`          // bytes still to compare and copy
	Done   int64         `json:"done,omitempty"` // bytes compared in this resync
	Sent   int64         `json:"sent,omitempty"` // bytes of Done that differed and were copied
	Rate   int64         `json:"rate,omitempty"` // bytes compared per second
	ETA    time.Duration `json:"eta,omitempty"`  // at that rate
	// Unread is the length of a range at UnreadAt that the peer needs but that cannot be read
	// locally. More unreadable data may follow it.
	Unread   int64 `json:"unread,omitempty"`
	UnreadAt int64 `json:"unread_at,omitempty"`
	// Mended counts the blocks on the peer that this node replaced during verification.
	Mended int64 `json:"mended,omitempty"`
	// Failures counts the consecutive attempts to resync the peer that have failed without progress, and
	// LastError is why the last one failed. Both are reported since cluster format 4.
	Failures  int    `json:"failures,omitempty"`
	LastError string `json:"last_error,omitempty"`
}

// Verify is the status of one verification of all in-sync replicas.
type Verify struct {
	State  string    `json:"state"` // "" (never), running, done, stopped, failed
	Began  time.Time `json:"began,omitzero"`
	Ended  time.Time `json:"ended,omitzero"`
	Done   int64     `json:"done"` // bytes
	Size   int64     `json:"size"`
	Differ int64     `json:"differ"` // bytes that were damaged or differed on some replica
	// Open counts the bytes of Differ that still differ because the correct replica is unknown.
	Open  int64  `json:"open,omitempty"`
	From  string `json:"from,omitempty"` // replica that an operator declared correct
	Rate  int64  `json:"rate"`           // bytes per second, 0 = no limit
	Error string `json:"error,omitempty"`
	// Interrupted is set with the state failed if the primary has changed or a replica has left, so that
	// ContinueVerify can finish the work. It is reported since cluster format 5.
	Interrupted bool `json:"interrupted,omitempty"`
}
