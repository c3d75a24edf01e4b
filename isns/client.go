package isns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// maxAnswer is the maximum size of a response that a client reads, in bytes.
const maxAnswer = 64 << 20

// Client is a connection that carries one request at a time. Clients use it to reach a server, and
// a server uses it to send inquiries and notifications to a client.
type Client struct {
	conn net.Conn
	in   io.Reader
	last uint16
}

// Dial connects to a server. If addr has no port, the standard iSNS port is used.
func Dial(ctx context.Context, addr string) (*Client, error) {
	if _, _, err := net.SplitHostPort(addr); err != nil {
		addr = net.JoinHostPort(addr, strconv.Itoa(wire.Port))
	}
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("iSNS server %s: %w", addr, err)
	}
	return NewClient(c), nil
}

// NewClient returns a Client for an open connection.
func NewClient(conn net.Conn) *Client { return &Client{conn: conn, in: conn} }

// Close closes the connection.
func (c *Client) Close() error { return c.conn.Close() }

// Do sends a request and waits for the response. If the peer refuses the request, the error wraps a
// wire.Status. After any other error the connection is unusable.
func (c *Client) Do(ctx context.Context, m *wire.Message) (*wire.Message, error) {
	stop := context.AfterFunc(ctx, func() { _ = c.conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	c.last++
	m.Transaction = c.last
	fail := func(err error) error {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return fmt.Errorf("iSNS %v to %v: %w", m.Function, c.conn.RemoteAddr(), err)
	}
	if _, err := c.conn.Write(m.Append(nil)); err != nil {
		return nil, fail(err)
	}
	for {
		r, err := wire.Read(c.in, maxAnswer)
		switch {
		case err != nil:
			return nil, fail(err)
		case !r.Response || r.Transaction != m.Transaction:
			continue
		case r.Function != m.Function:
			return nil, fail(errors.New("the response does not match the request"))
		case r.Status != wire.OK:
			return nil, fail(r.Status)
		}
		return r, nil
	}
}

// Ask sends one request over a new connection and returns the response.
func Ask(ctx context.Context, addr string, m *wire.Message) (*wire.Message, error) {
	c, err := Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Do(ctx, m)
}

// Found is a discovered target with one of its portals.
type Found struct {
	Target string
	Portal netip.AddrPort
	Tag    uint32 // portal group tag
}

// Targets returns the targets that a server shows to an initiator, with all their portals.
func Targets(ctx context.Context, addr, initiator string) ([]Found, error) {
	r, err := Ask(ctx, addr, &wire.Message{Function: wire.DevAttrQry, Attrs: []wire.Attr{
		wire.Str(wire.NodeName, initiator), wire.Num(wire.NodeType, wire.TypeTarget), wire.Ask(wire.Delimiter),
		wire.Ask(wire.GroupNode), wire.Ask(wire.GroupIP), wire.Ask(wire.GroupPort), wire.Ask(wire.GroupTag)}})
	if errors.Is(err, wire.NoSuchEntry) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []Found
	_, attrs := r.Parts()
	for _, a := range attrs {
		if a.Tag == wire.GroupNode {
			out = append(out, Found{Target: a.Str()})
		}
		if len(out) == 0 {
			continue
		}
		f := &out[len(out)-1]
		switch a.Tag {
		case wire.GroupIP:
			f.Portal = netip.AddrPortFrom(a.Addr(), f.Portal.Port())
		case wire.GroupPort:
			f.Portal = netip.AddrPortFrom(f.Portal.Addr(), uint16(a.Num()))
		case wire.GroupTag:
			f.Tag = a.Num()
		}
	}
	slices.SortFunc(out, func(a, b Found) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), a.Portal.Compare(b.Portal))
	})
	return slices.Compact(out), nil
}
