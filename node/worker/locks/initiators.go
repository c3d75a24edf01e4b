package locks

import (
	"context"
	"fmt"
	"net"
	"reflect"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/node/ipc"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
)

const (
	// scanInterval is how often the machine's initiator names are read.
	scanInterval = 2 * time.Second
	// repeatInterval is how often an unchanged report is repeated, so that the leader compares it
	// with the sessions at the targets again.
	repeatInterval = 10 * time.Second
)

// initiators reports the initiator names of this machine to the cluster, so that the node's fence
// revokes all of them (SAFETY §3.25). A report is made before the node gets a lock for data on a
// LUN, and whenever the names change.
type initiators struct {
	w    *worker
	srv  requester
	root string // root is "/" except in tests.

	// mu is held from a scan until its report is answered, so that reports arrive in order.
	mu sync.Mutex
	// watching is set if the machine's sessions count as the sessions of this node. That is so for
	// the installed clusterd. Further nodes on one machine, as in the demo, are responsible for the
	// sessions only once they lock data on a LUN.
	watching bool
	last     ipc.LockspaceRequest // last is the last report that the cluster has accepted.
}

// run reports changes until ctx is done.
func (n *initiators) run(ctx context.Context, log *zap.Logger) {
	failing := false
	for due := n.w.clock.Now(); n.w.clock.Sleep(ctx, scanInterval) == nil; {
		if _, lease := n.w.latest(); lease <= 0 {
			continue
		}
		repeat := n.w.clock.Now() >= due
		if repeat {
			due = n.w.clock.Now().Add(repeatInterval)
		}
		n.mu.Lock()
		rctx, cancel := context.WithTimeout(ctx, scanInterval) // a lock request may be waiting for mu
		err := n.reportLocked(rctx, repeat)
		cancel()
		n.mu.Unlock()
		if err != nil && !failing && ctx.Err() == nil {
			log.Warn("cannot report the initiator names of this node", zap.Error(err))
		}
		failing = err != nil
	}
}

// report returns once the cluster has recorded the names under which the kernel is logged in.
func (n *initiators) report(ctx context.Context) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.watching = true
	return n.reportLocked(ctx, false)
}

// repeat reports the names again, because a new leader needs them before this node's programs take a lock.
func (n *initiators) repeat(ctx context.Context, _ string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.reportLocked(ctx, true)
}

// reportLocked scans the machine, and sends a report if it has changed or if repeat is set.
func (n *initiators) reportLocked(ctx context.Context, repeat bool) error {
	if !n.watching {
		return nil
	}
	s, _ := n.w.latest()
	found, err := n.scan()
	if err != nil {
		return err
	}
	q := ipc.LockspaceRequest{Incarnation: s.Incarnation, Initiators: found}
	if !repeat && reflect.DeepEqual(q, n.last) {
		return nil
	}
	if _, err := n.srv.Request(ctx, ipc.LocksBeyond, q); err != nil {
		return fmt.Errorf("report the initiator names of this node to the cluster: %w", err)
	}
	n.last = q
	return nil
}

// scan reads the machine's sessions, configured names and addresses.
func (n *initiators) scan() (*ipc.Initiators, error) {
	logins, err := machine.Logins(n.root)
	if err != nil {
		return nil, err
	}
	found := &ipc.Initiators{Configured: machine.ConfiguredInitiators(n.root)}
	for _, l := range logins {
		found.Logins = append(found.Logins, ipc.Login(l))
	}
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}
	for _, a := range addresses {
		if x, ok := a.(*net.IPNet); ok && !x.IP.IsLoopback() {
			found.Addresses = append(found.Addresses, x.IP.String())
		}
	}
	return found, nil
}
