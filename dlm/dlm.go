// Package dlm provides cluster-wide locks to any Go program that runs on a cluster member.
//
//	c, err := dlm.Open(ctx, dlm.Socket)
//	s, err := c.Space(ctx, "jobs")
//	l, err := s.Lock(ctx, "nightly", dlm.EX)
//	defer l.Unlock(ctx)
//
// A lock is held until it is unlocked, its process exits, or its node is no longer a member. The
// Lost channel signals that the lock is no longer held. The application must then stop the
// protected work immediately, because the lock can be granted to others after Grace. A node that
// was paused detects the loss late. To be safe even in that case, use Token as a fencing token; it
// increases with each grant on a resource.
//
// Locks are never stored in the Raft log. After a node fails, the surviving nodes rebuild the lock
// state from the locks that they hold. Package dlm/manager runs that recovery and serves the
// socket, and dlm/core decides which locks to grant. For gfs2, dlm/kctl and dlm/control drive the
// Linux kernel's lock manager instead.
//
// This package opens nothing except the socket.
package dlm

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
)

// Socket is the default path of the socket on which clusterd serves locks, in its run_dir.
const Socket = "/run/blockhouse/" + SocketName

// SocketName is the name of the socket in clusterd's run_dir.
const SocketName = "dlm.sock"

// Grace is how long a lost lock is withheld from other clients after Lost signals the loss.
const Grace = local.Grace

// MaxValue is the maximum size of a value block, in bytes.
const MaxValue = local.MaxValue

// Mode is a lock mode.
type Mode = core.Mode

// The modes, from the weakest to the strongest.
const (
	None = core.None // not granted
	NL   = core.NL   // null: no access; keeps the resource and its value block alive
	CR   = core.CR   // concurrent read: the holder reads; others may write
	CW   = core.CW   // concurrent write: the holder writes; others may write
	PR   = core.PR   // protected read: the holder reads; no writers are allowed
	PW   = core.PW   // protected write: the holder writes; no other writers are allowed
	EX   = core.EX   // exclusive: no other access is allowed
)

// Holder describes a granted or waiting lock in a listing.
type Holder = local.Holder

// Errors that callers branch on.
var (
	// ErrWouldWait means that a NoQueue request conflicts with another lock.
	ErrWouldWait = errors.New("a conflicting lock is held")
	// ErrDeadlock means that two conversions would wait for each other. The lock keeps its mode.
	ErrDeadlock = errors.New("deadlock: two lock conversions would wait for each other")
	// ErrLost means that the node is no longer a member, or that its lock manager has exited. All
	// of the client's locks are lost.
	ErrLost = errors.New("all locks of this client are lost")
	// ErrNoLease means that the node is not currently a cluster member, most likely because the
	// cluster has no quorum.
	ErrNoLease = errors.New("this node is not currently a member of a cluster with quorum")
	// ErrUnlocked means that the lock has already been released.
	ErrUnlocked = errors.New("the lock was already released")
)

// Option modifies the behavior of Lock and Convert.
type Option func(*options)

type options struct {
	flags    core.Flags
	owner    string
	note     string
	blocking func(Mode)
	begin    uint64
	end      uint64
	job      uint64
}

// NoQueue makes the request fail with ErrWouldWait instead of waiting.
func NoQueue() Option { return func(o *options) { o.flags |= core.NoQueue } }

// WithValue reads the resource's value block with each grant of the lock. See Lock.Value.
func WithValue() Option { return func(o *options) { o.flags |= core.ValBlk } }

// OnBlocking registers f to be called when another request waits for a mode that conflicts with
// this lock. The function may unlock or convert the lock. The calls for one lock are serialized,
// and may begin before Lock returns.
func OnBlocking(f func(wanted Mode)) Option { return func(o *options) { o.blocking = f } }

// Persistent makes the lock outlive its process, under the given owner name. A later Lock of the
// same resource with the same owner on the same node takes over the lock and converts it to the
// requested mode.
func Persistent(owner string) Option { return func(o *options) { o.owner = owner } }

// Bytes restricts the lock to the byte range [begin, end) of the resource. An end of 0 means the
// end of the resource. Locks on disjoint ranges do not conflict. A byte-range lock must use NL, PR
// or EX, and has no value block.
func Bytes(begin, end uint64) Option { return func(o *options) { o.begin, o.end = begin, end } }

// Note sets the description of the lock's holder that waiting clients are shown. The default is the
// program name.
func Note(who string) Option { return func(o *options) { o.note = who } }

// Flags sets additional flags of the Linux kernel's lock manager, as defined in dlm/core.
func Flags(f core.Flags) Option { return func(o *options) { o.flags |= f } }
