package multipath_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// TestGhostWrite has the network delay a write on a path that the initiator then loses. The write
// reaches the target after a newer write to the same block, which took another path. With fencing
// the stale write must not land. Without fencing it must land, which proves that nothing but the
// fence stops it.
func TestGhostWrite(t *testing.T) {
	t.Parallel()
	for _, fences := range []bool{true, false} {
		t.Run(fmt.Sprintf("fences=%t", fences), func(t *testing.T) {
			t.Parallel()
			landed := staleWriteLands(t, fences)
			if fences && landed {
				t.Error("the block holds an older write than the one that was acknowledged")
			}
			if !fences && !landed {
				t.Error("the stale write did not land without a fence, so the test cannot detect a broken fence")
			}
		})
	}
}

// partitionDialer dials for an initiator, and can cut it off from one portal.
type partitionDialer struct {
	portal  string
	conn    atomic.Pointer[net.Conn] // conn is the latest connection to the portal.
	cut     atomic.Bool
	waiting atomic.Bool   // waiting is set when a dial to another portal has blocked.
	admit   chan struct{} // admit is closed to let such dials proceed.
}

func (p *partitionDialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if p.cut.Load() {
		if address == p.portal {
			return nil, errors.New("the portal is unreachable")
		}
		p.waiting.Store(true)
		select {
		case <-p.admit:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	c, err := dial(ctx, network, address)
	if err == nil && address == p.portal {
		p.conn.Store(&c)
	}
	return c, err
}

// partition closes the connection to the portal and refuses new ones. New connections to other
// portals wait for admit.
func (p *partitionDialer) partition() error {
	p.cut.Store(true)
	return (*p.conn.Load()).Close()
}

// staleWriteLands reports whether the delayed write overwrites the newer one.
//
// Three things other than the fence could close the old session before the stale write arrives:
// the target's ping timeout, the end of the connection, and a new login of the lost path through
// the relay. The test rules out all three, and no timer decides the outcome.
func staleWriteLands(t *testing.T, fences bool) bool {
	const stale, newer = 1, 2
	dev := disk(t, 1<<20)
	a := newArray(t, dev, scsi.AccessOptimized)
	defer a.end()
	n := a.nodes[0]
	holds := func(v byte) bool {
		got := make([]byte, 4096)
		if err := dev.ReadAt(t.Context(), got, 0); err != nil {
			t.Fatal(err)
		}
		return bytes.Equal(got, same(v))
	}

	r := newRelay(t, n.at[0]) // the relay hides the initiator's close from the target
	dialer := &partitionDialer{portal: r.addr(), admit: make(chan struct{})}
	o := options(r.addr())
	o.Session.Dial = dialer.dial
	if !fences {
		multipath.Careless(&o)
	}
	d := open(t, o)
	defer d.Close()

	// The second path is added later, so the first write has to take the relay.
	r.set(false)
	written := make(chan error, 1)
	go func() {
		written <- errors.Join(d.WriteAt(t.Context(), same(stale), 0, 0), d.WriteAt(t.Context(), same(newer), 0, 0))
	}()
	testwait.Until(t, "the relay holds the write and its data", patience, func() bool { return r.held.Load() > 4096 })
	if err := d.Add(multipath.Target{Portal: n.at[1], IQN: iqn, LUN: 3}); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "two paths", patience, func() bool { return usable(d) == 2 })
	if err := dialer.partition(); err != nil {
		t.Fatal(err)
	}

	// The fence is a login at the other portal. It is held back while other writes make round
	// trips, so that a device that does not wait for its fence gets ahead of it.
	testwait.Until(t, "the writes complete or the fence begins", patience, func() bool {
		return len(written) > 0 || dialer.waiting.Load()
	})
	for range 50 {
		if err := d.WriteAt(t.Context(), same(3), 4096, 0); err != nil {
			t.Fatal(err)
		}
	}
	if len(written) == 0 && dialer.waiting.Load() {
		close(dialer.admit)
	}
	testwait.Until(t, "the writes complete", patience, func() bool { return len(written) > 0 })
	if err := <-written; err != nil || !holds(newer) {
		t.Fatalf("the block does not hold the newer write; error: %v", err)
	}

	r.set(true)
	testwait.Until(t, "the stale write lands or the target closes its connection", patience, func() bool {
		return r.held.Load() == 0 && (r.closedByTarget.Load() > 0 || holds(stale))
	})
	return !holds(newer)
}
