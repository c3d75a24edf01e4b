package netcheck

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const (
	// tableInterval is how often the rows of the table and the state of the networks are updated.
	tableInterval = 500 * time.Millisecond
	probeInterval = 5 * time.Second
	probeTimeout  = 2 * time.Second
)

// Probe keeps the table of links up to date. Each row has its own prober, so a silent port delays no other.
func (re *Checker) Probe(ctx context.Context) {
	var probers sync.WaitGroup
	defer probers.Wait()
	t := &re.table
	t.update(func() { t.rows = map[lease.Port]*row{} })
	for re.Clock.Sleep(ctx, tableInterval) == nil {
		plan := re.plan()
		t.update(func() {
			for p, r := range t.rows {
				if r.setPurposes(plan.ports[p]); r.purposes == 0 {
					r.stop()
					delete(t.rows, p)
				}
			}
			for p, purposes := range plan.ports {
				if t.rows[p] == nil {
					ctx, stop := context.WithCancel(ctx)
					r := &row{purposes: purposes, stop: stop}
					t.rows[p] = r
					probers.Go(func() { re.probeRow(ctx, p, r) })
				}
			}
		})
		failed := re.failedNetworks(plan)
		t.update(func() { t.networks = failed })
	}
}

// setPurposes forgets the results that no probe keeps up to date.
func (r *row) setPurposes(purposes purpose) {
	r.purposes = purposes
	if purposes&forReach == 0 {
		r.unusable = outage{}
	}
	if purposes&forQuality == 0 {
		r.quality = linkHistory{}
	}
	if purposes&(forProcess|forNetwork) == 0 {
		r.silent, r.refuses = outage{}, false
	}
}

// probeRow sends the probes that the purposes of a row need.
func (re *Checker) probeRow(ctx context.Context, p lease.Port, r *row) {
	limits := limitsOf(re.Config.Profile, p.What)
	var all sync.WaitGroup
	defer all.Wait()
	// repeat calls probe while the row has one of the purposes, and its result under the table's lock.
	repeat := func(purposes purpose, first time.Duration, probe func(began env.Boot) (record func() (next time.Duration))) {
		all.Go(func() {
			for pause := first; re.Clock.Sleep(ctx, pause) == nil; {
				var wanted bool
				if re.table.update(func() { wanted = r.purposes&purposes != 0 }); !wanted {
					pause = first
					continue
				}
				record := probe(re.Clock.Now())
				re.table.update(func() { pause = record() })
			}
		})
	}
	repeat(forReach, probeInterval, func(began env.Boot) func() time.Duration {
		err := re.connect(ctx, p)
		return func() time.Duration { r.unusable.record(err, began); return probeInterval }
	})
	repeat(forQuality, probeInterval, func(env.Boot) func() time.Duration {
		b := sendBurst(ctx, p.Address, burstFor(p.What), limits.timeout)
		b.congested = re.Network.Busy(p.Node)
		return func() time.Duration { r.quality.add(b, limits); return r.quality.interval(limits) }
	})
	repeat(forProcess|forNetwork, tableInterval, func(began env.Boot) func() time.Duration {
		err := knock(ctx, p.Address)
		// Probes at a fixed rate could always miss a periodic fault.
		return func() time.Duration { r.recordKnock(err, began); return tableInterval/4 + rand.N(tableInterval) }
	})
}

// connect connects to a port as a real client would, and closes the connection before it causes work
// for the peer.
func (re *Checker) connect(ctx context.Context, p lease.Port) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	dial := (&net.Dialer{}).DialContext
	switch p.What {
	case "raft":
		// Without the node's name, the dialer does not try the node's other address.
		peer, c, err := re.Mux.Dial(ctx, p.Address, raftlog.ALPNProbe, "")
		if refused, ok := errors.AsType[*raftlog.RefusedError](err); ok && refused.Reason == raftlog.OtherLife {
			return nil // the port works, and status reports the different incarnations
		}
		if err != nil {
			return err
		}
		if peer.Node != p.Node {
			return errors.Join(fmt.Errorf("node %s responds at this address", peer.Node), c.Close())
		}
		return c.Close()
	case "api":
		dial = (&tls.Dialer{Config: re.Files.ClientTLS(re.Clock.Wall, pki.Want{Role: pki.Node, Name: p.Node}, "http/1.1")}).DialContext
	case status.KernelLocks:
		return dlmLinked(ctx, p.Address)
	}
	c, err := dial(ctx, "tcp", p.Address)
	if err != nil {
		return err
	}
	return c.Close()
}

// knock checks that a port is open. It resets the connection instead of sending the last packet of the handshake,
// like the checks of a load balancer, so the listening process has no work.
func knock(ctx context.Context, addr string) error {
	dialer := net.Dialer{Timeout: probeTimeout, KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { // without these options, the listener sees an empty connection
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, 1)
			_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		})
	}}
	c, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}

// reason returns a short description of err. For a network error it omits the operation and
// address, which the reader already knows.
func reason(err error) string {
	var op *net.OpError
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("no response within %v", probeTimeout)
	case errors.As(err, &op):
		return op.Err.Error()
	}
	return err.Error()
}
