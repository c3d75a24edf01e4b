package core

import "errors"

// Flags modify a request, a conversion or an unlock. The values match the Linux kernel's (LKF_… in
// dlmconstants.h).
type Flags uint32

// The flags.
const (
	NoQueue     Flags = 1 << iota // fail with Again instead of waiting
	CancelOp                      // for Unlock: cancel the pending request and keep the granted mode
	ConvertOp                     // marks a conversion; set by Convert
	ValBlk                        // read or write the value block in this operation
	QueCvt                        // queue a conversion behind those that are already waiting
	IvValBlk                      // invalidate the value block instead of writing it
	ConvDeadlk                    // demote to NL on conversion deadlock; rely only on NL until done
	Persistent                    // the lock outlives its client, as an orphan
	NoDlckWt                      // wait despite a conversion deadlock; the holder is notified to yield
	NoDlckBlk                     // defined by the kernel; has no effect there or here
	Expedite                      // a new NL lock bypasses all queues
	NoQueueBast                   // with NoQueue: notify the holders that blocked the request
	HeadQue                       // wait at the head of the queue
	NoOrder                       // grant as soon as the mode is compatible, ignoring queue order
	Orphan                        // adopt an orphan with this name and mode
	AltPR                         // accept PR if the requested mode is unavailable
	AltCW                         // accept CW if the requested mode is unavailable
	ForceUnlock                   // unlock even while an operation is in progress
	lastFlag
)

const (
	lockFlags   = lastFlag - 1 - CancelOp - ForceUnlock
	unlockFlags = CancelOp | ValBlk | IvValBlk | ForceUnlock
)

// Errors for operations that are rejected without any effect. The result of an accepted operation
// is reported by its Call.
var (
	// ErrInvalid means that the operation does not accept the mode, name or flags.
	ErrInvalid = errors.New("invalid mode, name, value or combination of flags")
	// ErrBusy means that another operation on the lock is in progress.
	ErrBusy = errors.New("another operation on this lock is in progress")
	// ErrNotFound means that the lock does not exist or has been released.
	ErrNotFound = errors.New("no such lock")
	// ErrOtherMode means that an orphan with this name exists, but in a different mode.
	ErrOtherMode = errors.New("the orphaned lock is held in another mode")
)

// legal reports whether the mode and flags of a request or conversion are valid. For a new lock,
// granted is None.
func legal(granted, mode Mode, f Flags) bool {
	converts := f&ConvertOp != 0
	switch {
	case !mode.Valid(), f&^lockFlags != 0:
		return false
	case f&(QueCvt|ConvDeadlk) != 0 && !converts:
		return false
	case f&ConvDeadlk != 0 && f&NoQueue != 0:
		return false
	case f&Expedite != 0 && (mode != NL || f&(ConvertOp|QueCvt|NoQueue) != 0):
		return false
	case f&QueCvt != 0 && queueable[granted]&(1<<mode) == 0:
		return false
	}
	return true
}

// Marks describe how a lock was granted. The values match the kernel's status block flags
// (DLM_SBF_…).
type Marks uint8

// The marks.
const (
	Demoted     Marks = 1 << iota // the lock was demoted to NL while it waited (ConvDeadlk)
	ValNotValid                   // the value block may be older than the last write
	AltMode                       // granted in the alternate mode (AltPR, AltCW)
)

// Status is the result of an operation.
type Status uint8

// The results of an operation.
const (
	Granted   Status = iota + 1
	Again            // would block (NoQueue); a new lock is freed, others keep their mode
	Deadlock         // conversion deadlock; the lock keeps its mode
	Cancelled        // canceled on request; a new lock is freed, others keep their mode
	Unlocked         // the lock was released
	queued           // interim reply from the master: the request is waiting
	elsewhere        // reply from a node that is not the master of the resource
)

// String returns the name of the status.
func (s Status) String() string {
	return [...]string{"none", "granted", "would wait", "deadlock", "cancelled", "unlocked", "queued", "elsewhere"}[s]
}
