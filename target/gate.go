package target

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Incarnation numbers the lease under which a target serves. The gate's value
// is taken when a session is admitted to full feature phase; a command read
// under one incarnation never runs under a later one.
type Incarnation uint64

// Op is the class of operation that a command performs on a logical unit. New values must only be
// appended.
type Op uint8

// The operation classes.
const (
	OpInquire Op = iota // served from memory: INQUIRY, REPORT LUNS, REQUEST SENSE, RTPG
	OpRead              // returns medium data; must not be stale
	OpWrite             // changes the medium or its allocation
	OpFlush             // SYNCHRONIZE CACHE and FUA barriers
	OpReserve           // PERSISTENT RESERVE OUT, RESERVE, RELEASE
	OpLogin             // a new session; refused during the orphan time
	OpConfig            // MODE SELECT, FORMAT, SANITIZE
)

// Gate decides whether a command may run now. It checks role, lease and epoch in one place when a
// command starts, and again before the status is sent. It also counts the commands inside, so that
// fencing can drain them. The cluster implements it in node/worker/storage, and a standalone target
// uses Open.
//
// Enter returns nil or one of the errors below. After nil, the caller must call Leave exactly once
// with the same Op, after the backend I/O has ended and before it sends the status. A nil result
// from Leave permits sending the status. ErrReset from either method means that no status is sent
// and the session is reset (SAFETY §1.2). So does ErrUnsure from Leave, if the command may have had
// an effect.
//
// Both methods take the time from Now as an argument. Now is a system call, so commands that start
// or end together share one call.
type Gate interface {
	Incarnation() Incarnation
	Now() Boot
	Enter(in Incarnation, op Op, now Boot) error
	Leave(in Incarnation, op Op, now Boot) error
}

// Boot is a time, measured from kernel boot.
type Boot = env.Boot

// Errors returned by a gate.
var (
	ErrReset       = errors.New("lease expired: the session is reset without a command status")
	ErrNotReady    = errors.New("logical unit not ready, in transition")               // 02/04/0A
	ErrStandby     = errors.New("target port is in standby state")                     // 02/04/0B
	ErrUnavailable = errors.New("target port is in unavailable state")                 // 02/04/0C
	ErrUnsure      = errors.New("no quorum: the command is held until quorum returns") // no response is sent yet
)

// Open is the gate of a standalone target. It admits everything.
type Open struct{}

// Incarnation always returns 1.
func (Open) Incarnation() Incarnation { return 1 }

// Now always returns 0, because nothing expires.
func (Open) Now() env.Boot { return 0 }

// Enter admits every command.
func (Open) Enter(Incarnation, Op, env.Boot) error { return nil }

// Leave permits every status.
func (Open) Leave(Incarnation, Op, env.Boot) error { return nil }
