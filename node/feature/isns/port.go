package isns

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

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
		if err := s.open(ctx); err != nil && ctx.Err() == nil {
			s.setPortState(nodeReport{Error: err.Error()})
			_ = s.Clock.Sleep(ctx, time.Second)
		}
	}
}

func (s *server) setPortState(w nodeReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.port = w
}

// open serves iSNS until it is disabled or the listen addresses change.
func (s *server) open(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var all []net.Listener
	defer func() {
		for _, l := range all {
			_ = l.Close()
		}
	}()
	at := s.listenAddresses()
	for _, a := range at {
		l, err := (&net.ListenConfig{Control: freeBind}).Listen(ctx, "tcp", a)
		if err != nil {
			return fmt.Errorf("listen on iSNS port %d: %w", wire.Port, err)
		}
		all = append(all, l)
	}
	s.setPortState(nodeReport{Open: true})
	s.Log.Info("iSNS server listening", zap.Int("port", wire.Port))

	var wg sync.WaitGroup
	srv := &isns.Server{Answer: s.answer, Undecodable: s.logUndecodable}
	for _, l := range all {
		wg.Go(func() {
			defer cancel()
			if err := srv.Serve(ctx, l); err != nil {
				s.Log.Warn("iSNS listener failed", zap.Error(err))
			}
		})
	}
	for ctx.Err() == nil {
		_, _, next := s.Cluster().Changed()
		if !s.settings().On || !slices.Equal(s.listenAddresses(), at) {
			break
		}
		select {
		case <-next:
		case <-ctx.Done():
		}
	}
	cancel()
	wg.Wait()
	return nil
}

// freeBind allows a socket to bind to an address that the node does not have yet. The address may
// move here from another node, or belong to a network that starts later.
func freeBind(_, _ string, c syscall.RawConn) error {
	var err error
	return errors.Join(c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1)
	}), err)
}

// listenAddresses returns the addresses on which this node serves iSNS. They are the addresses of
// its iSCSI portals and the takeover addresses that follow volumes from node to node.
func (s *server) listenAddresses() []string {
	at := slices.Clone(s.Config.Listen.ISCSI)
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
