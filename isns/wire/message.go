// Package wire implements the wire format of iSNS, the Internet Storage Name Service (RFC 4171). A
// message consists of one PDU, or of several PDUs with the same function and transaction:
//
//	0         2          4         6        8             10         12
//	+---------+----------+---------+--------+-------------+----------+-----------+
//	| version | function | length  | flags  | transaction | sequence | payload … |
//	| 1       |          | payload |        |             | from 0   |           |
//	+---------+----------+---------+--------+-------------+----------+-----------+
//
// The concatenated payloads form a list of attributes. Each attribute has a 4-byte tag, a 4-byte
// length and a value that is padded to a multiple of 4 bytes. In a response, the status precedes
// the attributes. All integers are big-endian.
//
// The package opens no connections.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
)

// Port is the standard port of iSNS servers.
const Port = 3205

// Function is the function ID of a message.
type Function uint16

// These are the iSNS functions.
const (
	DevAttrReg Function = iota + 1
	DevAttrQry
	DevGetNext
	DevDereg
	SCNReg
	SCNDereg
	SCNEvent
	SCN
	DDReg
	DDDereg
	DDSReg
	DDSDereg
	ESI
	Heartbeat
)

var functions = []string{"", "DevAttrReg", "DevAttrQry", "DevGetNext", "DevDereg", "SCNReg", "SCNDereg", "SCNEvent", "SCN",
	"DDReg", "DDDereg", "DDSReg", "DDSDereg", "ESI", "Heartbeat"}

func (f Function) String() string {
	if f > 0 && int(f) < len(functions) {
		return functions[f]
	}
	return "function " + strconv.Itoa(int(f))
}

// Status is the status code of a response. Every value other than OK is an error.
type Status uint32

// These are the status codes (section 5.4).
const (
	OK                  Status = 0
	Unknown             Status = 1
	Malformed           Status = 2
	InvalidRegistration Status = 3
	InvalidQuery        Status = 5
	SourceUnknown       Status = 6
	SourceAbsent        Status = 7
	Unauthorized        Status = 8
	NoSuchEntry         Status = 9
	WrongVersion        Status = 10
	Internal            Status = 11
	Busy                Status = 12
	InvalidUpdate       Status = 14
	NotSupported        Status = 15
	SCNRejected         Status = 17
	NotImplemented      Status = 18 // attribute not implemented
	NoESI               Status = 21
	InvalidDereg        Status = 22
)

var statuses = map[Status]string{OK: "successful", Unknown: "unknown error", Malformed: "message format error",
	InvalidRegistration: "invalid registration", InvalidQuery: "invalid query", SourceUnknown: "source unknown",
	SourceAbsent: "source absent", Unauthorized: "source unauthorized", NoSuchEntry: "no such entry",
	WrongVersion: "version not supported", Internal: "internal error", Busy: "busy", InvalidUpdate: "invalid update",
	NotSupported: "message not supported", SCNRejected: "SCN registration rejected",
	NotImplemented: "attribute not implemented", NoESI: "ESI not available", InvalidDereg: "invalid deregistration"}

func (s Status) Error() string {
	if t, ok := statuses[s]; ok {
		return t
	}
	return "status " + strconv.FormatUint(uint64(s), 10)
}

// Message is a request or a response.
type Message struct {
	Function    Function
	Response    bool
	Server      bool // sent by a server
	Replace     bool // for DevAttrReg: replace the existing registration
	Transaction uint16
	Status      Status // of a response
	Attrs       []Attr
}

// Source returns the iSCSI name of the node that sent a request, which is its first attribute.
func (m *Message) Source() string {
	if len(m.Attrs) > 0 && m.Attrs[0].Tag == NodeName {
		return m.Attrs[0].Str()
	}
	return ""
}

// Parts splits the attributes at the delimiter into the message key and the operating attributes.
// It skips the source attribute of a request. A response has no source attribute.
func (m *Message) Parts() (key, rest []Attr) {
	all := m.Attrs
	if !m.Response && len(all) > 0 && all[0].Tag != Delimiter {
		all = all[1:]
	}
	if i := slices.IndexFunc(all, func(a Attr) bool { return a.Tag == Delimiter }); i >= 0 {
		return all[:i], all[i+1:]
	}
	return all, nil
}

const (
	version   = 1
	headerLen = 12
	maxPDU    = 65532 // bytes of a payload

	flagClient  = 0x8000
	flagServer  = 0x4000
	flagSigned  = 0x2000 // an authentication block follows, as for multicasts
	flagReplace = 0x1000
	flagLast    = 0x0800
	flagFirst   = 0x0400

	response = 0x8000 // set in the function ID of a response
)

// Size returns the encoded size of attrs in bytes.
func Size(attrs []Attr) (n int) {
	for _, a := range attrs {
		n += 8 + (len(a.Value)+3)&^3
	}
	return n
}

// Append adds the PDUs of a message to b.
func (m *Message) Append(b []byte) []byte {
	var p []byte
	if m.Response {
		p = binary.BigEndian.AppendUint32(p, uint32(m.Status))
	}
	for _, a := range m.Attrs {
		pad := -len(a.Value) & 3
		p = binary.BigEndian.AppendUint32(p, uint32(a.Tag))
		p = binary.BigEndian.AppendUint32(p, uint32(len(a.Value)+pad))
		p = append(append(p, a.Value...), make([]byte, pad)...)
	}

	function, flags := uint16(m.Function), uint16(flagClient)
	if m.Response {
		function |= response
	}
	if m.Server {
		flags = flagServer
	}
	if m.Replace {
		flags |= flagReplace
	}
	for seq := uint16(0); ; seq++ {
		part, f := p[:min(len(p), maxPDU)], flags
		p = p[len(part):]
		if seq == 0 {
			f |= flagFirst
		}
		if len(p) == 0 {
			f |= flagLast
		}
		for _, v := range []uint16{version, function, uint16(len(part)), f, m.Transaction, seq} {
			b = binary.BigEndian.AppendUint16(b, v)
		}
		b = append(b, part...)
		if len(p) == 0 {
			return b
		}
	}
}

// FormatError describes a message that cannot be decoded. The next message can still be read.
type FormatError struct {
	Message *Message // without attributes
	Status  Status   // status to respond with
	Why     error
}

func (e *FormatError) Error() string {
	return fmt.Sprintf("iSNS message %v: %v", e.Message.Function, e.Why)
}

func (e *FormatError) Unwrap() []error { return []error{e.Status, e.Why} }

// Read reads one message from r, with a payload of no more than most bytes. After any error other
// than a FormatError, no further messages can be read. Read returns io.EOF if r ends between two
// messages.
func Read(r io.Reader, most int) (*Message, error) {
	var m *Message
	var payload []byte
	for seq := uint16(0); ; seq++ {
		var h [headerLen]byte
		if _, err := io.ReadFull(r, h[:]); err != nil {
			if seq > 0 && errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		u := func(i int) uint16 { return binary.BigEndian.Uint16(h[i:]) }
		function, n, flags := u(2), int(u(4)), u(6)
		next := &Message{Function: Function(function &^ response), Response: function&response != 0,
			Server:  flags&flagServer != 0,
			Replace: flags&flagReplace != 0, Transaction: u(8)}
		switch {
		case u(0) != version:
			return nil, fmt.Errorf("iSNS: unsupported version %d, expected %d", u(0), version)
		case n%4 != 0:
			return nil, fmt.Errorf("iSNS: a payload of %d bytes is not a multiple of 4", n)
		case flags&flagSigned != 0:
			return nil, errors.New("iSNS: signed messages are not supported")
		case u(10) != seq || (flags&flagFirst != 0) != (seq == 0):
			return nil, fmt.Errorf("iSNS: received PDU %d, expected PDU %d", u(10), seq)
		case m != nil && (next.Function != m.Function || next.Response != m.Response || next.Transaction != m.Transaction):
			return nil, errors.New("iSNS: PDUs of two messages are interleaved")
		case len(payload)+n > most:
			return nil, fmt.Errorf("iSNS: a message has more than %d bytes", most)
		case n == 0 && flags&flagLast == 0:
			return nil, errors.New("iSNS: only the last PDU of a message may be empty")
		}
		if m == nil {
			m = next
		}
		at := len(payload)
		payload = append(payload, make([]byte, n)...)
		if _, err := io.ReadFull(r, payload[at:]); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		if flags&flagLast == 0 {
			continue
		}
		if err := m.parse(payload); err != nil {
			return nil, err
		}
		return m, nil
	}
}

func (m *Message) parse(p []byte) error {
	bad := func(format string, a ...any) error {
		head := *m
		head.Attrs = nil
		return &FormatError{Message: &head, Status: Malformed, Why: fmt.Errorf(format, a...)}
	}
	if m.Function == Heartbeat {
		return nil // its payload is not a list of attributes
	}
	if m.Response {
		if len(p) < 4 {
			return bad("the response has no status code")
		}
		m.Status, p = Status(binary.BigEndian.Uint32(p)), p[4:]
	}
	for len(p) > 0 {
		if len(p) < 8 {
			return bad("%d trailing bytes", len(p))
		}
		a, n := Attr{Tag: Tag(binary.BigEndian.Uint32(p))}, binary.BigEndian.Uint32(p[4:])
		if p = p[8:]; uint64(n) > uint64(len(p)) || n%4 != 0 {
			return bad("%v: invalid length %d with %d bytes remaining", a.Tag, n, len(p))
		}
		if n > 0 {
			a.Value = p[:n:n]
		}
		if err := a.Check(); err != nil {
			return bad("%w", err)
		}
		m.Attrs, p = append(m.Attrs, a), p[n:]
	}
	return nil
}
