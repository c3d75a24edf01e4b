// Package local is what programs of a host and its lock manager say to each other, on a
// unix socket:
//
//	frame   length big-endian, 4 bytes, of what follows
//	        type   byte
//	        count  byte, of the values
//	        values uvarint each, in the order of Frame.numbers
//	        texts  uvarint length and bytes each: name, owner, note, text, value
//
// New values and texts are appended; a reader passes over what it does not know, and what is
// missing is empty.
//
// Packages dlm and dlm/manager are its two ends.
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

// Version of the protocol, which a program says with its Hello.
const Version = 1

// MaxFrame is the most that a frame takes, without its length.
const MaxFrame = 8 << 20

// Grace is how long a lock is kept from others after its program was told that it is lost.
const Grace = time.Second

// ValueLen is the length of a value block in dlm/core: its first byte says how much of the rest
// counts. MaxValue is the most that a program can put into it.
const (
	ValueLen = 128
	MaxValue = ValueLen - 1
)

// Block puts a value of at most MaxValue bytes into a block.
func Block(value []byte) []byte { return append([]byte{byte(len(value))}, value...) }

// Value takes it out again; nil: there is none.
func Value(block []byte) []byte {
	if len(block) == 0 || len(block) <= int(block[0]) {
		return nil
	}
	return block[1 : 1+block[0]]
}

// Type names a frame.
type Type uint8

// The frames. Each that a program sends has a number, Seq, and gets one Reply; Cancel and
// Bye have none.
const (
	// Hello begins: Number is the program's version of the protocol. Its Reply comes when the
	// node has a lease. With Impatient in Flags it comes soon, and says core.Again if there is none.
	Hello Type = iota + 1
	// Open joins the lockspace Name, which the program calls Space from then on.
	Open
	// Lock asks for a new lock on Name, which the program calls Lock from then on.
	Lock
	// Convert asks for another mode.
	Convert
	// Unlock ends a lock.
	Unlock
	// Cancel ends what operation Number of Lock waits for, which then has its Reply.
	Cancel
	// List asks for the locks on Name, or for all, of the lockspace that Note names, which the node need not share:
	// the Reply has them in Value, as a JSON list of Holder.
	List
	// Bye ends the connection, and with it at once the locks. Without it they stay for Grace.
	Bye

	// Reply answers Seq: Status says how it ended.
	Reply
	// Blocking tells that somebody waits for Mode on a resource of which Lock is in the way.
	Blocking
	// Lease says that locks hold until Number, on CLOCK_BOOTTIME.
	Lease

	// Tidy has the node give back the lockspaces that nobody here uses. Its Reply comes when it has.
	Tidy

	// Resume takes over the lock of Job on Name, in the lockspace that Note names. The client calls
	// them Lock and Space from then on. Only a manager that names its job file in the Text of the
	// Reply to Hello knows this frame and the field Job.
	Resume
)

// Impatient is a flag of Hello.
const Impatient = 1

// Frame is one of them. Which fields count depends on Type.
type Frame struct {
	Type   Type
	Seq    uint64
	Space  uint64
	Lock   uint64
	Mode   uint64 // of dlm/core, + 1
	Flags  uint64 // of dlm/core
	Status uint64 // of dlm/core; 0: refused, which Text explains
	Marks  uint64 // of dlm/core
	Token  uint64
	Number uint64
	Begin  uint64 // of the bytes that a new lock is on
	End    uint64
	Job    uint64 // Job ties a new lock to the job with this ID in the job file.

	Name  string
	Owner string // of a lock that outlives its program
	Note  string // for people: who it is
	Text  string
	Value []byte
	Has   bool // Value counts, also if it is empty
}

// Holder is a lock as others see it.
type Holder struct {
	Resource string    `json:"resource"`
	Node     string    `json:"node"`
	PID      int       `json:"pid,omitempty"`   // of its program; 0: that is gone, and the lock stays
	Note     string    `json:"note,omitempty"`  // what the program says of itself
	Owner    string    `json:"owner,omitempty"` // of a lock that outlives its program
	Held     core.Mode `json:"held"`            // None: it is not granted yet
	Wants    core.Mode `json:"wants"`           // None: it waits for nothing
	Since    time.Time `json:"since"`           // when it was granted, or began to wait
	Token    uint64    `json:"token,omitempty"` // of the grant
	Client   uint32    `json:"client"`          // numbers the program on its node
	Begin    uint64    `json:"begin,omitempty"` // of the bytes that the lock is on
	End      uint64    `json:"end,omitempty"`   // before it they end; 0: nowhere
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
	return [numbers]uint64{f.Seq, f.Space, f.Lock, f.Mode, f.Flags, f.Status, f.Marks, f.Token, f.Number, has, f.Begin, f.End, f.Job}
}

// Append adds a frame to b.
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

var errShort = errors.New("a frame of the lock manager's socket is cut off")

// Names are texts that came lately: who says the same again and again needs no memory for it. Nil: none.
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

// Decode reads a frame without its length.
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
		if b = b[used:]; i < numbers {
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

// Ready tells whether Read has a whole frame without waiting for one.
func Ready(r *bufio.Reader) bool {
	if r.Buffered() < 4 {
		return false
	}
	head, _ := r.Peek(4) // it is there
	return uint64(r.Buffered()) >= 4+uint64(binary.BigEndian.Uint32(head))
}

// Read takes the next frame from r.
func Read(r *bufio.Reader, names *Names) (Frame, error) {
	head, err := r.Peek(4)
	if err != nil {
		return Frame{}, err
	}
	n := binary.BigEndian.Uint32(head)
	_, _ = r.Discard(4) // it is in the buffer
	if n > MaxFrame {
		return Frame{}, fmt.Errorf("a frame of the lock manager's socket has %d bytes, and %d is the most", n, MaxFrame)
	}
	if int(n) <= r.Size() {
		b, err := r.Peek(int(n))
		if err != nil {
			return Frame{}, err
		}
		f, err := Decode(b, names)
		_, _ = r.Discard(int(n)) // it is in the buffer
		return f, err
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return Frame{}, err
	}
	return Decode(b, names)
}
