package multihome

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"syscall"
	"time"
)

const (
	// synInterval is the time between two attempts to connect. TCP itself would retransmit a lost SYN
	// only after one second, and then after two more.
	synInterval = 250 * time.Millisecond
	// maxAttempts limits the attempts that are in progress for one connection.
	maxAttempts = 6
)

// Dial connects to the port addr of node, over the best link. The connection must use TLS, because
// the random bytes of the client's hello identify it in a move.
func (n *Network) Dial(ctx context.Context, node, addr string) (net.Conn, error) {
	if n == nil {
		return Connect(ctx, addr)
	}
	if n.cfg.MayDial != nil {
		if err := n.cfg.MayDial(); err != nil {
			// Callers treat the result like any other network failure, whatever the type of err is.
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: errors.New(err.Error())}
		}
	}
	h := n.hosts()
	n.mu.Lock()
	r := n.route(h, node, addr)
	order := r.order(time.Now())
	n.mu.Unlock()
	stagger := synInterval
	if len(order) > 1 {
		stagger = n.interval
	}
	tcp, at, err := race(ctx, order, stagger, dialTCP)
	if err != nil {
		return nil, err
	}
	c := newConn(n, tcp)
	n.mu.Lock()
	defer n.mu.Unlock()
	c.route, r.conns[c] = r, r.link(at)
	return c, nil
}

// Connect returns a plain TCP connection to the first of the addresses that responds. It suits a
// single short request, which needs no move.
func Connect(ctx context.Context, addrs ...string) (net.Conn, error) {
	c, _, err := race(ctx, addrs, synInterval, dialTCP)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// ConnectTLS is like Connect, but an address counts only when its TLS handshake has succeeded. It
// therefore also avoids a link that passes only small packets.
func ConnectTLS(ctx context.Context, conf *tls.Config, addrs ...string) (net.Conn, error) {
	if len(addrs) == 1 { // further attempts would only repeat the handshake
		return (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", addrs[0])
	}
	c, _, err := race(ctx, addrs, synInterval, func(ctx context.Context, addr string) (net.Conn, error) {
		return (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", addr)
	})
	return c, err
}

// attempt is the result of one attempt to connect.
type attempt[C net.Conn] struct {
	conn C
	addr string
	err  error
}

func dialTCP(ctx context.Context, addr string) (*net.TCPConn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return c.(*net.TCPConn), nil
}

// race tries the addresses in turn, without abandoning earlier attempts, and returns the first
// connection. A refusal shows that the node is up and its process is not. Failure detection depends
// on that, so race then waits only briefly for the other addresses.
func race[C net.Conn](ctx context.Context, addrs []string, stagger time.Duration,
	dial func(context.Context, string) (C, error)) (none C, addr string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	results, started, running := make(chan attempt[C], maxAttempts), 0, 0
	defer func() {
		cancel()
		for ; running > 0; running-- {
			if late := <-results; late.err == nil {
				_ = late.conn.Close()
			}
		}
	}()
	failed := map[string]bool{}
	start := func() {
		for i := range addrs {
			if a := addrs[(started+i)%len(addrs)]; started < maxAttempts && !failed[a] && ctx.Err() == nil || started == 0 {
				started, running = started+1, running+1
				go func() {
					c, err := dial(ctx, a)
					results <- attempt[C]{c, a, err}
				}()
				return
			}
		}
	}
	tick := time.NewTicker(stagger)
	defer tick.Stop()
	var giveUp <-chan time.Time
	for start(); running > 0; start() {
		select {
		case r := <-results:
			running--
			if r.err == nil {
				return r.conn, r.addr, nil
			}
			if giveUp == nil {
				err = r.err
			}
			if giveUp == nil && errors.Is(r.err, syscall.ECONNREFUSED) {
				giveUp = time.After(2 * stagger)
			}
			failed[r.addr] = true
			if len(failed) == len(addrs) {
				return none, "", err
			}
		case <-tick.C:
		case <-giveUp:
			return none, "", err
		}
	}
	return none, "", err
}
