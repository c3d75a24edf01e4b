package iscsi

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// CRC32C updates a digest (§13.1) with p. The initial value is 0. On the wire the digest is
// little-endian.
func CRC32C(crc uint32, p []byte) uint32 { return crc32.Update(crc, castagnoli, p) }

// DigestLen is the length of a digest in bytes.
const DigestLen = 4

// Errors of a Reader. After a header digest error the next PDU cannot be located. After a data
// digest error reading can continue, because the PDU was read to its end.
var (
	ErrHeaderDigest = errors.New("header digest does not match")
	ErrDataDigest   = errors.New("data digest does not match")
)

// Source is the input of a Reader, for example a *bufio.Reader. A read that is longer than the
// source's buffer should bypass it and go directly into the caller's slice, as in bufio.
type Source interface {
	io.Reader
	Discard(n int) (int, error)
	Buffered() int
}

// Reader splits a byte stream into PDUs. It does not buffer the data segment. Next stops before the
// data segment, and the caller chooses where to read it to. Nothing is allocated in steady state. A
// Reader is not safe for concurrent use.
//
//	for {
//		h, err := r.Next()          // header, AHS, header digest; bounds checked
//		switch h.Opcode() { ... r.ReadData(task.buf[off:off+r.DataLen()]) ... }
//	}
type Reader struct {
	// MaxData is the MaxRecvDataSegmentLength that we declared (8192 during login). A longer data
	// segment causes a fatal ProtocolError before any of it is read.
	MaxData int
	// HeaderDigest and DataDigest take effect with the next PDU.
	HeaderDigest, DataDigest bool

	src  Source
	left int    // bytes of the data segment not yet read
	pad  int    // padding after the data segment
	dig  bool   // a data digest follows
	crc  uint32 // digest of the data read so far
	tail [3 + DigestLen]byte
	hdr  [BHSLen + MaxAHS + DigestLen]byte
	bhs  BHS
	ahs  []byte
}

// NewReader returns a reader for src that refuses data segments over maxData bytes.
func NewReader(src Source, maxData int) *Reader { return &Reader{src: src, MaxData: maxData} }

// Buffered returns the number of bytes that can be read without blocking.
func (r *Reader) Buffered() int { return r.src.Buffered() }

// Next reads the next header. It first discards the rest of the previous data segment, including
// its digest. The header and AHS are valid until the next call. io.EOF means that the stream ended
// between PDUs. A *ProtocolError with Fatal false has consumed header and AHS, and the header is
// returned with it.
func (r *Reader) Next() (*BHS, error) {
	if err := r.DiscardData(); err != nil && !errors.Is(err, ErrDataDigest) {
		return nil, err
	}
	b := &r.bhs
	if _, err := io.ReadFull(r.src, b[:]); err != nil {
		if err == io.EOF {
			return nil, io.EOF
		}
		return nil, fmt.Errorf("read header: %w", err)
	}
	n := b.AHSLen()
	if n > 0 || r.HeaderDigest {
		more := n
		if r.HeaderDigest {
			more += DigestLen
		}
		copy(r.hdr[:], b[:])
		if _, err := io.ReadFull(r.src, r.hdr[BHSLen:BHSLen+more]); err != nil {
			return nil, fmt.Errorf("read additional header: %w", unexpected(err))
		}
		if r.HeaderDigest {
			want := binary.LittleEndian.Uint32(r.hdr[BHSLen+n:])
			if got := CRC32C(0, r.hdr[:BHSLen+n]); got != want {
				return nil, fmt.Errorf("%w: computed %08x, received %08x", ErrHeaderDigest, got, want)
			}
		}
	}
	r.ahs = r.hdr[BHSLen : BHSLen+n : BHSLen+n]
	size := b.DataLen()
	if size > r.MaxData {
		return nil, &ProtocolError{Reason: RejectProtocolError, Opcode: b.Opcode(), Fatal: true,
			Why: fmt.Sprintf("data segment of %d bytes exceeds MaxRecvDataSegmentLength %d", size, r.MaxData)}
	}
	r.left, r.pad, r.crc = size, -size&3, 0
	r.dig = r.DataDigest && size > 0
	return b, nil
}

// AHS returns the additional header segments of the current PDU. They are valid until Next is
// called.
func (r *Reader) AHS() []byte { return r.ahs }

// DataLen returns the number of unread bytes in the data segment.
func (r *Reader) DataLen() int { return r.left }

// ReadData reads len(p) bytes of the data segment into p. len(p) must not exceed DataLen. After the
// last byte it also reads the padding and the digest. If the digest does not match, it returns an
// error that wraps ErrDataDigest. The data in p must then not be used, but reading can continue.
func (r *Reader) ReadData(p []byte) error {
	if len(p) > r.left {
		return fmt.Errorf("cannot read %d bytes of a data segment: only %d remain", len(p), r.left)
	}
	if len(p) > 0 {
		if _, err := io.ReadFull(r.src, p); err != nil {
			return fmt.Errorf("read data segment: %w", unexpected(err))
		}
		r.left -= len(p)
		if r.dig {
			r.crc = CRC32C(r.crc, p)
		}
	}
	if r.left > 0 {
		return nil
	}
	return r.finish()
}

// finish reads padding and data digest.
func (r *Reader) finish() error {
	n := r.pad
	if r.dig {
		n += DigestLen
	}
	if n == 0 {
		return nil
	}
	t := r.tail[:n]
	pad, dig := r.pad, r.dig
	r.pad, r.dig = 0, false
	if _, err := io.ReadFull(r.src, t); err != nil {
		return fmt.Errorf("read end of data segment: %w", unexpected(err))
	}
	if dig {
		r.crc = CRC32C(r.crc, t[:pad])
		if want := binary.LittleEndian.Uint32(t[pad:]); want != r.crc {
			return fmt.Errorf("%w: %s, computed %08x, received %08x", ErrDataDigest, r.bhs.Opcode(), r.crc, want)
		}
	}
	return nil
}

// AppendData appends the rest of the data segment to dst and returns the extended slice. MaxData
// limits the appended length.
func (r *Reader) AppendData(dst []byte) ([]byte, error) {
	n := len(dst)
	if need := n + r.left; need > cap(dst) {
		d := make([]byte, need)
		copy(d, dst)
		dst = d
	} else {
		dst = dst[:need]
	}
	return dst, r.ReadData(dst[n:])
}

// DiscardData reads the rest of the PDU and drops it. The digest is checked.
func (r *Reader) DiscardData() error {
	for r.left > 0 && r.dig {
		// The bytes must be read to compute the digest. Use the header buffer as scratch space,
		// except for the part that holds the AHS, which is normally short.
		p := r.hdr[BHSLen+len(r.ahs):]
		if len(p) < 64 {
			p = make([]byte, 4096)
		}
		if err := r.ReadData(p[:min(len(p), r.left)]); err != nil {
			return err
		}
	}
	if r.left > 0 {
		if _, err := r.src.Discard(r.left); err != nil {
			return fmt.Errorf("skip data segment: %w", unexpected(err))
		}
		r.left = 0
	}
	return r.finish()
}

func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

const (
	arenaChunk = 64 << 10
	// inlineData is the size up to which data is copied directly after its header, because an iovec
	// costs more than the copy.
	inlineData = 512
	// maxHeader is the most arena space that one PDU can use.
	maxHeader = BHSLen + MaxAHS + DigestLen + inlineData + 3 + DigestLen
)

// Writer assembles PDUs and writes many of them with one writev. Headers, padding and digests are
// stored in the Writer's arena. Data segments are referenced rather than copied, and belong to the
// Writer from End until Flush returns. Nothing is allocated in steady state. A Writer is not safe
// for concurrent use.
//
//	rsp.Encode(w.Begin())
//	err := w.End(nil, data)
//	...
//	err = w.Flush()
type Writer struct {
	// MaxData is the peer's MaxRecvDataSegmentLength. End rejects a longer data segment.
	MaxData int
	// HeaderDigest and DataDigest take effect with the next PDU.
	HeaderDigest, DataDigest bool

	dst     io.Writer
	chunks  [][]byte // arena
	cur     int      // chunk in use
	used    int      // bytes used in that chunk
	begun   int      // offset of the header of the PDU being built, or -1
	iov     [][]byte // what Flush writes, in order
	tail    bool     // last iov is the end of the arena and can grow
	pending int
	bufs    net.Buffers // Flush's view of iov; a field, to avoid an allocation per call
}

// BuffersWriter is a connection that can write many buffers with one call, as net.Buffers does with
// the connections of package net.
type BuffersWriter interface {
	WriteBuffers(b *net.Buffers) (int64, error)
}

// NewWriter returns a writer to dst that rejects data segments over maxData bytes. If dst is a
// *net.TCPConn or a BuffersWriter, all queued data is written with one call.
func NewWriter(dst io.Writer, maxData int) *Writer {
	return &Writer{dst: dst, MaxData: maxData, begun: -1}
}

// Pending returns the number of bytes queued.
func (w *Writer) Pending() int { return w.pending }

// Begin returns the header of a new PDU for the caller to encode into. The caller then calls End.
// Calling Begin again instead discards the header.
func (w *Writer) Begin() *BHS {
	if len(w.chunks) == 0 || arenaChunk-w.used < maxHeader {
		if len(w.chunks) > 0 {
			w.cur++
		}
		if w.cur == len(w.chunks) {
			w.chunks = append(w.chunks, make([]byte, arenaChunk))
		}
		w.used, w.tail = 0, false
	}
	w.begun = w.used
	return (*BHS)(w.chunks[w.cur][w.used:])
}

// End queues the PDU begun with Begin. ahs is a multiple of 4 up to MaxAHS bytes;
// the data segment is the concatenation of data. TotalAHSLength and
// DataSegmentLength are filled in, padding and digests added. On error nothing is
// queued.
func (w *Writer) End(ahs []byte, data ...[]byte) error {
	if w.begun < 0 {
		return errors.New("write PDU: End without Begin")
	}
	c := w.chunks[w.cur]
	h := (*BHS)(c[w.begun:])
	size := 0
	for _, d := range data {
		size += len(d)
	}
	switch {
	case size > w.MaxData || size > MaxDataSegment:
		return fmt.Errorf("write %s: data segment of %d bytes exceeds the peer's limit %d", h.Opcode(), size, w.MaxData)
	case len(ahs)%4 != 0 || len(ahs) > MaxAHS:
		return fmt.Errorf("write %s: invalid additional header length of %d bytes", h.Opcode(), len(ahs))
	}
	start := w.begun
	w.begun = -1
	h.SetAHSLen(len(ahs))
	h.SetDataLen(size)
	at := start + BHSLen
	at += copy(c[at:], ahs)
	if w.HeaderDigest {
		binary.LittleEndian.PutUint32(c[at:], CRC32C(0, c[start:at]))
		at += DigestLen
	}
	pad := -size & 3
	var crc uint32
	if w.DataDigest {
		for _, d := range data {
			crc = CRC32C(crc, d)
		}
	}
	if size <= inlineData {
		for _, d := range data {
			at += copy(c[at:], d)
		}
		w.arena(start, at)
	} else {
		w.arena(start, at)
		for _, d := range data {
			if len(d) > 0 {
				w.iov = append(w.iov, d)
			}
		}
		w.tail = false
	}
	w.used = at
	if size == 0 {
		w.pending += at - start
		return nil
	}
	from := at
	for i := 0; i < pad; i++ {
		c[at] = 0
		at++
	}
	if w.DataDigest {
		crc = CRC32C(crc, c[from:at])
		binary.LittleEndian.PutUint32(c[at:], crc)
		at += DigestLen
	}
	w.arena(from, at)
	w.used = at
	w.pending += BHSLen + len(ahs) + size + (at - from)
	if w.HeaderDigest {
		w.pending += DigestLen
	}
	return nil
}

// arena queues [from, to) of the current chunk. It extends the last iov entry if that ends at from.
func (w *Writer) arena(from, to int) {
	if from == to {
		return
	}
	c := w.chunks[w.cur]
	if w.tail {
		last := &w.iov[len(w.iov)-1]
		*last = c[from-len(*last) : to]
		return
	}
	w.iov = append(w.iov, c[from:to])
	w.tail = true
}

// Append queues p with its data segment. It is meant for PDUs that are not on the hot path.
func (w *Writer) Append(p PDU, data ...[]byte) error {
	h := w.Begin()
	p.Encode(h)
	var ahs []byte
	if c, ok := p.(*ScsiCommand); ok {
		ahs = c.AppendAHS(nil)
	}
	return w.End(ahs, data...)
}

// Flush writes all queued PDUs and releases the data segments, even if it fails. After an error the
// stream is unusable.
func (w *Writer) Flush() error {
	if len(w.iov) == 0 {
		return nil
	}
	w.bufs = net.Buffers(w.iov)
	var err error
	if d, ok := w.dst.(BuffersWriter); ok {
		_, err = d.WriteBuffers(&w.bufs)
	} else {
		_, err = w.bufs.WriteTo(w.dst)
	}
	clear(w.iov) // drop the references to the data
	w.iov = w.iov[:0]
	w.bufs = nil
	w.cur, w.used, w.tail, w.pending, w.begun = 0, 0, false, 0, -1
	if err != nil {
		return fmt.Errorf("write PDUs: %w", err)
	}
	return nil
}
