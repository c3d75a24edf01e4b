package core

import "fmt"

// Mode is a lock mode. The values match the Linux kernel's.
type Mode int8

// The modes, from weakest to strongest. Each mode defines what the holder may do and what other
// holders may do at the same time.
const (
	None Mode = iota - 1 // not granted, or not requested
	NL                   // null: no access; keeps the resource and its value block alive
	CR                   // concurrent read: the holder reads; others may write
	CW                   // concurrent write: the holder writes; others may write
	PR                   // protected read: the holder reads; no writers are allowed
	PW                   // protected write: the holder writes; no other writers are allowed
	EX                   // exclusive: no other access is allowed
)

var modeNames = [...]string{"none", "NL", "CR", "CW", "PR", "PW", "EX"}

// String returns the name that the kernel and its tools use for the mode.
func (m Mode) String() string {
	if m < None || m > EX {
		return fmt.Sprintf("mode %d", int8(m))
	}
	return modeNames[m+1]
}

// Valid reports whether a lock can be requested in this mode.
func (m Mode) Valid() bool { return m >= NL && m <= EX }

// conflicts maps each mode to a bit mask of the modes that are incompatible with it.
var conflicts = [...]uint8{
	NL: 0,
	CR: 1 << EX,
	CW: 1<<PR | 1<<PW | 1<<EX,
	PR: 1<<CW | 1<<PW | 1<<EX,
	PW: 1<<CW | 1<<PR | 1<<PW | 1<<EX,
	EX: 1<<CR | 1<<CW | 1<<PR | 1<<PW | 1<<EX,
}

// Compatible reports whether two locks on one resource can be granted in these modes at the same
// time.
func (m Mode) Compatible(o Mode) bool {
	return m == None || o == None || conflicts[m]&(1<<o) == 0
}

// Covers reports whether m excludes every mode that o excludes. PR and CW do not cover each other.
func (m Mode) Covers(o Mode) bool {
	return o == None || m != None && conflicts[o]&^conflicts[m] == 0
}

// queueable maps each granted mode to a bit mask of the conversions that may use QueCvt. These are
// the conversions that could starve other requests if they were granted in place.
var queueable = [...]uint8{
	NL: 1<<CR | 1<<CW | 1<<PR | 1<<PW | 1<<EX,
	CR: 1<<CW | 1<<PR | 1<<PW | 1<<EX,
	CW: 1<<PR | 1<<PW | 1<<EX,
	PR: 1<<CW | 1<<PW | 1<<EX,
	PW: 1 << EX,
	EX: 0,
}

// direction is the direction in which a value block is copied.
type direction uint8

const (
	stays  direction = iota
	reads            // from the resource to the caller
	writes           // from the caller to the resource
)

// valueMoves defines how a grant copies the value block. It is indexed by the previously held mode,
// starting at None, and then by the new mode.
var valueMoves = [...][EX + 1]direction{
	None + 1: {reads, reads, reads, reads, reads, reads},
	NL + 1:   {reads, reads, reads, reads, reads, reads},
	CR + 1:   {stays, reads, reads, reads, reads, reads},
	CW + 1:   {stays, stays, reads, reads, reads, reads},
	PR + 1:   {stays, stays, stays, reads, reads, reads},
	PW + 1:   {writes, writes, writes, writes, writes, reads},
	EX + 1:   {writes, writes, writes, writes, writes, writes},
}
