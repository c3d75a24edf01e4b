package iscsi

import "io"

// Buffer is the Source for a connection. While PDUs are short it reads far ahead, so that one read
// returns many of them. Between long data segments it reads ahead very little, because those
// segments bypass the buffer and go directly into the caller's slice, and any part that was read
// ahead is copied twice. A Buffer is not safe for concurrent use.
type Buffer struct {
	src  io.Reader
	buf  []byte
	r, w int  // buf[r:w] is unread
	fill int  // maximum size of the next read-ahead
	full bool // the last read filled buf
	err  error
}

const (
	bufferSize = 64 << 10
	// bufferMost is the size to which the buffer grows if the peer keeps filling it, so that PDUs
	// that arrive together are started together.
	bufferMost = 256 << 10
	// A read of at least longRead bytes bypasses an empty buffer. The next read-ahead is then
	// limited to shortFill, which is enough for a header and a few short PDUs.
	longRead  = 16 << 10
	shortFill = 1 << 10
)

// NewBuffer returns a buffer over src.
func NewBuffer(src io.Reader) *Buffer {
	return &Buffer{src: src, buf: make([]byte, bufferSize), fill: bufferSize}
}

// Buffered returns the number of bytes that can be read without blocking.
func (b *Buffer) Buffered() int { return b.w - b.r }

// Whole reports whether the next PDU, including its digests, can be read without blocking.
func (b *Buffer) Whole(headerDigest, dataDigest bool) bool {
	if b.Buffered() < BHSLen {
		return false
	}
	h := (*BHS)(b.buf[b.r:])
	n := BHSLen + h.AHSLen() + (h.DataLen()+3)&^3
	if headerDigest {
		n += DigestLen
	}
	if dataDigest && h.DataLen() > 0 {
		n += DigestLen
	}
	return b.Buffered() >= n
}

// Read implements io.Reader. It returns buffered data, or else reads from the source once.
func (b *Buffer) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if len(p) >= longRead {
		b.full = false // long reads bypass the buffer, so do not grow it
	}
	if b.r == b.w {
		if err := b.err; err != nil {
			b.err = nil
			return 0, err
		}
		if len(p) >= longRead {
			b.fill = shortFill
			return b.src.Read(p)
		}
		if err := b.more(); err != nil {
			return 0, err
		}
	}
	n := copy(p, b.buf[b.r:b.w])
	b.r += n
	return n, nil
}

// more reads ahead into the empty buffer. An error that arrives together with data is kept for the
// next call.
func (b *Buffer) more() error {
	if b.full && len(b.buf) < bufferMost {
		b.buf = make([]byte, 2*len(b.buf))
		b.fill = len(b.buf)
	}
	n, err := b.src.Read(b.buf[:b.fill])
	b.full = n == len(b.buf)
	b.r, b.w, b.fill = 0, max(n, 0), len(b.buf)
	if n > 0 {
		b.err = err
		return nil
	}
	if err == nil {
		err = io.ErrNoProgress // a Reader should not return 0, nil; fail rather than spin
	}
	return err
}

// Poller is a source that supports nonblocking reads. Poll returns 0 if no data has arrived.
type Poller interface {
	Poll(p []byte) (n int, err error)
}

// Poll buffers any data that has arrived, without blocking, and reports whether there was any. It
// does nothing between long data segments, because they would be copied twice.
func (b *Buffer) Poll() bool {
	p, ok := b.src.(Poller)
	if !ok || b.err != nil || b.fill == shortFill {
		return false
	}
	b.r, b.w = 0, copy(b.buf, b.buf[b.r:b.w])
	if b.w == len(b.buf) {
		return false
	}
	n, err := p.Poll(b.buf[b.w:])
	b.w, b.err = b.w+max(n, 0), err
	return n > 0
}

// Discard skips the next n bytes. It returns an error if it skipped fewer.
func (b *Buffer) Discard(n int) (int, error) {
	done := 0
	for done < n {
		if b.r == b.w {
			if err := b.err; err != nil {
				b.err = nil
				return done, err
			}
			if err := b.more(); err != nil {
				return done, err
			}
		}
		k := min(n-done, b.w-b.r)
		b.r += k
		done += k
	}
	return done, nil
}
