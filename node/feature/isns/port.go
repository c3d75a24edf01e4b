package isns

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// serve keeps the iSNS port open while iSNS is enabled.
func (s *server) serve(ctx context.Context) {
	if !s.Config.Roles.Storage {
		return
	}
	for ctx.Err() == nil {
		_, _, next := s.Cluster().Changed()
		if !s.CaughtUp() || !s.settings().On {
			s.setPortState(nodeReport{})
			select {
			case <-next:
			case <-time.After(time.Second): // catching up does not signal a change
			case <-ctx.Done():
			}
			continue
		}
		s.open(ctx)
	}
}

func (s *server) setPortState(w nodeReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.port = w
}

// open serves iSNS until it is disabled or the listen addresses change. An address that cannot be
// opened is tried again every second, and does not close the others.
func (s *server) open(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	at := s.listenAddresses()
	closed := at
	srv := &isns.Server{Answer: s.answer, Undecodable: s.logUndecodable}
	for ctx.Err() == nil {
		_, _, next := s.Cluster().Changed()
		if !s.settings().On || !slices.Equal(s.listenAddresses(), at) {
			return
		}
		var opened []net.Listener
		var report nodeReport
		opened, closed, report = listenOn(ctx, closed)
		s.setPortState(report)
		for _, l := range opened {
			s.Log.Info("iSNS server listening", zap.Stringer("address", l.Addr()))
			wg.Go(func() {
				defer cancel()
				defer l.Close()
				if err := srv.Serve(ctx, l); err != nil {
					s.Log.Warn("iSNS listener failed", zap.Error(err))
				}
			})
		}
		var again <-chan time.Time
		if len(closed) > 0 {
			again = time.After(time.Second)
		}
		select {
		case <-next:
		case <-again:
		case <-ctx.Done():
		}
	}
}

// listenOn opens as many of the addresses as it can, and returns the others in closed. The node need not have an
// address yet, because it may move here from another node, or belong to a network that starts later.
func listenOn(ctx context.Context, at []string) (opened []net.Listener, closed []string, state nodeReport) {
	for _, a := range at {
		l, err := freebind.Listen(ctx, a)
		if err != nil {
			closed, state.Error = append(closed, a), fmt.Sprintf("listen on iSNS port %d: %v", wire.Port, err)
			continue
		}
		opened = append(opened, l)
	}
	state.Open = len(closed) == 0
	return opened, closed, state
}

// listenAddresses returns the addresses on which this node serves iSNS. They are the addresses of
// its iSCSI portals and the takeover addresses that follow volumes from node to node.
func (s *server) listenAddresses() []string {
	at := slices.Clone(s.Workers.Listen(s.Config.Listen).ISCSI)
	s.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Name == s.Self().Node {
				at = append(at, r.Portals...)
			}
			for _, a := range slices.Sorted(maps.Keys(r.Takeover)) {
				if r.Takeover[a] == members.TakeoverServe {
					at = append(at, a)
				}
			}
		}
	})
	return addresses(at)
}

// addresses returns the iSNS listen addresses for the given iSCSI portals. A wildcard address
// replaces the addresses that it covers, because they cannot be bound as well.
func addresses(portals []string) (out []string) {
	port := strconv.Itoa(wire.Port)
	for _, p := range portals {
		h, _, err := net.SplitHostPort(p)
		if err != nil {
			h = p
		}
		if a := net.JoinHostPort(h, port); !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	for _, all := range []string{":" + port, "[::]:" + port} {
		if slices.Contains(out, all) {
			return []string{all}
		}
	}
	if all := "0.0.0.0:" + port; slices.Contains(out, all) {
		out = slices.DeleteFunc(out, func(a string) bool { return a != all && a[0] != '[' })
	}
	return out
}
