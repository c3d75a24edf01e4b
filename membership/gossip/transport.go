package gossip

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

// transport wraps memberlist's transport and closes outgoing connections when ctx ends. Otherwise
// an unreachable peer would delay a leaving node until TCP gives up.
type transport struct {
	*memberlist.NetTransport
	ctx       context.Context
	addresses func(addr string) []string // see Config.Addresses

	gate    *connlimit.Gate
	streams chan net.Conn // streams has the accepted connections that the gate counts.
	packets <-chan *memberlist.Packet
	running context.Context // running ends with Shutdown.
	stop    context.CancelFunc
	wg      sync.WaitGroup
}

// streamLimits limits the incoming TCP connections. memberlist does not report which of them
// authenticated, so all of them count. A member's connection lasts for one exchange.
var streamLimits = connlimit.Limits{Total: 256, PerSource: 32}

// maxStream is the number of bytes read from one incoming connection. memberlist would buffer
// 20 MiB before it authenticates a message. The state of one node takes less than 1 KiB.
const maxStream = 256 << 10

// newTransport binds the ports in the same way as memberlist's default transport.
func newTransport(ctx context.Context, mc *memberlist.Config, alt string, events *connlimit.Log) (*transport, error) {
	tries := 1
	if mc.BindPort == 0 {
		tries = 10 // the port must be free for UDP and TCP
	}
	binds := []string{mc.BindAddr}
	if alt != "" && alt != mc.BindAddr && !net.ParseIP(mc.BindAddr).IsUnspecified() {
		binds = append(binds, alt)
	}
	var t *memberlist.NetTransport
	var err error
	for range tries {
		t, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: binds,
			BindPort: mc.BindPort, Logger: mc.Logger})
		if err == nil {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("bind %s:%d: %w", mc.BindAddr, mc.BindPort, err)
	}
	if mc.BindPort == 0 {
		mc.BindPort = t.GetAutoBindPort()
		mc.AdvertisePort = mc.BindPort
	}
	running, stop := context.WithCancel(context.Background())
	out := &transport{NetTransport: t, ctx: ctx, gate: connlimit.NewGate(streamLimits, events),
		streams: make(chan net.Conn), packets: t.PacketCh(), running: running, stop: stop}
	out.wg.Go(func() { out.forward(running) })
	return out, nil
}

// forward applies the limits to each accepted connection and passes it to memberlist.
func (t *transport) forward(running context.Context) {
	for {
		select {
		case c := <-t.NetTransport.StreamCh():
			t.gate.Add(c)
			t.wg.Go(func() {
				t.admit(running, &incoming{Conn: c, limited: bufio.NewReader(io.LimitReader(c, maxStream)), gate: t.gate})
			})
		case <-running.Done():
			return
		}
	}
}

// probeStart is the first byte of another node's probe of this port, which resembles a TLS record. A gossip stream
// starts with its label instead.
const probeStart = 22

// admit passes a connection to memberlist, unless it is silent or a probe. A probe is read to its end, because the
// sender measures whether full-size packets arrive.
func (t *transport) admit(running context.Context, in *incoming) {
	defer context.AfterFunc(running, func() { _ = in.Close() })()
	in.SetReadDeadline(time.Now().Add(10 * time.Second))
	if first, err := in.limited.Peek(1); err != nil || first[0] == probeStart {
		_, _ = io.Copy(io.Discard, in.limited) // the sender resets the connection
		_ = in.Close()
		return
	}
	in.SetReadDeadline(time.Time{})
	select {
	case t.streams <- in:
	case <-t.ctx.Done():
		_ = in.Close()
	}
}

// divert keeps the packets that take accepts from memberlist. It must be called before memberlist starts.
func (t *transport) divert(take func(from netip.AddrPort, packet []byte) bool) {
	in, out := t.packets, make(chan *memberlist.Packet)
	t.packets = out
	t.wg.Go(func() {
		for {
			select {
			case p := <-in:
				if from, ok := p.From.(*net.UDPAddr); ok && take(from.AddrPort(), p.Buf) {
					continue
				}
				select {
				case out <- p:
				case <-t.ctx.Done():
				}
			case <-t.running.Done():
				return
			}
		}
	})
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport.
func (t *transport) Shutdown() error {
	err := t.NetTransport.Shutdown() // It waits for the accept loop, which needs forward to run.
	t.stop()
	t.wg.Wait()
	return err
}

// incoming is an accepted connection.
type incoming struct {
	net.Conn
	limited *bufio.Reader
	gate    *connlimit.Gate
}

// Read implements net.Conn.
func (c *incoming) Read(p []byte) (int, error) { return c.limited.Read(p) }

// Close implements net.Conn.
func (c *incoming) Close() error {
	c.gate.Remove(c.Conn)
	return c.Conn.Close()
}

// addressesOf returns all addresses of the node that advertises addr.
func (t *transport) addressesOf(addr string) []string {
	if t.addresses == nil {
		return []string{addr}
	}
	return t.addresses(addr)
}

// WriteTo implements memberlist.Transport.
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// WriteToAddress implements memberlist.NodeAwareTransport. It sends the packet over each network,
// because memberlist ignores duplicates. It fails only if no network accepts the packet.
func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (sent time.Time, err error) {
	for i, addr := range t.addressesOf(a.Addr) {
		at, failure := t.NetTransport.WriteTo(b, addr)
		if i == 0 || err != nil {
			sent, err = at, failure
		}
	}
	return sent, err
}

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()
	c, err := multihome.Connect(ctx, t.addressesOf(a.Addr)...)
	if err != nil {
		return nil, err
	}
	return &contextConn{c, context.AfterFunc(t.ctx, func() { _ = c.Close() })}, nil
}

// contextConn is a connection that is closed when a context ends.
type contextConn struct {
	net.Conn
	stop func() bool
}

// Close implements net.Conn.
func (c *contextConn) Close() error {
	c.stop()
	return c.Conn.Close()
}
