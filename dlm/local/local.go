// Package local defines the protocol between a node's lock manager and its clients, over a Unix
// socket:
//
//	frame   length  big-endian, 4 bytes: the length of the rest of the frame
//	        type    byte
//	        count   byte: the number of values
//	        values  uvarint each, in the order of Frame.numbers
//	        texts   uvarint length and bytes each: name, owner, note, text, value
//
// New values and texts are appended. A reader skips the fields that it does not know, and treats
// missing fields as empty.
//
// Package dlm implements the client, and dlm/manager implements the server.
package local

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm/core"
)

// Version is the protocol version, which a client sends in its Hello.
const Version = 1

// MaxFrame is the maximum size of a frame in bytes, excluding the length prefix.
const MaxFrame = 8 << 20

// Grace is how long a lock is withheld from other clients after its holder was notified of its
// loss.
const Grace = time.Second

// ValueLen is the length of a value block in dlm/core. The first byte of a block holds the length
// of the value. MaxValue is the maximum length of a client's value.
const (
	ValueLen = 128
	MaxValue = ValueLen - 1
)

// Block encodes a value of at most MaxValue bytes as a value block.
func Block(value []byte) []byte { return append([]byte{byte(len(value))}, value...) }

// Value returns the value in a block, or nil if the block has none.
func Value(block []byte) []byte {
	if len(block) == 0 || len(block) <= int(block[0]) {
		return nil
	}
	return block[1 : 1+block[0]]
}

// Type is the type of a frame.
type Type uint8

// The frame types. Each frame that a client sends has a sequence number, Seq, and gets one Reply.
// The exceptions are Cancel and Bye, which have neither.
const (
	// Hello is the first frame, and Number is the client's protocol version. The Reply is sent once
	// the node has a lease. If Flags contains Impatient, the Reply is sent promptly, with status
	// core.Again if there is no lease.
	Hello Type = iota + 1
	// Open joins the lockspace Name. The client refers to it by the ID in Space from then on.
	Open
	// Lock requests a new lock on Name. The client refers to it by the ID in Lock from then on.
	Lock
	// Convert requests a different mode for a lock.
	Convert
	// Unlock releases a lock.
	Unlock
	// Cancel cancels the pending operation Number of Lock. That operation then gets its Reply.
	Cancel
	// List requests the locks on the resource Name, or on all resources, in the lockspace named by
	// Note. The node does not need to be a member of that lockspace. The Reply has the locks in
	// Value, as a JSON list of Holder.
	List
	// Bye closes the connection and releases its locks immediately. Without Bye, the locks remain
	// for Grace.
	Bye

	// Reply answers the request Seq. Status is the result.
	Reply
	// Blocking notifies the client that Lock blocks a request for Mode.
	Blocking
	// Lease reports that locks are valid until the time Number, on CLOCK_BOOTTIME.
	Lease

	// Tidy makes the node leave the lockspaces that no local client uses. The Reply is sent when
	// that is done.
	Tidy

	// Resume takes over the lock of Job on Name, in the lockspace that Note names. The client calls
	// them Lock and Space from then on. Only a manager that names its job file in the Text of the
	// Reply to Hello knows this frame and the field Job.
	Resume
)

// Impatient is a flag of Hello.
const Impatient = 1

// Frame is a protocol frame. Type determines which fields are used.
type Frame struct {
	Type   Type
	Seq    uint64
	Space  uint64
	Lock   uint64
	Mode   uint64 // core.Mode + 1
	Flags  uint64 // core.Flags
	Status uint64 // core.Status; 0 means rejected, with the reason in Text
	Marks  uint64 // core.Marks
	Token  uint64
	Number uint64
	Begin  uint64 // byte range of a new lock
	End    uint64
	Job    uint64 // Job ties a new lock to the job with this ID in the job file.

	Name  string
	Owner string // owner name of a persistent lock
	Note  string // human-readable description of the client
	Text  string
	Value []byte
	Has   bool // Value is set, even if it is empty
}

// Holder describes a granted or waiting lock in a listing.
type Holder struct {
	Resource string    `json:"resource"`
	Node     string    `json:"node"`
	PID      int       `json:"pid,omitempty"`   // of the client; 0 if it has disconnected
	Note     string    `json:"note,omitempty"`  // the client's description of itself
	Owner    string    `json:"owner,omitempty"` // owner name of a persistent lock
	Held     core.Mode `json:"held"`            // None if not granted yet
	Wants    core.Mode `json:"wants"`           // None if not waiting
	Since    time.Time `json:"since"`           // time of the grant, or start of the wait
	Token    uint64    `json:"token,omitempty"` // fencing token of the grant
	Client   uint32    `json:"client"`          // number of the client on its node
	Begin    uint64    `json:"begin,omitempty"` // start of the locked byte range
	End      uint64    `json:"end,omitempty"`   // exclusive end of the range; 0 if unbounded
}

const (
	numbers = 13
	texts   = 5
)

func (f *Frame) numbers() [numbers]uint64 {
	has := uint64(0)
	if f.Has {
		has = 1
	}
	return [numbers]uint64{f.Seq, f.Space, f.Lock, f.Mode, f.Flags, f.Status, f.Marks, f.Token, f.Number, has, f.Begin,
		f.End, f.Job}
}

// Append appends the encoding of f to b.
func Append(b []byte, f *Frame) []byte {
	at := len(b)
	b = append(b, 0, 0, 0, 0, byte(f.Type), numbers)
	for _, v := range f.numbers() {
		b = binary.AppendUvarint(b, v)
	}
	for _, s := range [texts - 1]string{f.Name, f.Owner, f.Note, f.Text} {
		b = binary.AppendUvarint(b, uint64(len(s)))
		b = append(b, s...)
	}
	b = binary.AppendUvarint(b, uint64(len(f.Value)))
	b = append(b, f.Value...)
	binary.BigEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	return b
}

var errShort = errors.New("truncated frame on the lock manager socket")

// Names caches recently decoded strings, so that repeated names need no allocation. A nil *Names
// disables caching.
type Names [256]string

func (n *Names) text(b []byte) string {
	if n == nil || len(b) == 0 || len(b) > core.MaxName {
		return string(b)
	}
	s := &n[core.Hash(b)%uint32(len(n))]
	if *s != string(b) {
		*s = string(b)
	}
	return *s
}

// Decode parses a frame without its length prefix.
func Decode(b []byte, names *Names) (f Frame, err error) {
	if len(b) < 2 {
		return f, errShort
	}
	var n [numbers]uint64
	count := int(b[1])
	f.Type, b = Type(b[0]), b[2:]
	for i := range count {
		v, used := binary.Uvarint(b)
		if used <= 0 {
			return f, errShort
		}
		b = b[used:]
		if i < numbers {
			n[i] = v
		}
	}
	f.Seq, f.Space, f.Lock, f.Mode, f.Flags, f.Status = n[0], n[1], n[2], n[3], n[4], n[5]
	f.Marks, f.Token, f.Number, f.Has = n[6], n[7], n[8], n[9] != 0
	f.Begin, f.End, f.Job = n[10], n[11], n[12]

	var t [texts][]byte
	for i := range t {
		if len(b) == 0 {
			break
		}
		v, used := binary.Uvarint(b)
		if used <= 0 || v > uint64(len(b)-used) {
			return f, errShort
		}
		t[i], b = b[used:used+int(v)], b[used+int(v):]
	}
	f.Name, f.Owner, f.Note, f.Text = names.text(t[0]), names.text(t[1]), names.text(t[2]), string(t[3])
	f.Value = append([]byte(nil), t[4]...)
	return f, nil
}

// Ready reports whether a complete frame is buffered, so that Read will not block.
func Ready(r *bufio.Reader) bool {
	if r.Buffered() < 4 {
		return false
	}
	head, _ := r.Peek(4) // cannot fail: the bytes are buffered
	return uint64(r.Buffered()) >= 4+uint64(binary.BigEndian.Uint32(head))
}

// Read reads the next frame from r.
func Read(r *bufio.Reader, names *Names) (Frame, error) {
	head, err := r.Peek(4)
	if err != nil {
		return Frame{}, err
	}
	n := binary.BigEndian.Uint32(head)
	_, _ = r.Discard(4) // cannot fail: the bytes are buffered
	if n > MaxFrame {
		return Frame{}, fmt.Errorf("frame on the lock manager socket is too large: %d bytes, the maximum is %d", n, MaxFrame)
	}
	if int(n) <= r.Size() {
		b, err := r.Peek(int(n))
		if err != nil {
			return Frame{}, err
		}
		f, err := Decode(b, names)
		_, _ = r.Discard(int(n)) // cannot fail: the bytes are buffered
		return f, err
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return Frame{}, err
	}
	return Decode(b, names)
}
