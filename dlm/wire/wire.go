// Package wire encodes the dlm/core messages that nodes of Blockhouse's own lock manager exchange:
//
//	message   length  uvarint: the length of the rest of the message
//	          type    byte
//	          fields  uvarint: bit n is set if value n is present
//	          values  uvarint each, in the order of the function values; zeros are omitted
//	          name, value block: if present, uvarint length and bytes; these are values 18 and 19
//	          later values: uvarint each, from 20 on: begin and end of the lock's byte range
//
// The sender and the receiver are implied by the connection. A version cannot decode a message that
// contains a value it does not know, so new values are appended, and are used only when every
// member supports them.
//
// The package opens no connections.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/dlm/core"
)

// MaxMessage is the maximum size of a message in bytes, including its length prefix.
const MaxMessage = 3 + 1 + 4 + (numbers+laters)*binary.MaxVarintLen64 + 2*2 + core.MaxName + core.MaxValue

// ErrShort means that the buffer does not contain a complete message yet.
var ErrShort = errors.New("incomplete message")

const (
	numbers = 18
	name    = numbers
	value   = numbers + 1
	later   = numbers + 2
	laters  = 2
	fields  = later + laters
)

// values returns the original numeric fields of a message. Fields that were added later are
// returned by more.
func values(m *core.Message) [numbers]uint64 {
	again := uint64(0)
	if m.Again {
		again = 1
	}
	return [numbers]uint64{
		m.Gen, m.Since, uint64(m.Node), uint64(m.Lock), uint64(m.Own), uint64(m.Op), again, uint64(m.Client),
		uint64(m.Flags), uint64(m.Mode + 1), uint64(m.Held + 1), uint64(m.Queue), uint64(m.State), uint64(m.Status),
		uint64(m.Marks), m.Token, m.Place, uint64(m.Seq),
	}
}

// more returns the numeric fields that were added later. The list is append-only.
func more(m *core.Message) [laters]uint64 { return [laters]uint64{m.Begin, m.End} }

// Append appends the encoding of m to b.
func Append(b []byte, m *core.Message) []byte {
	at := len(b)
	b = append(b, 0, 0, byte(m.Type)) // two bytes hold a length below 16384
	all := values(m)
	set := uint64(0)
	for i, v := range all {
		if v != 0 {
			set |= 1 << i
		}
	}
	if len(m.Name) > 0 {
		set |= 1 << name
	}
	if len(m.Value) > 0 {
		set |= 1 << value
	}
	for i, v := range more(m) {
		if v != 0 {
			set |= 1 << (later + i)
		}
	}

	b = binary.AppendUvarint(b, set)
	for _, v := range all {
		if v != 0 {
			b = binary.AppendUvarint(b, v)
		}
	}
	for _, p := range [][]byte{m.Name, m.Value} {
		if len(p) > 0 {
			b = binary.AppendUvarint(b, uint64(len(p)))
			b = append(b, p...)
		}
	}
	for _, v := range more(m) {
		if v != 0 {
			b = binary.AppendUvarint(b, v)
		}
	}

	n := len(b) - at - 2
	b[at], b[at+1] = byte(n)|0x80, byte(n>>7)
	return b
}

// Decode parses the first message in b and returns its size in bytes. Name and Value point into b.
// The caller must set From and To.
func Decode(b []byte, m *core.Message) (int, error) {
	length, n := binary.Uvarint(b)
	switch {
	case n < 0 || n > 0 && length > MaxMessage:
		return 0, fmt.Errorf("lockspace message is too large: %d bytes, the maximum is %d", length, MaxMessage)
	case n == 0 || uint64(len(b)-n) < length:
		return 0, ErrShort
	}
	end := n + int(length)
	r := reader{b: b[n:end:end]}

	kind := r.byte()
	set := r.number()
	if set>>fields != 0 {
		return 0, fmt.Errorf("lockspace message of type %d has fields that this version does not support", kind)
	}
	var all [numbers]uint64
	for i := range all {
		if set&(1<<i) != 0 {
			all[i] = r.number()
		}
	}
	*m = core.Message{
		Type: core.MessageType(kind), Gen: all[0], Since: all[1], Node: uint32(all[2]), Lock: core.LockID(all[3]),
		Own: core.LockID(all[4]), Op: uint32(all[5]), Again: all[6] != 0, Client: uint32(all[7]), Flags: core.Flags(all[8]),
		Mode: core.Mode(all[9]) - 1, Held: core.Mode(all[10]) - 1, Queue: uint8(all[11]), State: uint8(all[12]),
		Status: core.Status(all[13]), Marks: core.Marks(all[14]), Token: all[15], Place: all[16], Seq: uint32(all[17]),
	}
	if set&(1<<name) != 0 {
		m.Name = r.bytes()
	}
	if set&(1<<value) != 0 {
		m.Value = r.bytes()
	}
	for i, v := range [laters]*uint64{&m.Begin, &m.End} {
		if set&(1<<(later+i)) != 0 {
			*v = r.number()
		}
	}
	// The comparison with values detects numbers that were too large for their field and were
	// truncated.
	if r.bad || len(r.b) > 0 || values(m) != all {
		return 0, fmt.Errorf("lockspace message of type %d is malformed", kind)
	}
	return end, nil
}

// reader consumes values from the front of b. It sets bad if b is too short.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.bad = true
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

func (r *reader) number() uint64 {
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad = true
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *reader) bytes() []byte {
	n := r.number()
	if n > uint64(len(r.b)) {
		r.bad = true
		return nil
	}
	p := r.b[:n:n]
	r.b = r.b[n:]
	return p
}
