// Package core is the state machine of one replica ("member") of a replicated volume. It implements
// the R-ISR protocol described in ../DESIGN.md. The caller, known as the runner, feeds in events,
// carries out the work returned by Ready, and reports the results. The package is pure: it uses no
// clock, randomness, files, sockets or goroutines, and it never inspects payloads.
package core

import (
	"cmp"
	"errors"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// LSN is the sequence number of a write: the epoch in which the primary accepted it, and its
// position. LSNs are ordered by Epoch, then by N.
type LSN struct {
	Epoch uint64 `json:"epoch"`
	N     uint64 `json:"n"`
}

// Compare returns -1, 0 or +1 depending on whether l is before, equal to or after o.
func (l LSN) Compare(o LSN) int {
	if c := cmp.Compare(l.Epoch, o.Epoch); c != 0 {
		return c
	}
	return cmp.Compare(l.N, o.N)
}

// Range is a byte range.
type Range struct {
	Off int64 `json:"off"`
	Len int64 `json:"len"`
}

// Kind is the type of an operation on a backing store. The values are part of the wire protocol, so
// new kinds must only be appended.
type Kind uint8

// Operation kinds.
const (
	Read  Kind = iota + 1
	Write      // writes Len bytes of Data
	Zero       // WriteZeroes
	Unmap
	Flush
	Sum          // checksums every 4 KiB of the range to compare replicas; see Result.Sums
	Grow         // durably grows the backing store to Len bytes; Action only
	Verify       // compares a range on all in-sync replicas; Op only, see Compare
	Holes        // lists the holes in the range; see Result.Holes and Answer.Hole
	Snap         // cuts the snapshot whose ID is Off; see Answer.Cut
	DiscardSnaps // gives up all snapshots of the local replica; Action only
	Offer        // passes an out-of-sync replica's Data for a block of Result.Unverified; Action only
)

// SumSize is the number of bytes covered by one checksum of a Sum. The last one may cover fewer.
const SumSize = 4 << 10

// MaxLen is the maximum length of an Op in bytes. The runner splits longer requests, so that an Op
// touches only a few extents of the activity log.
const MaxLen = 16 << 20

// Op is a client request submitted on the primary. Off and Len are multiples of the block size and
// lie within the volume. Len is at most MaxLen, except for Holes.
type Op struct {
	ID    uint64 // chosen by the runner and repeated in the Answer
	Kind  Kind   // Read Write Zero Unmap Flush Verify Holes Snap
	Off   int64
	Len   int64
	Flags uint8  // block.Flags
	Data  []byte // source of a Write or destination of a Read; owned by core until the Answer
	// Batched means that the runner will call Member.Push. A Flush begins only then.
	Batched bool
}

// Answer completes an Op. A nil Err means that the guarantees of block.Device hold on every in-sync
// replica, and that a Read did not return stale data.
type Answer struct {
	ID     uint64
	Err    error // ErrNotServing, or an error from the backing store
	Differ int64 // for a Verify: bytes that were damaged or differed on some replica
	Cut    *Cut  // for a Snap without an error
	// Hole is the result of Holes: the bytes at the start of the range that are unallocated on all in-sync replicas.
	Hole int64
	// Replicas is the number of replicas that a Verify or Holes has examined.
	Replicas int
}

// ErrNotServing is the result of an Op on a replica that is not serving or has stopped serving. The
// outcome of a write is then unknown. The client's session is reset (Ready.Reset).
var ErrNotServing = errors.New("this replica is not serving the volume")

// ErrNoSpace must be wrapped by a Result's error when the backing store is full, because a full
// replica is not treated as failed.
var ErrNoSpace = errors.New("no space left on the backing store")

// ErrMedium must be wrapped by a Result's error when a read found a damaged block (a bad checksum
// or EIO). The range is then fetched from another replica.
var ErrMedium = errors.New("medium error")

// ErrPartialWrite must be wrapped by a Result's error when the backing store refused a write
// because it cannot read the rest of the first or last SumSize block, which the write only partly
// covers.
var ErrPartialWrite = errors.New("cannot read the rest of a partially written block")

// ErrUnflushed must be wrapped by a Result's error when a flush of the backing store has failed,
// whether it was the sync of this write or an earlier flush. Writes other than this Action may have
// been lost too.
var ErrUnflushed = errors.New("a flush of the backing store failed")

// Action is an operation on the local backing store or, if Persist is not nil, on the replica's
// metadata. The runner must report its completion with Member.Done, even if it failed or the
// replica has changed its role, because the promise of an epoch waits for it (SAFETY §1.9).
//
// Actions on the backing store may run concurrently and in any order, because core itself waits
// where order matters. Persists must be applied in order, but several may share one fsync.
type Action struct {
	ID    uint64
	Kind  Kind
	Off   int64
	Len   int64
	Flags uint8
	// Data is the source of a Write or the destination of a Read. If it is nil for a Read, the
	// runner allocates a buffer and passes it to Done.
	Data    []byte
	Persist *Persist
}

// AsItIs is a flag for Sum. It accepts blocks that the backing store cannot verify after a crash.
// Without the flag, and for a Read, such blocks cause ErrMedium.
const AsItIs uint8 = 1 << 7

// Result is the outcome of an Action.
type Result struct {
	Err error
	// Data is the buffer of a Read whose Action had none. Core may keep it until the write that
	// uses it is done or the Send that carries it has been sent.
	Data []byte
	// Sums is the result of a Sum: a crc32c for each SumSize block, followed by the two halves of a
	// nonzero hash for each block.
	Sums []uint32
	// Bad lists the unreadable ranges of a Sum that failed with ErrMedium. If it is empty, the
	// whole range may be unreadable.
	Bad []Range
	// Unverified lists the single blocks of a Sum that a crash has left without a matching checksum,
	// whether or not they were accepted since.
	Unverified []Range
	// Holes lists, in order, the ranges of whole SumSize blocks that are unallocated and read as
	// zeroes. It is set for Kind Holes.
	Holes []Range
	// Took is how long the backing store needed, or 0 if that is unknown.
	Took time.Duration
}

// Message is a message between replicas. Type determines which fields are used. A stream between
// two worker processes either delivers the messages of one volume in order or closes.
//
// Data generations (see age.go) are carried in otherwise unused fields, with 0 meaning none. Older
// versions ignore them.
//   - Seq of a status, installed or ack message, and Len of a grant, is the sender's age.
//   - Len of a status is the age that the sender remembers for the receiver.
//   - Ranges of an install, and of a write, beacon or release that has a Commit, lists the ages of
//     all replicas as (0, age) in configuration order, whenever one of them has changed.
//
// From FormatWithLatencies, Off also carries durations in nanoseconds, with 0 meaning none.
//   - Off of an ack, and of the response to a flush, is Result.Took.
//   - Off of a beacon is the requested lease, and Off of a grant the granted one, if it exceeds
//     Options.TTL.
type Message struct {
	Type    MessageType
	Epoch   uint64 // of the sender's configuration
	LSN     LSN
	Commit  LSN    // all writes up to this LSN are on every in-sync replica
	Seq     uint64 // identifies a request and is repeated in its response
	Kind    Kind
	Flags   uint8 // block.Flags for a write; otherwise depends on Type
	Off     int64
	Len     int64
	Ranges  []Range
	Sums    []uint32
	Config  *Config
	Peer    string // the replica that a dirty map describes
	Lineage string // set in a beacon and in a status
	Err     string
	Data    []byte
}

// MessageType identifies a message. The values are part of the wire protocol, so new types must
// only be appended.
type MessageType uint8

// Message types. A message to the left of an arrow is sent by the primary, or by the replica that
// is being promoted. The message to the right is the response.
const (
	// MsgStatus is sent by both ends when a stream opens, and again when its Flags change. It has
	// Epoch, LSN, Lineage and Flags (flagSuspect, flagBlank, flagBroken).
	MsgStatus MessageType = iota + 1
	// MsgInstall → MsgInstalled: Config is committed. The receiver promises its epoch, seeds the
	// dirty maps, and returns its ranges in doubt in Ranges. Flags may have flagContinue.
	MsgInstall
	MsgInstalled
	// MsgWrite → MsgAck: LSN, Kind, Off, Len, Flags, Data. Err is the backing store's error.
	MsgWrite
	MsgAck
	// MsgAsk → MsgTell: Seq; Kind is Flush, Sum, Read, Grow, Snap or Holes (in Ranges).
	MsgAsk
	MsgTell
	// MsgMap → MsgTell: Seq; Ranges are what Peer has missed since epoch LSN.Epoch.
	MsgMap
	// MsgBeacon → MsgGrant: Seq, Commit, Lineage. The Ranges of a grant may hold a ReadLoad.
	MsgBeacon
	MsgGrant
	// MsgRefuse reports that the sender follows Epoch, which is newer than the receiver's.
	MsgRefuse
	// MsgRelease reports that the primary has stopped, so the receiver may take over immediately.
	// Flags has flagBroken if the primary's own replica has failed.
	MsgRelease
	// MsgQueue → MsgAdmit: the primary has Len bytes left to resync, or none if it is done, and Off ranks
	// the volume. Len of each response is the window that the receiver's disk allows. The runners handle both
	// messages themselves, and send them only if both have announced that in their hellos.
	MsgQueue
	MsgAdmit
)

// Send is an outgoing message. It is dropped if there is no stream to the peer.
type Send struct {
	To  string
	Msg Message
	// Late means that the Op that owns Msg.Data may complete before the peer has received the data.
	// The runner must copy the data, or keep the buffer until it is sent or the stream is closed.
	Late bool
}

// CAS requests a compare-and-set that replaces the volume record at Epoch with Config.
type CAS struct {
	Request string // unique ID; a retry uses the same one
	Epoch   uint64
	Config  Config
	Contest Contest // may differ between the retries of a request
	// LostWrites is set for the promotion of a replica that may have lost unflushed writes. No in-sync
	// replica is then in a better condition.
	LostWrites bool
}

// Outcome is the result of a CAS.
type Outcome uint8

// CAS outcomes.
const (
	Unknown   Outcome = iota // no response; it may be committed now, later or never
	Committed                // the record was set to Config
	Refused                  // the record had another epoch, possibly as a result of this same request
)

// Role is the current role of a replica in its volume.
type Role string

// Replica roles.
const (
	Standby    Role = "standby"    // accepts writes from the primary; may or may not be in sync
	Promoting  Role = "promoting"  // named as primary; waits, installs the epoch and reconciles
	Serving    Role = "serving"    // primary with a lease from every other in-sync replica
	Handing    Role = "handing"    // primary that is handing over; accepts no new requests
	Recovering Role = "recovering" // primary whose lease expired; promotes itself again
	Suspended  Role = "suspended"  // cannot serve; Why describes the remedy
	Removed    Role = "removed"    // not in the record; the runner may delete the replica
)

// Ready is the work to do after an event. The runner must process all of it. Core reuses the slices
// after the next call of Member.Ready.
type Ready struct {
	Sends   []Send
	Actions []Action
	CAS     []CAS
	Answers []Answer
	// Ages, if not nil, should be stored in the volume record. Recall passes them back.
	Ages *Ages
	// Refresh requests a linearizable read of the record, followed by Configure and Attest.
	Refresh bool
	// Reset reports that the lease incarnation has changed. Every session on the volume is reset
	// and its outstanding requests are discarded (SAFETY §1.15 and §1.12).
	Reset bool
	// PowerLost accompanies Reset if unflushed writes may have been lost on every replica.
	// Initiators then receive unit attention 29/00.
	PowerLost bool
	// Drop lists the peers whose streams must be closed before any Send of this Ready.
	Drop []string
	// Wake is when Tick should be called next, or 0 if no call is needed.
	Wake env.Boot
}

// Options configures a replica. Zero durations select the defaults, which are described in
// ../DESIGN.md and depend on each other (SAFETY §1).
type Options struct {
	Node        string
	Incarnation string // unique ID of this worker process
	Boot        string // kernel boot ID
	// New means that the volume is being created, so an empty backing store is valid. It matters
	// only until the replica's first Persist completes. After that, empty metadata means that the
	// metadata was lost, and the replica is not trusted.
	New bool
	// Sync means that the backing store has no volatile cache, or that every write is FUA, so a
	// power loss loses no data (SAFETY §1.20).
	Sync bool
	// SkipFlushes means that a write with FUA is as good as a write and a flush on every replica, so that
	// the primary may replace one with the other (flush.go).
	SkipFlushes bool
	// Snapshots means that the runner performs Actions of kind DiscardSnaps.
	Snapshots bool
	// KeepLineage makes the replica ignore a primary of another lineage than its own or MayFollow, so
	// that no resync overwrites a replica that has diverged.
	// A replica without metadata follows any primary if MayFollow is empty.
	KeepLineage bool
	MayFollow   string
	// ConfirmReads delays the completion of a read until every other in-sync replica has responded
	// to a beacon sent after the read arrived (SAFETY §1.16), and sends every flush to them (§1.69).
	// Otherwise clock rates are trusted.
	ConfirmReads bool
	TTL          time.Duration // lease duration, which must be the same on all replicas; default 2 s
	MaxTTL       time.Duration // longest lease that is requested or granted; see WithLease
	Beacon       time.Duration // interval between beacons; default 250 ms
	Timeout      time.Duration // for a replica's next ack; default 1.5 s
	FlushTimeout time.Duration // for a replica's flush; default 5 s
	LogSize      int64         // bytes that the activity log may cover; see WithLogSize
	ScaleAbove   int           // size of the log above which its extents grow; default MaxLogSize/ExtentSize
	Extents      int           // target size of the activity log; see WithLogSize
	MaxExtents   int           // log size at which writes to new extents wait on the primary; default 8 x Extents
	IdleTime     time.Duration // how long the log of a busy volume keeps an extent without a write; default 1 min
	ShortLog     int           // number of extents that can be compared without a noticeable pause; default 256
	Copied       int           // ranges resynced before their dirty bits are cleared; default 64
	AgeEvery     time.Duration // interval for increasing and recording the age during writes; default 10 s
}

// WithLease returns o with the timeouts for a slow network, on which a lease should last for ttl. Two
// replicas use the shorter of their leases, and Options.TTL before FormatWithLatencies.
func (o Options) WithLease(ttl time.Duration) Options {
	d := o.WithDefaults()
	o.MaxTTL, o.Timeout, o.FlushTimeout = ttl, max(d.Timeout, ttl*3/4), max(d.FlushTimeout, ttl*3/4)
	return o
}

// WithDefaults returns o with zero values replaced by the defaults.
func (o Options) WithDefaults() Options {
	def := func(v *time.Duration, d time.Duration) {
		if *v == 0 {
			*v = d
		}
	}
	def(&o.TTL, 2*time.Second)
	o.MaxTTL = max(o.MaxTTL, o.TTL)
	def(&o.Beacon, 250*time.Millisecond)
	def(&o.Timeout, 1500*time.Millisecond)
	def(&o.FlushTimeout, 5*time.Second)
	def(&o.AgeEvery, 10*time.Second)
	def(&o.IdleTime, time.Minute)

	count := func(v *int, n int) {
		if *v == 0 {
			*v = n
		}
	}
	if o.Extents == 0 && o.MaxExtents == 0 {
		o = o.WithLogSize(DefaultLogSize)
	}
	count(&o.Extents, 1024)
	count(&o.MaxExtents, 8*o.Extents)
	count(&o.ScaleAbove, MaxLogSize/ExtentSize)
	count(&o.Copied, 64)
	count(&o.ShortLog, 256)

	return o
}

// State is the status of a replica.
type State struct {
	Role  Role
	Why   string // for operators: why it is not serving or is degraded, and the remedy
	Epoch uint64 // of the record
	// Lease is the lease incarnation. It increases whenever this replica starts serving, and each
	// session belongs to one incarnation (SAFETY §1.2). LeaseEnd is valid in role Serving. It is
	// the maximum time if no other replica is in sync.
	Lease    uint64
	LeaseEnd env.Boot
	Suspect  bool  // had unflushed writes when it lost power or failed a flush
	Blank    bool  // contents unknown: the disk was rolled back or the metadata is lost
	Partial  bool  // was being resynced when its source was lost
	Commit   LSN   // in role Suspended: the replica has all writes up to this LSN
	Failed   bool  // the backing store failed; needs a new process or another replica
	Repaired int64 // damaged or differing bytes of this replica that were replaced from another
	Peers    []PeerState
	// BelowMinimum is set while writes and flushes end with ErrBelowMinimum.
	BelowMinimum bool
	// SlowDisks lists the replicas, including this one, whose disks this replica has recently found to be
	// slow while it was the primary.
	SlowDisks []SlowDisk
	// LastPrimary is used only to measure failovers.
	LastPrimary LastPrimary
	// Comparison is set in role Promoting, while the replicas are reconciled.
	Comparison Comparison
}

// Comparison is the progress of a new primary that compares the ranges in doubt with the other in-sync
// replicas. A byte counts once for each of those replicas.
type Comparison struct {
	Done, Left int64
	Holes      int64 // bytes of Done that were unallocated, and so took almost no time
}

// LastPrimary is the last other replica that this process has seen serving, or the zero value.
type LastPrimary struct {
	Node string
	// Seen is when its last beacon or its release arrived.
	Seen env.Boot
	// HandedOver is set if it gave the volume up although its store was working.
	HandedOver bool
}

// PeerState is the primary's view of another replica.
type PeerState struct {
	Node      string
	InSync    bool
	Connected bool
	Syncing   bool  // a resync is in progress
	Dirty     int64 // bytes to compare and copy
	Done      int64 // bytes compared, and copied if different, in this resync
	Sent      int64 // bytes of Done that were copied
	Holes     int64 // bytes of Done that were unallocated, and so took almost no time
	Unread    Range // first range that the peer needs but that cannot be read locally
	Repaired  int64 // damaged or differing bytes on the peer that a verification replaced
	// Failures counts the consecutive attempts to resync the peer that have failed without progress, and
	// LastError is why the last one failed. Both are reported from FormatWithLatencies.
	Failures  int
	LastError string
}
