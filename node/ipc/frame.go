package ipc

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// MaxFrame is the maximum size of a frame in bytes. The state of thousands of volumes takes a few
// MiB.
const MaxFrame = 64 << 20

// Type is the type of a frame. The list of types is append-only.
type Type string

// The frame types.
const (
	THello    Type = "hello"
	TRefused  Type = "refused"
	TState    Type = "state"
	TLease    Type = "lease"
	TReport   Type = "report"
	TRequest  Type = "request"
	TReply    Type = "reply"
	TShutdown Type = "shutdown"
	TKill     Type = "kill"
	TScrub    Type = "scrub"
	TStatus   Type = "status" // requests one report, without a hello; for status commands and tests
	TStats    Type = "stats"  // requests statistics, without a hello; the reply has the same type
	TEvents   Type = "events" // requests events, without a hello; the reply has the same type
)

type frame struct {
	T Type            `json:"t"`
	B json.RawMessage `json:"b,omitempty"`
}

// Conn sends and receives frames. Send is safe for concurrent use, but only one goroutine may call
// Recv. If a frame cannot be sent completely, the connection is closed.
type Conn struct {
	c net.Conn
	w sync.Mutex
}

// NewConn wraps a connection.
func NewConn(c net.Conn) *Conn { return &Conn{c: c} }

// sendTimeout limits how long a send blocks if the peer does not read.
const sendTimeout = 5 * time.Second

// Send writes one frame.
func (c *Conn) Send(t Type, body any) error {
	b, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("encode %s: %w", t, err)
	}
	// This is equivalent to json.Marshal(frame{t, b}), but avoids scanning b again.
	buf := fmt.Appendf(make([]byte, 4, len(b)+64), `{"t":%q,"b":%s}`, t, b)
	n := len(buf) - 4
	if n > MaxFrame {
		return fmt.Errorf("send %s: the frame has %d bytes, but the limit is %d", t, n, MaxFrame)
	}
	binary.BigEndian.PutUint32(buf, uint32(n))
	c.w.Lock()
	defer c.w.Unlock()
	if err := c.c.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return fmt.Errorf("send %s: %w", t, err)
	}
	if _, err := c.c.Write(buf); err != nil {
		_ = c.c.Close() // a partial frame may have been sent
		return fmt.Errorf("send %s: %w", t, err)
	}
	return nil
}

// Recv reads one frame and returns its type and a function that decodes its body.
func (c *Conn) Recv() (Type, func(any) error, error) {
	var h [4]byte
	if _, err := io.ReadFull(c.c, h[:]); err != nil {
		return "", nil, err
	}
	n := binary.BigEndian.Uint32(h[:])
	if n == 0 || n > MaxFrame {
		return "", nil, fmt.Errorf("the frame has %d bytes, but the limit is %d", n, MaxFrame)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(c.c, b); err != nil {
		return "", nil, fmt.Errorf("read frame: %w", err)
	}
	var f frame
	if err := json.Unmarshal(b, &f); err != nil {
		return "", nil, fmt.Errorf("decode frame: %w", err)
	}
	return f.T, func(v any) error {
		if err := json.Unmarshal(f.B, v); err != nil {
			return fmt.Errorf("decode %s: %w", f.T, err)
		}
		return nil
	}, nil
}

// SetReadDeadline sets the deadline for Recv.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.c.SetReadDeadline(t) }

// Close closes the connection.
func (c *Conn) Close() error {
	if err := c.c.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
