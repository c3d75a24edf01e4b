package plockrelay

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// ErrInDoubt means that the journal lacks requests or answers that the keeper has relayed. The locks that the
// kernel has granted are then unknown.
var ErrInDoubt = errors.New("the journal of POSIX locks is incomplete")

// drainTime limits the wait for the requests that the keeper has read when a session ends.
const drainTime = 5 * time.Second

// Conn is the worker's side. Its Read and Write behave like those of the device.
type Conn struct {
	c     *net.UnixConn
	in    *bufio.Reader
	out   io.Writer
	ended chan struct{}
	end   func()
	// reading is set once the keeper may send requests.
	reading atomic.Bool
}

// NewConn returns the worker's side of a new connection to a Relay.
func NewConn(c *net.UnixConn) *Conn {
	ended := make(chan struct{})
	raw := Raw(c)
	return &Conn{c: c, in: bufio.NewReader(raw), out: raw, ended: ended, end: sync.OnceFunc(func() { close(ended) })}
}

// Resume continues after the journal that ends at the position at, and whose last answer is lastAnswer. The caller
// must store the returned position, and then call Acknowledge to receive requests.
func (c *Conn) Resume(at Position, lastAnswer []byte) (Position, error) {
	var keeper Position
	err := binary.Write(c.c, binary.NativeEndian, at)
	if err == nil {
		err = binary.Read(c.in, binary.NativeEndian, &keeper)
	}
	switch {
	case err != nil:
		return at, fmt.Errorf("request the POSIX lock device from the DLM keeper process: %w", err)
	case at.Keeper == 0 || keeper == at:
		return keeper, nil
	case keeper.Keeper != at.Keeper:
		return at, fmt.Errorf("%w: it was written under a DLM keeper process that has exited", ErrInDoubt)
	case keeper.Requests == at.Requests && keeper.Answers+1 == at.Answers && len(lastAnswer) == MessageLen:
		_, err := c.Write(lastAnswer)
		return at, err
	}
	return at, fmt.Errorf("%w: it has %d requests and %d answers, but the DLM keeper process has relayed %d and %d",
		ErrInDoubt, at.Requests, at.Answers, keeper.Requests, keeper.Answers)
}

// Acknowledge lets the keeper forget the requests up to the given number.
func (c *Conn) Acknowledge(requests uint64) error {
	c.reading.Store(true)
	var message [MessageLen]byte
	binary.NativeEndian.PutUint64(message[:], requests)
	return c.send(frameAck, message[:])
}

// Read reads the next request into b, which must have room for MessageLen bytes.
func (c *Conn) Read(b []byte) (int, error) {
	if _, err := io.ReadFull(c.in, b[:MessageLen]); err != nil {
		c.end()
		return 0, err
	}
	return MessageLen, nil
}

// Write sends one answer.
func (c *Conn) Write(answer []byte) (int, error) {
	if err := c.send(frameAnswer, answer); err != nil {
		return 0, err
	}
	return len(answer), nil
}

func (c *Conn) send(kind byte, message []byte) error {
	frame := [1 + MessageLen]byte{kind}
	copy(frame[1:], message)
	_, err := c.out.Write(frame[:])
	return err
}

// Ended returns a channel that is closed when Read has failed.
func (c *Conn) Ended() <-chan struct{} { return c.ended }

// Close ends the session. It waits until another goroutine has read the remaining requests, because the next worker
// may be of a release that does not ask the keeper for them.
func (c *Conn) Close() error {
	if c.reading.Load() && c.c.CloseWrite() == nil {
		select {
		case <-c.ended:
		case <-time.After(drainTime):
		}
	}
	return c.c.Close()
}
