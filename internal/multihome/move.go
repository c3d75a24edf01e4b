package multihome

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"
)

// In a move, the client opens a new socket and sends moveMark, the connection's ID and the offset
// of its oldest retained byte. The server responds with its own offset. Each end then reads its old
// socket up to the peer's offset, and resends all its retained bytes on the new socket.
//
// A move is not authenticated. A party that has seen the TLS hello can break the connection with a
// move, as it can with a TCP reset, but TLS still protects the contents.

const (
	moveMark    = 'M'
	moveRequest = 1 + len(connID{}) + 8
	// moveTimeout limits the exchange of the offsets.
	moveTimeout = 5 * time.Second
	// drainTimeout limits the reading of an old socket, whose bytes have all arrived.
	drainTimeout = time.Second
	// maxDrain exceeds the receive buffer of any socket.
	maxDrain = 256 << 20
)

var errNotMovable = errors.New("the connection is closed, is already moving, or has not sent its TLS hello")

// hold stops the trimming of the retained bytes until release or replace is called. It returns the
// offset of the oldest of them. The peer's kernel has acknowledged all earlier bytes.
func (c *Conn) hold() (id connID, offset uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.held || c.idLen < len(c.id) {
		return id, 0, errNotMovable
	}
	c.held = true
	return c.id, c.sent - uint64(len(c.tail)), nil
}

func (c *Conn) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.held = false
}

// moveTo moves a dialed connection to addr. If the server refuses, the connection keeps its socket.
func (c *Conn) moveTo(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	id, offset, err := c.hold()
	if err != nil {
		return err
	}
	tcp, _, err := race(ctx, []string{addr}, synInterval, dialTCP)
	if err != nil {
		c.release()
		return err
	}
	stop := context.AfterFunc(ctx, func() { discard(tcp) })
	var response [8]byte
	if _, err = tcp.Write(binary.BigEndian.AppendUint64(append([]byte{moveMark}, id[:]...), offset)); err == nil {
		_, err = io.ReadFull(tcp, response[:])
	}
	if !stop() || err != nil {
		discard(tcp)
		c.release()
		return errors.Join(err, ctx.Err())
	}
	return c.replace(tcp, binary.BigEndian.Uint64(response[:]))
}

// acceptMove handles a request to move an accepted connection to tcp, and takes ownership of tcp.
// It calls identified before the connection uses tcp.
func (n *Network) acceptMove(tcp *net.TCPConn, identified func()) {
	var request [moveRequest]byte
	if _, err := io.ReadFull(tcp, request[:]); err != nil {
		discard(tcp)
		return
	}
	n.mu.Lock()
	c := n.accepted[connID(request[1:])]
	n.mu.Unlock()
	if c == nil {
		discard(tcp)
		return
	}
	_, offset, err := c.hold()
	if err != nil {
		discard(tcp)
		return
	}
	identified()
	if _, err := tcp.Write(binary.BigEndian.AppendUint64(nil, offset)); err != nil {
		discard(tcp)
		c.release()
		return
	}
	_ = c.replace(tcp, binary.BigEndian.Uint64(request[moveRequest-8:])) // the connection's user sees the failure
}

// replace makes tcp the socket of c. The peer resends its bytes from offset on. If bytes are
// missing, replace closes the connection.
func (c *Conn) replace(tcp *net.TCPConn, offset uint64) error {
	moved := make(chan struct{})
	c.mu.Lock()
	c.paused = moved
	_ = c.tcp.SetDeadline(time.Unix(1, 0)) // interrupts the reader and the writer
	c.mu.Unlock()
	c.writing.Lock()
	c.reading.Lock()
	err := c.drain(offset)

	c.mu.Lock()
	if c.closed {
		err = net.ErrClosed
	}
	if err == nil {
		c.install(tcp)
		c.skip = c.received - offset
	} else {
		discard(tcp)
		discard(c.tcp)
	}
	backlog := c.tail
	c.paused, c.held, c.resending = nil, false, true
	c.mu.Unlock()
	c.reading.Unlock()
	close(moved)
	go c.resend(backlog) // it blocks for as long as the peer does not read
	return err
}

// drain reads the old socket up to offset.
func (c *Conn) drain(offset uint64) error {
	if offset <= c.received {
		return nil
	}
	if offset-c.received > maxDrain {
		return fmt.Errorf("move a connection: invalid offset %d after %d received bytes", offset, c.received)
	}
	_ = c.tcp.SetReadDeadline(time.Now().Add(drainTimeout))
	buf := make([]byte, minTail)
	for c.received < offset {
		n, err := c.receive(buf)
		c.pending = append(c.pending, buf[:n]...)
		if err != nil {
			return fmt.Errorf("move a connection: read the old socket: %w", err)
		}
	}
	return nil
}

// install replaces the socket. The old socket stays open for a while, because its reset must not
// reach a peer that still uses it. The caller holds all locks of c.
func (c *Conn) install(tcp *net.TCPConn) {
	old := c.tcp
	c.retired = append(c.retired, old)
	time.AfterFunc(moveTimeout, func() {
		discard(old)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.retired = slices.DeleteFunc(c.retired, func(s *net.TCPConn) bool { return s == old })
	})
	c.tcp, c.io = tcp, tcp
	for _, f := range c.prepare {
		c.io = f(c.io)
	}
	_ = tcp.SetReadDeadline(c.deadlines.read)
	_ = tcp.SetWriteDeadline(time.Time{})
}

// resend writes the retained bytes to the new socket, and then unlocks writing. If another move
// interrupts it, that move resends the same bytes.
func (c *Conn) resend(backlog []byte) {
	defer c.writing.Unlock()
	_, err := c.io.Write(backlog)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.resending = false; {
	case c.paused != nil:
	case err != nil:
		_ = c.tcp.CloseWrite() // later bytes must not follow a gap
	default:
		_ = c.tcp.SetWriteDeadline(c.deadlines.write)
	}
}
