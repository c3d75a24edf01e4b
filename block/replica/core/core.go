// Package core decides what one member of a replicated volume does: the protocol
// R-ISR of ../DESIGN.md. An event goes in, what is to be done comes out (Ready);
// the runner beside it does it and tells how it ended. It is pure: no clock, no
// chance, no files, no sockets, no goroutines, and payloads pass through it unread.
//
// Everyone may import it.
package core

import (
	"cmp"
	"errors"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// LSN numbers a write: the epoch in which it was taken, and its place in it. Pairs
// are compared as pairs.
type LSN struct {
	Epoch uint64 `json:"epoch"`
	N     uint64 `json:"n"`
}

// Compare orders LSNs.
func (l LSN) Compare(o LSN) int {
	if c := cmp.Compare(l.Epoch, o.Epoch); c != 0 {
		return c
	}
	return cmp.Compare(l.N, o.N)
}

// Range is a run of bytes.
type Range struct {
	Off int64 `json:"off"`
	Len int64 `json:"len"`
}

// Kind of an operation on a store. The numbers travel between members; they are
// only ever appended.
type Kind uint8

// The kinds.
const (
	Read  Kind = iota + 1
	Write      // Data, of Len bytes
	Zero       // WriteZeroes
	Unmap
	Flush
	Sum    // of every 4 KiB of the range, for comparing copies: see Result.Sums
	Grow   // of the store to Len bytes, durably; as an Action only
	Verify // of a range on every in-sync member, as an Op only: see Compare
	Holes  // of the range, as an Action only: see Result.Holes
)

// SumSize is what one sum of a Sum covers, in bytes; the last one may cover less.
const SumSize = 4 << 10

// MaxLen is the longest Op in bytes; the runner cuts longer ones. An Op may touch no
// more than a few extents of the activity log.
const MaxLen = 16 << 20

// Op is what the user of the device asks for, on the primary. Off and Len are
// multiples of the block size and within the volume, Len is at most MaxLen.
type Op struct {
	ID    uint64 // of the runner; Answer names it
	Kind  Kind   // Read Write Zero Unmap Flush Verify
	Off   int64
	Len   int64
	Flags uint8  // block.Flags
	Data  []byte // of a Write; of a Read: where to. Belongs to core until the Answer
}

// Answer ends an Op. A nil Err means: as block.Device promises, on every member of
// the in-sync set, and a Read is not stale.
type Answer struct {
	ID     uint64
	Err    error // ErrNotServing, or that of the store
	Differ int64 // of a Verify: bytes that were damaged or differed on some member, and were replaced
}

// ErrNotServing ends an Op of a member that does not serve, or no longer does. It
// says nothing about what became of a write. Its session is reset (Ready.Reset).
var ErrNotServing = errors.New("this member does not serve the volume")

// ErrNoSpace is to be in the chain of a Result's error when the store is full: a full
// member is no broken one.
var ErrNoSpace = errors.New("no space left on the store")

// ErrMedium is to be in the chain of a Result's error when a read found a damaged
// block (a bad checksum, EIO): the range is then fetched from another member.
var ErrMedium = errors.New("medium error")

// ErrPartialWrite is to be in the chain of a Result's error when the store refused a write because
// it cannot read the rest of the first or the last SumSize, which the write changes only in part.
var ErrPartialWrite = errors.New("cannot read the rest of a partly written block")

// ErrUnflushed is to be in the chain of a Result's error when a flush of the store has failed:
// the sync of this write, or an earlier one. More than this Action may be lost.
var ErrUnflushed = errors.New("a flush of the store failed")

// Action is a step on the local store or on the durable part of the member
// (Persist != nil). Its end is told with Member.Done, also when it failed and also
// when the member has changed its role meanwhile: a promise waits for it (SAFETY §1.9).
// Actions on the store may run at once and in any order; core itself waits where an
// order matters. Persists are carried out one after the other in their order; several
// may share one fsync.
type Action struct {
	ID      uint64
	Kind    Kind
	Off     int64
	Len     int64
	Flags   uint8
	Data    []byte // Write: from. Read: where to; nil: the runner takes a buffer and gives it with Done
	Persist *Persist
}

// AsItIs among the Flags of a Sum: what the store does not vouch for after a crash is
// taken as it is. Without it, and for a Read, that is ErrMedium.
const AsItIs uint8 = 1 << 7

// Result is how an Action ended.
type Result struct {
	Err   error
	Data  []byte   // of a Read without Data; core may hold it until the next Done of a write or its Send is out, see Send.Data
	Sums  []uint32 // of a Sum: a crc32c for each SumSize, then the two halves of a hash for each, which is not 0
	Bad   []Range  // of a Sum that ended with ErrMedium: what cannot be read; none: perhaps all of it
	Holes []Range  // of Holes: whole SumSizes that take no space and read as zeroes, in order
}

// Message is what members tell each other; which fields count depends on Type. A
// stream between two worker processes carries the messages of one volume in order or
// ends.
//
// Ages of copies travel in fields that were free, 0 for none. Seq of a status, an installed
// and an ack, and Len of a grant, is that of the sender's copy, Len of a status the one that
// it remembers of the receiver's. Ranges of an install, and of a write, beacon and release
// with a Commit, are those of the members in the order of the configuration, as (0, age),
// whenever one of them is news. Who does not know ages skips them.
type Message struct {
	Type    MessageType
	Epoch   uint64 // of the sender's configuration
	LSN     LSN
	Commit  LSN    // everything up to it is on every member of the in-sync set
	Seq     uint64 // of a question; its answer repeats it
	Kind    Kind
	Flags   uint8 // block.Flags of a write, else bits that Type explains
	Off     int64
	Len     int64
	Ranges  []Range
	Sums    []uint32
	Config  *Config
	Peer    string // whom a dirty map is about
	Lineage string // of a beacon and of a status
	Err     string
	Data    []byte
}

// MessageType names a message. The numbers travel; they are only ever appended.
type MessageType uint8

// The messages. Those to the left of an arrow come from the primary (or from who is
// becoming it), those to the right are the answers.
const (
	// MsgStatus opens a stream, from both ends, and comes again when its Flags change: Epoch, LSN,
	// Lineage, Flags (flagSuspect, flagBlank, flagBroken).
	MsgStatus MessageType = iota + 1
	// MsgInstall → MsgInstalled: Config is committed; promise its epoch, seed the dirty
	// maps, tell the ranges in doubt (Ranges). Flags: flagContinue.
	MsgInstall
	MsgInstalled
	// MsgWrite → MsgAck: LSN, Kind, Off, Len, Flags, Data. Err is what the store said.
	MsgWrite
	MsgAck
	// MsgAsk → MsgTell: Seq; Kind is Flush, Sum, Read, Grow or Holes (in Ranges).
	MsgAsk
	MsgTell
	// MsgMap → MsgTell: Seq; Ranges are what Peer lacks since epoch LSN.Epoch.
	MsgMap
	// MsgBeacon → MsgGrant: Seq, Commit, Lineage.
	MsgBeacon
	MsgGrant
	// MsgRefuse: the sender obeys Epoch, which is newer than that of the receiver.
	MsgRefuse
	// MsgRelease: the primary has stopped; who gets it may take over at once. Flags:
	// flagBroken when its own copy is no longer good.
	MsgRelease
)

// Send is a message for a member. A message to a peer without a stream is lost.
type Send struct {
	To  string
	Msg Message
	// Late: the Op of these Data may be answered before the peer has them. The runner
	// copies them, or keeps the buffer until they are written or the stream is closed.
	Late bool
}

// CAS asks for a change of the record: a compare-and-set from Epoch to Config.
type CAS struct {
	Request string // unique; sent again it is the same one
	Epoch   uint64
	Config  Config
}

// Outcome of a CAS.
type Outcome uint8

// The outcomes.
const (
	Unknown   Outcome = iota // no answer: it may be committed now, later or never
	Committed                // the record was Config
	Refused                  // the record had another epoch; possibly one that this very request made
)

// Role is what a member does for its volume now.
type Role string

// The roles.
const (
	Standby    Role = "standby"    // in-sync or not; takes writes of the primary
	Promoting  Role = "promoting"  // the record names this member; it waits, installs and reconciles
	Serving    Role = "serving"    // the primary, with a lease of every other in-sync member
	Handing    Role = "handing"    // the primary, on its way to hand over: takes nothing new
	Recovering Role = "recovering" // the primary whose lease ended: it promotes itself anew
	Suspended  Role = "suspended"  // no copy may serve: Why says what would help
	Removed    Role = "removed"    // the record does not name this node: the runner may erase the copy
)

// Ready is what is to be done after an event. The runner takes all of it; the slices
// belong to core again at the next call of Ready.
type Ready struct {
	Sends   []Send
	Actions []Action
	CAS     []CAS
	Answers []Answer
	// Ages are for the record to remember, nil: there is no news. Recall hands them in again.
	Ages *Ages
	// Refresh: a linearizable read of the record is wanted; Configure and Attest follow.
	Refresh bool
	// Reset: the lease incarnation changed. Every session on the volume is reset
	// and what they asked for is thrown away (SAFETY §1.15 and §1.12).
	Reset bool
	// PowerLost goes with Reset: what was written and not flushed may be gone on every
	// member; initiators are told (29/00).
	PowerLost bool
	// Drop names peers whose streams are to be closed, before any Send of this Ready.
	Drop []string
	// Wake is when Tick is to be called next; 0: no need.
	Wake env.Boot
}

// Options of a member. Zero durations take the defaults, which are those of
// ../DESIGN.md and belong together (SAFETY §1).
type Options struct {
	Node        string
	Incarnation string // of this worker process, never used before
	Boot        string // id of the kernel's boot
	// New: the volume is being made, an empty store is what its record promises. Asked
	// for until the first Persist of the member is done: from then on a durable part that
	// remembers nothing is a lost one, and its copy is not taken for good.
	New bool
	// Sync: the store has no volatile cache, or every write is FUA: a loss of power
	// takes nothing (SAFETY §1.20).
	Sync bool
	// ConfirmReads: a read is answered when every other in-sync member has answered a
	// beacon that was sent after it (SAFETY §1.16). Else clock rates are trusted.
	ConfirmReads bool
	TTL          time.Duration // of a lease: 2 s
	Beacon       time.Duration // between beacons: 250 ms
	Timeout      time.Duration // of a member's ack: 1.5 s
	FlushTimeout time.Duration // of a member's flush: 5 s
	Extents      int           // that the activity log keeps: 1024
	MaxExtents   int           // in it, and a write that needs another one waits: 8 x Extents
	Copied       int           // ranges of a resync before their dirty bits are cleared: 64
	AgeEvery     time.Duration // between two ages of a copy that is written to, and in the record: 10 s
}

// WithDefaults is o with the defaults in the place of zeroes.
func (o Options) WithDefaults() Options {
	def := func(v *time.Duration, d time.Duration) {
		if *v == 0 {
			*v = d
		}
	}
	def(&o.TTL, 2*time.Second)
	def(&o.Beacon, 250*time.Millisecond)
	def(&o.Timeout, 1500*time.Millisecond)
	def(&o.FlushTimeout, 5*time.Second)
	def(&o.AgeEvery, 10*time.Second)

	count := func(v *int, n int) {
		if *v == 0 {
			*v = n
		}
	}
	count(&o.Extents, 1024)
	count(&o.MaxExtents, 8*o.Extents)
	count(&o.Copied, 64)

	return o
}

// State is what there is to tell about a member.
type State struct {
	Role  Role
	Why   string // it does not serve, or not fully; for people, with what would help
	Epoch uint64 // of the record
	// Lease is the lease incarnation: it rises whenever this member begins to serve, and
	// a session belongs to one (SAFETY §1.2). LeaseEnd is valid in role Serving; without
	// other in-sync members it is the end of time.
	Lease    uint64
	LeaseEnd env.Boot
	Suspect  bool  // lost power, or a flush, with writes that were never flushed
	Blank    bool  // nobody knows what the copy holds: its disk was put back, or what it remembers is lost
	Partial  bool  // was being brought up to date when its source was lost
	Commit   LSN   // of role Suspended: the copy has everything until there
	Failed   bool  // the store failed, and nothing but a new process or another copy helps
	Repaired int64 // bytes of this copy that were damaged, or differed, and were replaced from another one
	Peers    []PeerState
}

// PeerState is what the primary knows of another member.
type PeerState struct {
	Node      string
	InSync    bool
	Connected bool
	Syncing   bool  // is being brought up to date
	Dirty     int64 // bytes to compare and copy
	Done      int64 // bytes of this resync compared and, where they differed, copied
	Sent      int64 // of them, copied
	Unread    Range // the first of this copy that cannot be read, and that the member needs
	Repaired  int64 // bytes there that a comparison found damaged, or other, and replaced
}
