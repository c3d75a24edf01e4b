// Package replica is the synchronous, epoch-checked replica set (R-ISR) behind a
// volume. Package core decides, this package acts: it keeps what a member has to
// remember on disk, carries the frames between members, and is the block.Device
// that the primary's target writes to. DESIGN.md has the protocol.
//
// Storage row: it imports nothing of the cluster. Who is a member and who is the
// primary comes from a record that the caller hands in, and changes of it go
// through the caller (Options.CAS).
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
)

// Config is the committed configuration of one volume.
type Config = core.Config

// Other is a member outside the in-sync set.
type Other = core.Other

// Errors that callers branch on.
var (
	// ErrConflict is what Options.CAS returns when the record had another epoch.
	ErrConflict = errors.New("the volume's record has changed meanwhile")
	// ErrReset is what Valid returns when the lease incarnation is over: no status may
	// be sent, the session is reset (SAFETY §1.2).
	ErrReset = errors.New("the lease under which the command was read has ended")
)

// Options of Open.
type Options struct {
	Node        string // this node's name
	Incarnation string // this worker process; never used before
	Boot        string // id of this kernel's boot (env.BootID)
	Config      Config // the record at opening
	// New: the volume is being created, so an empty store is right.
	New bool
	// Store is the own copy, with checksums and journal of atomic writes under it.
	// Volume closes it, also when Open fails.
	Store block.Device
	// Path is the file of the durable part, UUID.rep beside the store. Open makes it
	// where there is none and none is needed.
	Path string
	Mesh *Mesh // nil: a volume that never has another member
	// CAS asks control for a change of the record. nil: committed. ErrConflict: refused.
	// Anything else: the outcome is unknown.
	CAS func(ctx context.Context, c core.CAS) error
	// Read returns nil after Configure and Attest were called with a record that is at
	// least as new as the moment of the call (a linearizable read).
	Read func(ctx context.Context) error
	// Ages gets how old the in-sync copies are, for the record to remember: Recall hands it in
	// again. It is called with locks held, and must not wait. nil = nobody remembers.
	Ages func(core.Ages)
	// OnState tells that State changed. It is called without locks held, one call at a
	// time, and must not block. nil = nobody wants to know.
	OnState func()
	Clock   env.Clock   // nil = the machine's
	Log     *zap.Logger // nil = none
	// ConfirmReads: every read is confirmed by the other in-sync members before it is
	// answered; else clock rates are trusted (SAFETY §1.16).
	ConfirmReads bool
	// Shown: nodes without a copy have ports for the volume, too, and may ask about it (Mesh.Ask).
	Shown bool
	// ClusterFormat returns the cluster format in force, and must not wait. nil = the newest.
	ClusterFormat func() uint32
	// Marker is the sync marker of the store, or nil. If the previous process has left it set, the
	// replica counts as having failed a flush. Volume closes it after the store.
	Marker *file.SyncMarker

	forget  func() error // of tests: why nothing can be remembered
	extents int          // of tests: core.Options.Extents
}

// State is what there is to tell about a volume's member.
type State struct {
	Role  core.Role `json:"role"`
	Why   string    `json:"why,omitempty"` // it does not serve, or not fully; for people, with what would help
	Epoch uint64    `json:"epoch"`         // of the record that it acts on
	// Incarnation is that of the lease: it rises whenever this member begins to serve,
	// and every session belongs to one. 0: it never served.
	Incarnation uint64   `json:"incarnation"`
	LeaseEnd    env.Boot `json:"lease_end"` // of role Serving; without other in-sync members the end of time
	// PowerLost: this incarnation began after a loss of power that may have taken
	// writes which were never flushed: initiators get 29/00 instead of 2A/06.
	PowerLost bool `json:"power_lost,omitempty"`
	Suspect   bool `json:"suspect,omitempty"` // this copy lost power or a flush, and may lack what was not flushed
	Blank     bool `json:"blank,omitempty"`   // nobody knows what this copy holds
	Partial   bool `json:"partial,omitempty"` // this copy was being brought up to date: some blocks are newer than others
	Failed    bool `json:"failed,omitempty"`  // its store did: nothing but a new process or another copy helps
	// Commit: this copy has everything until there. It is told while it is suspended.
	Commit core.LSN `json:"commit,omitzero"`
	// LastFailover is how long the last promotion of this member took, from the moment
	// in which it asked for the role to the first command it could serve.
	LastFailover time.Duration `json:"last_failover,omitempty"`
	// Repaired are blocks of 4 KiB that were damaged, or differed, and that this member has
	// replaced from another one, on any copy; Mended are those of its own.
	Repaired int64  `json:"repaired"`
	Mended   int64  `json:"mended,omitempty"`
	Peers    []Peer `json:"peers,omitempty"`
	Verify   Verify `json:"verify,omitzero"`
}

// Peer is what the primary knows of another member.
type Peer struct {
	Node      string        `json:"node"`
	InSync    bool          `json:"in_sync"`
	Connected bool          `json:"connected"`
	Syncing   bool          `json:"syncing,omitempty"`
	Dirty     int64         `json:"dirty"`          // bytes still to compare and copy
	Done      int64         `json:"done,omitempty"` // bytes compared in this resync
	Sent      int64         `json:"sent,omitempty"` // of them, bytes that differed and were copied
	Rate      int64         `json:"rate,omitempty"` // bytes compared a second
	ETA       time.Duration `json:"eta,omitempty"`  // at that rate
	// Unread bytes at UnreadAt, and perhaps more behind them, cannot be read here, and are needed there.
	Unread   int64 `json:"unread,omitempty"`
	UnreadAt int64 `json:"unread_at,omitempty"`
	// Mended are blocks there that this member has replaced while it compared the copies.
	Mended int64 `json:"mended,omitempty"`
}

// Verify is one comparison of all in-sync copies.
type Verify struct {
	State  string    `json:"state"` // "" (never), running, done, stopped, failed
	Began  time.Time `json:"began,omitzero"`
	Ended  time.Time `json:"ended,omitzero"`
	Done   int64     `json:"done"` // bytes
	Size   int64     `json:"size"`
	Differ int64     `json:"differ"`         // bytes that were damaged or differed on some copy
	Open   int64     `json:"open,omitempty"` // of them, bytes that still differ: nothing tells which copy is right
	From   string    `json:"from,omitempty"` // the copy that an operator called right
	Rate   int64     `json:"rate"`           // bytes a second, 0 = no limit
	Error  string    `json:"error,omitempty"`
}
