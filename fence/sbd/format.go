// Package sbd implements fencing by a message on a shared disk. It uses the on-disk format of
// ClusterLabs sbd, so either stack can fence a node: sbd reads what this package writes, and vice
// versa. The method needs only a shared LUN and no network.
//
// The disk is a sequence of sectors of the device's sector size S (512 or 4096):
//
//	sector 0          header
//	sector 1 + 2n     slot n: name of its owner
//	sector 2 + 2n     mailbox of slot n: message to its owner
//
// The header has this layout, with big-endian numbers (as measured):
//
//	 0  8  "SBD_SBD_"
//	 8  1  version, 2
//	 9  1  number of slots, 255
//	12  4  sector size
//	16  4  watchdog timeout, seconds
//	20  4  allocation timeout, seconds
//	24  4  loop timeout, seconds
//	28  4  msgwait timeout, seconds
//	32  1  minor version, 1
//	33 16  UUID
//
// Slots and mailboxes have this layout:
//
//	slot:     0  1  in use;   1 64  name, zero-terminated
//	mailbox:  0  1  message;  1 64  sender's name, zero-terminated
//
// The format must not change, because other programs read it.
//
// A message confirms a fence only after enough time has passed, and there is no acknowledgment. The
// victim reads its mailbox once per loop timeout and then stops itself. If it cannot read the
// mailbox, its watchdog resets it. One of the two has happened after msgwait, which must be at
// least twice the watchdog timeout (sbd(8)).
package sbd

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/google/uuid"
)

const (
	magic      = "SBD_SBD_"
	version    = 2
	minor      = 1
	maxSlots   = 255
	nameLen    = 64
	maxName    = nameLen - 1
	slotSize   = 1 + nameLen
	headerSize = 49
)

// Errors. ErrFormat means that the disk has no sbd header, or a header of another version.
var (
	ErrFormat  = errors.New("no sbd header")
	ErrInUse   = errors.New("the device is not empty")
	ErrNoSlot  = errors.New("the node has no slot")
	ErrFull    = errors.New("all slots are in use")
	ErrParam   = errors.New("invalid parameter")
	ErrVerify  = errors.New("the data read back differs from the data written")
	ErrQuorum  = errors.New("the message was written to too few devices")
	ErrMsgWait = errors.New("msgwait must be at least twice the watchdog timeout")
)

// Message is the content of a mailbox. The numbers are defined by sbd and must not change.
type Message int8

// The messages.
const (
	Clear     Message = 0
	Test      Message = 1
	Reset     Message = 2
	Off       Message = 3
	Exit      Message = 4
	CrashDump Message = 5
)

var messages = [...]string{"clear", "test", "reset", "off", "exit", "crashdump"}

// String returns sbd's name for the message.
func (m Message) String() string {
	if m < 0 || int(m) >= len(messages) {
		return fmt.Sprintf("undefined (%d)", int8(m))
	}
	return messages[m]
}

// ParseMessage returns the message with the given sbd name.
func ParseMessage(s string) (Message, error) {
	for i, w := range messages {
		if w == s {
			return Message(i), nil
		}
	}
	return 0, fmt.Errorf("%w: message %q: must be test, reset, off, crashdump, clear or exit", ErrParam, s)
}

// Kills reports whether the message is fatal to the node that reads it.
func (m Message) Kills() bool { return m == Reset || m == Off || m == CrashDump }

// Timeouts holds the timeouts of a device. They are stored on disk in whole seconds.
type Timeouts struct {
	Watchdog time.Duration // the watchdog resets a node that has not petted it for this long
	Allocate time.Duration // wait before a newly allocated slot counts as owned
	Loop     time.Duration // interval at which a node reads its mailbox
	MsgWait  time.Duration // time after delivery until the victim counts as fenced
}

// DefaultTimeouts are the defaults of sbd.
var DefaultTimeouts = Timeouts{Watchdog: 5 * time.Second, Allocate: 2 * time.Second, Loop: time.Second,
	MsgWait: 10 * time.Second}

// Validate checks the constraints on which the fencing guarantee depends.
func (t Timeouts) Validate() error {
	for _, x := range []struct {
		name string
		d    time.Duration
		min  time.Duration
	}{{"watchdog", t.Watchdog, time.Second}, {"allocate", t.Allocate, 0}, {"loop", t.Loop, 0},
		{"msgwait", t.MsgWait, time.Second}} {
		if x.d < x.min || x.d%time.Second != 0 || x.d/time.Second > math.MaxInt32 {
			return fmt.Errorf("%w: %s timeout %v: must be whole seconds and at least %v", ErrParam, x.name, x.d, x.min)
		}
	}
	if t.MsgWait < 2*t.Watchdog {
		return fmt.Errorf("%w: msgwait is %v and the watchdog timeout is %v", ErrMsgWait, t.MsgWait, t.Watchdog)
	}
	return nil
}

// Header is sector 0.
type Header struct {
	Version, Minor uint8
	Slots          uint8
	SectorSize     uint32
	Timeouts       Timeouts
	UUID           uuid.UUID
}

func (h Header) encode(b []byte) {
	copy(b, magic)
	b[8], b[9] = h.Version, h.Slots
	be := binary.BigEndian
	be.PutUint32(b[12:], h.SectorSize)
	for i, d := range []time.Duration{h.Timeouts.Watchdog, h.Timeouts.Allocate, h.Timeouts.Loop, h.Timeouts.MsgWait} {
		be.PutUint32(b[16+4*i:], uint32(d/time.Second))
	}
	b[32] = h.Minor
	copy(b[33:49], h.UUID[:])
}

// ParseHeader reads sector 0.
func ParseHeader(b []byte) (Header, error) {
	var h Header
	if len(b) < headerSize || string(b[:8]) != magic {
		return h, ErrFormat
	}
	be := binary.BigEndian
	h = Header{Version: b[8], Slots: b[9], SectorSize: be.Uint32(b[12:]), Minor: b[32]}
	for i, d := range []*time.Duration{&h.Timeouts.Watchdog, &h.Timeouts.Allocate, &h.Timeouts.Loop, &h.Timeouts.MsgWait} {
		*d = time.Duration(be.Uint32(b[16+4*i:])) * time.Second
	}
	copy(h.UUID[:], b[33:49])
	switch {
	case h.Version != version:
		return h, fmt.Errorf("%w of version %d (it has version %d)", ErrFormat, version, h.Version)
	case h.Slots == 0:
		return h, fmt.Errorf("%w: the slot count is 0", ErrFormat)
	case h.SectorSize < 512 || h.SectorSize > 65536 || h.SectorSize&(h.SectorSize-1) != 0:
		return h, fmt.Errorf("%w: invalid sector size %d", ErrFormat, h.SectorSize)
	}
	return h, nil
}

// Dump returns the output of "sbd -d DEVICE dump".
func (h Header) Dump(device string) string {
	s := func(d time.Duration) int64 { return int64(d / time.Second) }
	return fmt.Sprintf("==Dumping header on disk %s\nHeader version     : %d.%d\nUUID               : "+
		"%s\nNumber of slots    : %d\nSector size        : %d\n"+
		"Timeout (watchdog) : %d\nTimeout (allocate) : %d\nTimeout (loop)     : %d\nTimeout (msgwait)  : "+
		"%d\n==Header on disk %s is dumped\n",
		device, h.Version, h.Minor, h.UUID, h.Slots, h.SectorSize, s(h.Timeouts.Watchdog), s(h.Timeouts.Allocate),
		s(h.Timeouts.Loop), s(h.Timeouts.MsgWait), device)
}

// Slot is a slot that belongs to a node, with its mailbox.
type Slot struct {
	Number  int
	Node    string
	Message Message
	From    string
}

// ListText returns the output of "sbd -d DEVICE list".
func ListText(slots []Slot) string {
	var b strings.Builder
	for _, s := range slots {
		fmt.Fprintf(&b, "%d\t%s\t%s\t%s\n", s.Number, s.Node, s.Message, s.From)
	}
	return b.String()
}

// record is a slot or a mailbox: a byte and a name.
type record struct {
	tag  uint8
	name string
}

func (r record) encode(b []byte) {
	b[0] = r.tag
	copy(b[1:1+maxName], r.name)
}

func parseRecord(b []byte) record {
	name := b[1:slotSize]
	if i := bytes.IndexByte(name, 0); i >= 0 {
		name = name[:i]
	}
	return record{b[0], string(name)}
}

// CheckName returns an error unless a node name can be stored in a slot. sbd would truncate a
// longer name, and two nodes could then share a mailbox.
func CheckName(s string) error {
	if s == "" || len(s) > maxName || strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r == 0x7f }) {
		return fmt.Errorf("%w: node name %q: must be 1 to %d bytes without white space", ErrParam, s, maxName)
	}
	return nil
}
