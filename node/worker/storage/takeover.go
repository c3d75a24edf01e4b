package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// takeovers moves portal addresses to and from this node. The records determine which node should
// hold an address. Before taking an address, the node probes the network to check that it is free,
// so the old node always releases it first.
type takeovers struct {
	mu   sync.Mutex
	busy bool
	list map[netip.Addr]*takeover
}

// takeover is the state of one address.
type takeover struct {
	mode  string
	held  bool
	err   error
	began env.Boot   // mode rst: when its node was first seen to be out
	epoch uint64     // eviction epoch for began
	over  bool       // mode rst: held long enough, or its node is back
	moves []env.Boot // when it was taken
}

const (
	// resetFor is how long the address of a lost node refuses connections. By then, connected
	// initiators have noticed, and the node may need its address to come back.
	resetFor = 20 * time.Second
	// An address that moves too often is not taken again for a while, because network neighbors and
	// initiators need time to follow.
	movesFree  = 3
	movesWait  = 10 * time.Second
	movesCount = 10 * time.Minute
)

// takeoverDelay returns how long to wait before taking an address again, given its moves within movesCount.
func takeoverDelay(moves []env.Boot, now env.Boot) time.Duration {
	moves = slices.DeleteFunc(slices.Clone(moves), func(at env.Boot) bool { return now.Sub(at) > movesCount })
	n := len(moves) - movesFree
	if n < 0 {
		return 0
	}
	return max(0, moves[len(moves)-1].Add(min(movesWait<<min(n, 10), movesCount)).Sub(now))
}

// holder returns the node that should hold a floating address configured on home, or "" if there is
// none. It picks the active node that serves the most exported volumes, so that single-path
// initiators find those volumes active there.
func holder(want *desired, home string) (node string) {
	serves := map[string]int{}
	for _, t := range want.storage.Targets {
		for _, l := range t.LUNs {
			if v := want.storage.Volumes[l.Volume]; v != nil && v.State == fsmstorage.Ready {
				serves[v.Config.Primary]++
			}
		}
	}
	for _, r := range want.members.List() { // in order of their index
		if !r.Active() || !r.Roles.Storage {
			continue
		}
		if node == "" || serves[r.Name] > serves[node] || serves[r.Name] == serves[node] && r.Name == home {
			node = r.Name
		}
	}
	return node
}

// nextActiveNode returns the next active node, which refuses connections on behalf of a node that is out.
func nextActiveNode(want *desired, of *members.Record) (node string) {
	best := 0
	for _, r := range want.members.List() {
		if !r.Active() || !r.Roles.Storage {
			continue
		}
		d := r.Index - of.Index
		if d < 0 {
			d += 1 << 20
		}
		if node == "" || d < best {
			node, best = r.Name, d
		}
	}
	return node
}

// takeOver starts moving addresses to the right nodes. It does not block.
func (w *portalFeature) takeOver(ctx context.Context, want *desired, gate string) {
	s := &w.takeovers
	s.mu.Lock()
	defer s.mu.Unlock()
	now := w.clock.Now()
	shall := map[netip.Addr]bool{}
	known := map[netip.Addr]bool{}
	for _, r := range want.members.Members {
		for text, mode := range r.Takeover {
			a, err := netip.ParseAddr(text)
			if err != nil || mode == members.TakeoverReset && r.Name == want.node {
				continue // this node's own address
			}
			known[a] = true
			x := s.list[a]
			if x == nil {
				if s.list == nil {
					s.list = map[netip.Addr]*takeover{}
				}
				x = &takeover{}
				s.list[a] = x
			}
			x.mode = mode
			switch {
			case gate != "serving":
			case mode == members.TakeoverServe:
				shall[a] = holder(want, r.Name) == want.node
			case r.Active() || r.EvictEpoch == 0:
				x.epoch = 0
			default:
				if x.epoch != r.EvictEpoch {
					x.epoch, x.began, x.over = r.EvictEpoch, now, false
				}
				x.over = x.over || now.Sub(x.began) > resetFor
				shall[a] = !x.over && nextActiveNode(want, r) == want.node
			}
		}
	}
	if s.busy || len(s.list) == 0 {
		return
	}
	s.busy = true
	todo := maps.Clone(s.list)
	w.wg.Go(func() {
		again := false
		for a, x := range todo {
			again = w.place(ctx, a, x, shall[a]) || again
		}
		s.mu.Lock()
		for a := range todo {
			if !known[a] {
				delete(s.list, a)
			}
		}
		s.mu.Unlock()
		if again {
			_ = w.clock.Sleep(ctx, 100*time.Millisecond)
		}
		s.mu.Lock()
		s.busy = false
		s.mu.Unlock()
		if again {
			w.checkAll()
		}
	})
}

// place takes or drops one address. It reports whether to retry soon.
func (w *portalFeature) place(ctx context.Context, a netip.Addr, x *takeover, shall bool) (again bool) {
	s := &w.takeovers
	s.mu.Lock()
	held, mode, wait := x.held, x.mode, takeoverDelay(x.moves, w.clock.Now())
	s.mu.Unlock()
	log := w.log.With(zap.Stringer("address", a), zap.String("mode", mode))
	var err error
	switch {
	case !shall: // also drops an address taken by an earlier process
		if err = floatingip.Drop(a); err == nil && held {
			log.Info("released a floating portal address")
		}
		held = held && err != nil
	case held && mode == members.TakeoverReset:
		if err = (floatingip.Link{}).Taken(ctx, a); errors.Is(err, floatingip.ErrTaken) {
			log.Info("releasing a floating portal address because its home node is back")
			s.mu.Lock()
			x.over = true
			s.mu.Unlock()
			err = floatingip.Drop(a)
			held = err != nil
		}
	case held:
	case wait > 0:
		err = fmt.Errorf("the address has moved too often, so the takeover is delayed by %v", wait.Round(time.Second))
	default:
		if err = (floatingip.Link{}).Take(ctx, a); err == nil {
			held = true
			log.Info("took over a floating portal address")
			s.mu.Lock()
			x.moves = append(x.moves, w.clock.Now())
			s.mu.Unlock()
			w.wg.Go(func() {
				if w.clock.Sleep(ctx, floatingip.AnnounceInterval) != nil {
					return
				}
				if err := (floatingip.Link{}).Announce(a); err != nil {
					log.Warn("cannot repeat the ARP or NDP announcement of a floating portal address", zap.Error(err))
				}
			})
		}
		again = errors.Is(err, floatingip.ErrTaken)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil && (x.err == nil || x.err.Error() != err.Error()) && ctx.Err() == nil {
		log.Warn("cannot move a floating portal address yet", zap.Error(err))
	}
	x.held, x.err = held, err
	return again
}

// dropAll drops every held address when this process stops.
func (s *takeovers) dropAll(log *zap.Logger) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for a, x := range s.list {
		if x.held {
			if err := floatingip.Drop(a); err != nil {
				log.Error("cannot release a floating portal address", zap.Error(err))
			}
		}
	}
}

// any reports whether there are addresses to manage.
func (s *takeovers) any() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.list) > 0
}

// refused returns the addresses at which this node refuses connections. It holds them only so that
// initiators notice that the original node is gone.
func (s *takeovers) refused() (out []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for a, x := range s.list {
		if x.mode == members.TakeoverReset {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// reports returns the addresses that this node holds or should hold, for the control process.
func (s *takeovers) reports(node string) (out []api.Portal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for a, x := range s.list {
		if !x.held && x.err == nil {
			continue
		}
		p := api.Portal{Node: node, Address: a.String(), From: "takeover", State: "open"}
		if x.err != nil {
			p.State, p.Error = "failed", x.err.Error()
		}
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b api.Portal) int {
		return netip.MustParseAddr(a.Address).Compare(netip.MustParseAddr(b.Address))
	})
	return out
}

// floats returns the portals on floating addresses. Every node listens on them before it may take
// the address.
func (w *portalFeature) floats(want *desired, ports []netip.AddrPort) (out []netip.AddrPort) {
	if len(ports) == 0 {
		return nil
	}
	for _, r := range want.members.Members {
		for text, mode := range r.Takeover {
			a, err := netip.ParseAddr(text)
			if p := netip.AddrPortFrom(a, ports[0].Port()); err == nil && mode == members.TakeoverServe &&
				!(addedPortal{p}).covered(ports) {
				out = append(out, p)
			}
		}
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	return slices.Compact(out)
}
