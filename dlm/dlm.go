// Package dlm takes cluster locks: for any Go program on a member of the cluster.
//
//	c, err := dlm.Open(ctx, dlm.Socket)
//	s, err := c.Space(ctx, "jobs")
//	l, err := s.Lock(ctx, "nightly", dlm.EX)
//	defer l.Unlock(ctx)
//
// A lock is held until it is unlocked, its program ends, or its node is no member any more.
// Lost says that it is no longer held: who works under a lock ends what it does at once, since
// others get the lock after Grace. A machine that was paused hears of it late. What must not
// go wrong even then compares Token, which rises with each grant on a resource.
//
// Locks are never in the cluster's log: after a death the survivors tell each other what they
// hold. dlm/manager does that, and serves the socket; dlm/core decides who gets what. dlm/kctl
// and dlm/control drive the lock manager of the Linux kernel instead, for gfs2.
//
// It opens nothing but the socket. Everyone above the storage row may import it.
package dlm

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
)

// Socket is where clusterd serves locks, below its run_dir.
const Socket = "/run/blockhouse/" + SocketName

// SocketName is the name of the socket in clusterd's run_dir.
const SocketName = "dlm.sock"

// Grace is how long nobody else gets a lock that was lost, as Lost says.
const Grace = local.Grace

// MaxValue is the most that a value block holds, in bytes.
const MaxValue = local.MaxValue

// Mode is how strongly a lock is held.
type Mode = core.Mode

// The modes, from the weakest to the strongest.
const (
	None = core.None // not granted
	NL   = core.NL   // null: nothing; it keeps the resource and its value block alive
	CR   = core.CR   // concurrent read: reads, while others may write
	CW   = core.CW   // concurrent write: writes, while others may write
	PR   = core.PR   // protected read: reads, and nobody writes
	PW   = core.PW   // protected write: writes, and nobody else does
	EX   = core.EX   // exclusive: alone
)

// Holder is a lock as others see it.
type Holder = local.Holder

// Errors that callers branch on.
var (
	// ErrWouldWait: somebody else has the lock, and NoQueue was asked for.
	ErrWouldWait = errors.New("somebody else has the lock")
	// ErrDeadlock: two conversions would wait for each other. The lock keeps its mode.
	ErrDeadlock = errors.New("two locks would wait for each other")
	// ErrLost: the node is no member any more, or its lock manager has ended. Every lock of the
	// client is lost.
	ErrLost = errors.New("the locks of this program are lost")
	// ErrNoLease: the node is no member of the cluster at the moment, most likely since that has no quorum.
	ErrNoLease = errors.New("this node is no member of a cluster with a quorum at the moment")
	// ErrUnlocked: the lock was given back before.
	ErrUnlocked = errors.New("the lock was given back")
)

// Option changes what Lock and Convert do.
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

// NoQueue fails with ErrWouldWait instead of waiting.
func NoQueue() Option { return func(o *options) { o.flags |= core.NoQueue } }

// WithValue reads the resource's value block with each grant of the lock: see Lock.Value.
func WithValue() Option { return func(o *options) { o.flags |= core.ValBlk } }

// OnBlocking has f called when somebody waits for a mode that this lock excludes. f may unlock
// or convert the lock. The calls of one lock come one after the other, perhaps before Lock has
// returned.
func OnBlocking(f func(wanted Mode)) Option { return func(o *options) { o.blocking = f } }

// Persistent has the lock outlive its program, under the name of an owner. Who locks the same
// resource with the same owner on the same node later has that lock, converted to the mode
// asked for.
func Persistent(owner string) Option { return func(o *options) { o.owner = owner } }

// Bytes has the lock be on some bytes of what the resource stands for, from begin to before end; end 0: to the
// last one. Locks without a byte in common are not in each other's way. It takes NL, PR or EX, and has no value.
func Bytes(begin, end uint64) Option { return func(o *options) { o.begin, o.end = begin, end } }

// Note says who has the lock: those who wait are shown it. Without one it is the program's name.
func Note(who string) Option { return func(o *options) { o.note = who } }

// Flags are further flags of the Linux kernel's lock manager, as dlm/core has them.
func Flags(f core.Flags) Option { return func(o *options) { o.flags |= f } }
