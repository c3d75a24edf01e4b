package multihome

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// A probe is as large as a TCP segment of its connection, and the peer returns it. It therefore also
// fails on a link that works in only one direction, or only for small packets.

const (
	// probeMark is the first byte of a probe. Two bytes with the length of the whole probe follow.
	probeMark   = 'P'
	probeHeader = 3
	// busyMark follows the header of a returned probe if the server's machine is busy.
	busyMark = 'B'
	// maxProbe covers jumbo frames.
	maxProbe = 9216
	// probeIntervals is the timeout of a probe, in probe intervals. The connection is then replaced,
	// because TCP's backoff would notice the return of the link late.
	probeIntervals = 10
	// echoTimeout is how long the listener keeps a probe connection that is silent.
	echoTimeout = 10 * time.Second
)

// prober sends the probes of one link.
type prober struct {
	r    *route
	l    *link
	addr string
	kick <-chan time.Time
}

func (p *prober) run(ctx context.Context) {
	for {
		began := time.Now()
		p.useConnection(ctx)
		p.record(ctx, func() { p.l.working = time.Time{} })
		select {
		case <-time.After(time.Until(began.Add(idleIntervals * p.r.n.interval))):
		case <-ctx.Done():
			return
		}
	}
}

// record calls f under the Network's lock, unless the link was removed.
func (p *prober) record(ctx context.Context, f func()) {
	p.r.n.mu.Lock()
	defer p.r.n.mu.Unlock()
	if ctx.Err() == nil {
		f()
	}
}

// useConnection opens a connection, and sends the requested probes until one of them fails.
func (p *prober) useConnection(ctx context.Context) {
	timeout := probeIntervals * p.r.n.interval
	dctx, cancel := context.WithTimeout(ctx, timeout)
	c, _, err := race(dctx, []string{p.addr}, synInterval, dialTCP)
	cancel()
	if err != nil {
		return
	}
	defer discard(c)
	defer context.AfterFunc(ctx, func() { discard(c) })()
	buf := make([]byte, maxProbe)
	for {
		select {
		case round := <-p.kick:
			if exchangeProbe(c, buf, timeout) != nil {
				return
			}
			p.record(ctx, func() {
				now := time.Now()
				if buf[probeHeader] == busyMark {
					p.r.n.busyPeers[p.r.node] = now.Add(busyMemory)
				}
				p.r.recordAnswer(p.l, round, now)
			})
		case <-ctx.Done():
			return
		}
	}
}

// recheck sends a probe over a new connection, which does not wait for the retransmission of a late probe.
func (r *route) recheck(l *link, addr string) {
	timeout := stallIntervals * r.n.interval
	ctx, cancel := context.WithTimeout(r.n.ctx, timeout)
	defer cancel()
	c, _, err := race(ctx, []string{addr}, synInterval, dialTCP)
	if err != nil {
		return
	}
	defer discard(c)
	if exchangeProbe(c, make([]byte, maxProbe), timeout) == nil {
		r.n.mu.Lock()
		defer r.n.mu.Unlock()
		l.progress, l.rechecked = time.Now(), 0
	}
}

// exchangeProbe sends one probe and waits for its return.
func exchangeProbe(c *net.TCPConn, buf []byte, timeout time.Duration) error {
	size, err := socketValue(c, func(fd int) (int, error) { return unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	if err != nil {
		return err
	}
	buf = buf[:min(max(size, probeHeader+1), len(buf))]
	buf[0], buf[probeHeader] = probeMark, 0
	binary.BigEndian.PutUint16(buf[1:], uint16(len(buf)))
	_ = c.SetDeadline(time.Now().Add(timeout))
	if _, err := c.Write(buf); err != nil {
		return err
	}
	_, err = io.ReadFull(c, buf)
	return err
}

// echoProbes returns each probe to its sender, until the connection fails or carries anything else.
func (n *Network) echoProbes(c *net.TCPConn) {
	buf := make([]byte, maxProbe)
	for {
		_ = c.SetDeadline(time.Now().Add(echoTimeout))
		got, err := io.ReadAtLeast(c, buf, probeHeader)
		size := int(binary.BigEndian.Uint16(buf[1:]))
		if err != nil || buf[0] != probeMark || size < got || size > len(buf) {
			return
		}
		if _, err := io.ReadFull(c, buf[got:size]); err != nil {
			return
		}
		if n.tellsBusy.Load() && n.meter.busy(time.Now()) {
			buf[probeHeader] = busyMark
		}
		if _, err := c.Write(buf[:size]); err != nil {
			return
		}
	}
}

// socketValue returns the result of get for the descriptor of c.
func socketValue(c *net.TCPConn, get func(fd int) (int, error)) (value int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	if closed := raw.Control(func(fd uintptr) { value, err = get(int(fd)) }); closed != nil {
		return 0, closed
	}
	return value, err
}

// discard closes c without sending its remaining data.
func discard(c *net.TCPConn) {
	_ = c.SetLinger(0)
	_ = c.Close()
}
