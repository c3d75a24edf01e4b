// Package wire encodes the protocol between the replicas of a volume: one frame for each
// core.Message, and the greeting that opens a stream (docs/formats/replica.md). It is only a codec
// and uses neither sockets nor a clock.
package wire

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Frame layout of version 1, which must not change. Numbers are big endian and checksums are
// crc32c.
//
//	byte 0  sum of the header and the fields, from byte 4
//	     4  type(1) kind(1) flags(1) fields(1)
//	     8  length of the fields(4)    12  length of the data(4)
//	    16  sum of the data(4)         20  0(4)
//	    24  epoch(8)
//	    32  lsn: epoch(8) n(8)         48  commit: epoch(8) n(8)
//	    64  seq(8)   72  off(8)   80  len(8)
//	    88  the fields whose bits are set, lowest first: length(4), content
//	        the data
const headerLen = 88

// Limits in bytes. A frame that exceeds them is rejected before its body is read.
const (
	MaxData   = core.MaxLen
	MaxFields = 64 << 20 // the largest field is a dirty map, at 16 bytes per range
	maxHello  = 16 << 10
)

// ErrFrame means that the peer sent an invalid or damaged frame. The stream is out of sync and must
// be closed.
var ErrFrame = errors.New("corrupt replication frame")

func damaged(format string, a ...any) error {
	return fmt.Errorf("%w: %s", ErrFrame, fmt.Sprintf(format, a...))
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var be = binary.BigEndian

// types lists the message types and whether each may carry data.
var types = [...]struct {
	name string
	data bool
}{
	core.MsgStatus:    {name: "status"},
	core.MsgInstall:   {name: "install"},
	core.MsgInstalled: {name: "installed"},
	core.MsgWrite:     {name: "write", data: true},
	core.MsgAck:       {name: "ack"},
	core.MsgAsk:       {name: "ask"},
	core.MsgTell:      {name: "tell", data: true},
	core.MsgMap:       {name: "map"},
	core.MsgBeacon:    {name: "beacon"},
	core.MsgGrant:     {name: "grant"},
	core.MsgRefuse:    {name: "refuse"},
	core.MsgRelease:   {name: "release"},
	core.MsgQueue:     {name: "queue"},
	core.MsgAdmit:     {name: "admit"},
}

// Name returns the human-readable name of a message type.
func Name(t core.MessageType) string {
	if int(t) < len(types) && types[t].name != "" {
		return types[t].name
	}
	return fmt.Sprintf("type %d", t)
}

// field is an optional part of a message. Its index in the fields table is its bit number.
type field struct {
	name string
	has  func(*core.Message) bool
	put  func([]byte, *core.Message) ([]byte, error)
	get  func([]byte, *core.Message) error
}

var fields = [...]field{
	{"ranges", func(m *core.Message) bool { return len(m.Ranges) > 0 },
		func(b []byte, m *core.Message) ([]byte, error) {
			for _, r := range m.Ranges {
				b = be.AppendUint64(be.AppendUint64(b, uint64(r.Off)), uint64(r.Len))
			}
			return b, nil
		},
		func(b []byte, m *core.Message) error {
			if len(b)%16 != 0 {
				return damaged("range list of %d bytes is not a multiple of 16", len(b))
			}
			m.Ranges = make([]core.Range, len(b)/16)
			for i := range m.Ranges {
				r := core.Range{Off: int64(be.Uint64(b[16*i:])), Len: int64(be.Uint64(b[16*i+8:]))}
				if r.Off < 0 || r.Len < 0 || r.Off+r.Len < 0 {
					return damaged("invalid range [%d,+%d)", r.Off, r.Len)
				}
				m.Ranges[i] = r
			}
			return nil
		}},
	// The layout is that of core.Result.Sums. An older replica sends only the crc32c, without
	// hashes.
	{"sums", func(m *core.Message) bool { return len(m.Sums) > 0 },
		func(b []byte, m *core.Message) ([]byte, error) {
			for _, s := range m.Sums {
				b = be.AppendUint32(b, s)
			}
			return b, nil
		},
		func(b []byte, m *core.Message) error {
			if len(b)%4 != 0 {
				return damaged("checksum list has an invalid length of %d bytes", len(b))
			}
			m.Sums = make([]uint32, len(b)/4)
			for i := range m.Sums {
				m.Sums[i] = be.Uint32(b[4*i:])
			}
			return nil
		}},
	{"config", func(m *core.Message) bool { return m.Config != nil },
		func(b []byte, m *core.Message) ([]byte, error) {
			j, err := json.Marshal(m.Config)
			return append(b, j...), err
		},
		func(b []byte, m *core.Message) error {
			m.Config = new(core.Config)
			if err := json.Unmarshal(b, m.Config); err != nil {
				return damaged("invalid configuration: %v", err)
			}
			return nil
		}},
	text("peer", func(m *core.Message) *string { return &m.Peer }),
	text("lineage", func(m *core.Message) *string { return &m.Lineage }),
	text("error", func(m *core.Message) *string { return &m.Err }),
}

func text(name string, of func(*core.Message) *string) field {
	return field{name, func(m *core.Message) bool { return *of(m) != "" },
		func(b []byte, m *core.Message) ([]byte, error) { return append(b, *of(m)...), nil },
		func(b []byte, m *core.Message) error { *of(m) = string(b); return nil }}
}

// Append appends the frame of m without m.Data, which the caller must send directly after it. It
// returns an error for a message that a peer would reject.
func Append(b []byte, m *core.Message) ([]byte, error) {
	if int(m.Type) >= len(types) || types[m.Type].name == "" || len(m.Data) > 0 && !types[m.Type].data {
		return b, fmt.Errorf("encode %s with %d bytes of data: unknown message type, or the type carries no data",
			Name(m.Type), len(m.Data))
	}
	if len(m.Data) > MaxData {
		return b, fmt.Errorf("encode %s: %d bytes of data exceed the limit of %d", Name(m.Type), len(m.Data), MaxData)
	}
	at := len(b)
	var h [headerLen]byte
	h[4], h[5], h[6] = byte(m.Type), byte(m.Kind), m.Flags
	be.PutUint32(h[12:], uint32(len(m.Data)))
	if len(m.Data) > 0 {
		be.PutUint32(h[16:], crc32.Checksum(m.Data, castagnoli))
	}
	for i, v := range [...]uint64{m.Epoch, m.LSN.Epoch, m.LSN.N, m.Commit.Epoch, m.Commit.N, m.Seq, uint64(m.Off),
		uint64(m.Len)} {
		be.PutUint64(h[24+8*i:], v)
	}
	b = append(b, h[:]...)
	for i := range fields {
		f := &fields[i]
		if !f.has(m) {
			continue
		}
		b[at+7] |= 1 << i
		start := len(b) + 4
		var err error
		if b, err = f.put(append(b, 0, 0, 0, 0), m); err != nil {
			return b[:at], fmt.Errorf("encode %s: %s: %w", Name(m.Type), f.name, err)
		}
		be.PutUint32(b[start-4:], uint32(len(b)-start))
	}
	n := len(b) - at - headerLen
	if n > MaxFields {
		return b[:at], fmt.Errorf("encode %s: %d bytes of fields exceed the limit of %d", Name(m.Type), n, MaxFields)
	}
	be.PutUint32(b[at+8:], uint32(n))
	be.PutUint32(b[at:], crc32.Checksum(b[at+4:], castagnoli))
	return b, nil
}

// Reader reads frames from a stream. It is not safe for concurrent use.
type Reader struct {
	// Alloc returns the buffer for a frame's data. If it is nil, make is used.
	Alloc func(n int) []byte

	r   io.Reader
	h   [headerLen]byte
	buf []byte
}

// NewReader returns a Reader that reads from r, which should be buffered.
func NewReader(r io.Reader) *Reader { return &Reader{r: r} }

// Next reads a frame into m. It returns io.EOF if the stream ended between frames. After any error
// the Reader is unusable. Later calls do not reuse any memory in m.
func (r *Reader) Next(m *core.Message) error {
	if _, err := io.ReadFull(r.r, r.h[:]); err != nil {
		if err == io.EOF {
			return err
		}
		return fmt.Errorf("read frame: %w", err)
	}
	h := r.h[:]
	t, nf, nd := h[4], be.Uint32(h[8:]), be.Uint32(h[12:])
	if nf > MaxFields || nd > MaxData {
		return damaged("frame is too large: %d bytes of fields and %d bytes of data", nf, nd)
	}
	sum := crc32.Checksum(h[4:], castagnoli)
	// The length has not been verified yet, so memory is allocated only as data arrives.
	fs, err := r.fields(int(nf))
	if err != nil {
		return fmt.Errorf("read frame: %w", err)
	}
	if sum = crc32.Update(sum, castagnoli, fs); sum != be.Uint32(h) {
		return damaged("header has checksum %08x, want %08x", sum, be.Uint32(h))
	}
	if int(t) >= len(types) || types[t].name == "" || nd > 0 && !types[t].data {
		return damaged("invalid message type %d with %d bytes of data", t, nd)
	}
	u := func(at int) uint64 { return be.Uint64(h[at:]) }
	*m = core.Message{Type: core.MessageType(t), Kind: core.Kind(h[5]), Flags: h[6], Epoch: u(24),
		LSN:    core.LSN{Epoch: u(32), N: u(40)},
		Commit: core.LSN{Epoch: u(48), N: u(56)}, Seq: u(64), Off: int64(u(72)), Len: int64(u(80))}
	if m.Off < 0 || m.Len < 0 || m.Off+m.Len < 0 {
		return damaged("invalid range [%d,+%d)", m.Off, m.Len)
	}
	if err := parse(h[7], fs, m); err != nil {
		return err
	}
	if nd == 0 {
		return nil
	}
	if r.Alloc != nil {
		m.Data = r.Alloc(int(nd))
	} else {
		m.Data = make([]byte, nd)
	}
	if _, err := io.ReadFull(r.r, m.Data); err != nil {
		return fmt.Errorf("read data of %s: %w", Name(m.Type), unexpected(err))
	}
	if s := crc32.Checksum(m.Data, castagnoli); s != be.Uint32(h[16:]) {
		return damaged("data of %s has checksum %08x, want %08x", Name(m.Type), s, be.Uint32(h[16:]))
	}
	return nil
}

func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

func (r *Reader) fields(n int) ([]byte, error) {
	const step = 64 << 10
	r.buf = r.buf[:0]
	for len(r.buf) < n {
		at := len(r.buf)
		k := min(step, n-at)
		if cap(r.buf) < at+k {
			r.buf = append(make([]byte, 0, max(2*cap(r.buf), at+k)), r.buf...)
		}
		r.buf = r.buf[:at+k]
		if _, err := io.ReadFull(r.r, r.buf[at:]); err != nil {
			return nil, unexpected(err)
		}
	}
	b := r.buf
	if cap(b) > step {
		r.buf = nil // do not keep a large buffer, which is rarely needed
	}
	return b, nil
}

func parse(bits byte, b []byte, m *core.Message) error {
	for i := range fields {
		if bits&(1<<i) == 0 {
			continue
		}
		if len(b) < 4 || uint64(be.Uint32(b)) > uint64(len(b)-4) {
			return damaged("field %s of %s is truncated", fields[i].name, Name(m.Type))
		}
		n := be.Uint32(b)
		if err := fields[i].get(b[4:4+n], m); err != nil {
			return err
		}
		b = b[4+n:]
	}
	if bits>>len(fields) != 0 || len(b) != 0 {
		return damaged("unknown fields or %d trailing bytes (field mask %08b) in %s", len(b), bits, Name(m.Type))
	}
	return nil
}

// Hello is the greeting that both ends send to open a stream. The end that dialed sends first.
type Hello struct {
	Version     int    `json:"version"` // 1
	Cluster     string `json:"cluster"` // uuid
	Volume      string `json:"volume"`  // uuid
	Node        string `json:"node"`
	Incarnation string `json:"incarnation"` // of the worker process
	// Refused, in a response, is the reason for rejecting the stream. The connection is then
	// closed.
	Refused string `json:"refused,omitempty"`
	// Ask turns the greeting into a query about the volume. The response carries Answer, and no
	// stream is opened.
	Ask    json.RawMessage `json:"ask,omitempty"`
	Answer json.RawMessage `json:"answer,omitempty"`
	// Admits offers the messages queue and admit. A response sets it only if both ends use them.
	Admits bool `json:"admits,omitempty"`
}

// Version is the protocol version that this package implements.
const Version = 1

var helloMagic = [8]byte{'B', 'H', 'R', 'E', 'P', 'L', 0, 1}

// WriteHello writes magic(8) length(4) crc32c(4) and h as JSON.
func WriteHello(w io.Writer, h *Hello) error {
	j, err := json.Marshal(h)
	if err != nil {
		return fmt.Errorf("encode hello: %w", err)
	}
	b := be.AppendUint32(helloMagic[:len(helloMagic):len(helloMagic)], uint32(len(j)))
	b = append(be.AppendUint32(b, crc32.Checksum(j, castagnoli)), j...)
	if _, err := w.Write(b); err != nil {
		return fmt.Errorf("send hello: %w", err)
	}
	return nil
}

// ReadHello reads a greeting written by WriteHello, without reading past its end.
func ReadHello(r io.Reader) (*Hello, error) {
	var b [16]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return nil, fmt.Errorf("read hello: %w", err)
	}
	n := be.Uint32(b[8:])
	if [8]byte(b[:8]) != helloMagic || n > maxHello {
		return nil, fmt.Errorf("read hello: %w", damaged("the peer is not a storage worker"))
	}
	j := make([]byte, n)
	if _, err := io.ReadFull(r, j); err != nil {
		return nil, fmt.Errorf("read hello: %w", unexpected(err))
	}
	h := new(Hello)
	if crc32.Checksum(j, castagnoli) != be.Uint32(b[12:]) {
		return nil, fmt.Errorf("read hello: %w", damaged("the checksum does not match"))
	}
	if err := json.Unmarshal(j, h); err != nil {
		return nil, fmt.Errorf("read hello: %w", damaged("%v", err))
	}
	return h, nil
}

// Complete reports whether src, from which r reads, has buffered the entire next frame, so that
// Next would not block.
func (r *Reader) Complete(src interface {
	Buffered() int
	Peek(n int) ([]byte, error)
}) bool {
	have := src.Buffered()
	if have < headerLen {
		return false
	}
	h, err := src.Peek(headerLen)
	return err == nil && uint64(be.Uint32(h[8:]))+uint64(be.Uint32(h[12:])) <= uint64(have-headerLen)
}
