package replica

import (
	"net"
	"sync"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
)

// batchConn is the TCP connection beneath a stream's TLS layer. TLS reads and writes one record of
// at most 16 KiB at a time, and batchConn batches many records into one system call. It also offers
// a nonblocking send, so that a sender need not hand its data to another goroutine, which would
// cost more than sending it.
type batchConn struct {
	net.Conn

	// in[r:w] is the read-ahead data, owned by the reader. left is the number of bytes of the
	// current record that TLS has not yet read.
	in   []byte
	r, w int
	left int

	mu      sync.Mutex
	gather  bool   // Write only buffers, and send transmits
	patient bool   // Write may block
	out     []byte // buffered and not yet sent
}

const (
	// The read-ahead buffer starts at readAhead, and grows to maxReadAhead if the peer fills it.
	readAhead    = 64 << 10
	maxReadAhead = 256 << 10

	sendAt    = 256 << 10 // a blocking sender flushes at this size
	recordLen = 5         // of a TLS record's header
)

// Read returns at most the rest of the current record, so that whole knows the record boundaries.
func (c *batchConn) Read(p []byte) (int, error) {
	if c.in == nil {
		c.in = make([]byte, readAhead)
	}
	for want := 1; ; want = recordLen {
		if c.w-c.r < want {
			unread := c.in[c.r:c.w]
			if c.w == len(c.in) && len(c.in) < maxReadAhead {
				c.in = make([]byte, maxReadAhead)
			}
			c.r, c.w = 0, copy(c.in, unread)
			n, err := c.Conn.Read(c.in[c.w:])
			c.w += max(n, 0)
			if n <= 0 {
				return 0, err
			}
		}
		if c.left > 0 {
			break
		}
		if c.w-c.r >= recordLen {
			c.left = c.record()
		}
	}
	n := copy(p, c.in[c.r:min(c.w, c.r+c.left)])
	c.r += n
	c.left -= n
	return n, nil
}

// record returns the length of the record that starts at c.r.
func (c *batchConn) record() int { return recordLen + (int(c.in[c.r+3])<<8 | int(c.in[c.r+4])) }

// hasWholeRecord reports whether the next record can be read without blocking.
func (c *batchConn) hasWholeRecord() bool {
	return c.left == 0 && c.w-c.r >= recordLen && c.w-c.r >= c.record()
}

// begin makes Write buffer its data until send is called. If patient is set, sending may block.
func (c *batchConn) begin(patient bool) {
	c.mu.Lock()
	c.gather, c.patient = true, patient
	c.mu.Unlock()
}

// hasUnsent reports whether unsent data remains, which needs a blocking send.
func (c *batchConn) hasUnsent() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.out) > 0
}

func (c *batchConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.gather {
		return c.Conn.Write(p)
	}
	c.out = append(c.out, p...)
	if c.patient && len(c.out) >= sendAt {
		return len(p), c.flush()
	}
	return len(p), nil
}

// send transmits the buffered data. In patient mode it sends everything, and otherwise only what
// the kernel accepts immediately.
func (c *batchConn) send() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.flush()
}

func (c *batchConn) flush() error {
	if len(c.out) == 0 {
		return nil
	}
	if c.patient {
		_, err := c.Conn.Write(c.out)
		c.out = c.out[:0]
		return err
	}
	n, err := multihome.TryWrite(c.Conn, c.out)
	if n > 0 {
		c.out = c.out[:copy(c.out, c.out[n:])]
	}
	return err
}
