package storage

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// takeovers moves addresses to and from this node. Each address has a goroutine, so that neither a
// slow round of the worker nor another address delays its renewal. Before taking an address, the node
// probes the network to check that it is free, so the old node always releases it first.
type takeovers struct {
	mu   sync.Mutex
	list map[netip.Addr]*takeover
}

// takeover is the state of one address. takeovers.mu guards it.
type takeover struct {
	kick chan struct{}
	goal takeoverGoal
	held bool
	err  error

	// The following fields are for the mode rst.
	began env.Boot   // when the address's node was first seen to be out
	epoch uint64     // eviction epoch for began
	over  bool       // the address was held long enough, or its node is back
	moves []env.Boot // when the address was taken
}

// takeoverGoal is what the worker's last round has decided for an address.
type takeoverGoal struct {
	addressPlan
	reset   bool // the address has the mode rst
	removed bool // the address is no longer configured
}

const (
	// addressLifetime is how long the kernel keeps an address that is not renewed (SAFETY §4.19).
	addressLifetime = 3 * time.Second
	addressRenewal  = 500 * time.Millisecond
	// addressRetry is the interval between probes for an address that another machine still has.
	addressRetry = 50 * time.Millisecond
	// successorWait is how long the hosts of a released address are left waiting for its next holder.
	successorWait = time.Second
	// resetFor is how long the address of a lost node refuses connections. By then, connected
	// initiators have noticed, and the node may need its address to come back.
	resetFor = 20 * time.Second
	// The address of a node that is lost too often is not taken again for a while. A floating address
	// is never delayed, because its hosts have no other path to their volumes.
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
	return max(0, moves[len(moves)-1].Add(retry.Delay(movesWait, movesCount, n)).Sub(now))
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

// addressLink returns the link on which the worker takes its addresses.
func addressLink() floatingip.Link {
	if mutation.Off(mutation.AddressExpires) {
		return floatingip.Link{}
	}
	return floatingip.Link{Lifetime: addressLifetime}
}

// takeOver passes the round's decisions to the goroutines of the addresses. It does not block.
func (w *portalFeature) takeOver(ctx context.Context, want *desired, gate string) {
	s := &w.takeovers
	s.mu.Lock()
	defer s.mu.Unlock()
	goals := map[netip.Addr]takeoverGoal{}
	for _, r := range want.members.Members {
		for text, mode := range r.Takeover {
			a, err := netip.ParseAddr(text)
			if err != nil || mode != members.TakeoverReset || r.Name == want.node {
				continue
			}
			due := gate == "serving" && w.takeoverOf(ctx, a).resetsFor(r, w.clock.Now()) && nextActiveNode(want, r) == want.node
			goals[a] = takeoverGoal{addressPlan: addressPlan{keep: due, take: due}, reset: true}
		}
	}
	for _, p := range w.plans {
		goals[p.conf.Addr] = takeoverGoal{addressPlan: p}
	}
	for a := range s.list {
		if _, known := goals[a]; !known {
			goals[a] = takeoverGoal{removed: true}
		}
	}
	for a, goal := range goals {
		x := w.takeoverOf(ctx, a)
		if goal.keep != x.goal.keep || goal.take != x.goal.take || goal.removed {
			select {
			case x.kick <- struct{}{}:
			default:
			}
		}
		x.goal = goal
	}
}

// takeoverOf returns the state of an address, and starts its goroutine if the address is new. The
// caller holds takeovers.mu.
func (w *portalFeature) takeoverOf(ctx context.Context, a netip.Addr) *takeover {
	s := &w.takeovers
	if s.list == nil {
		s.list = map[netip.Addr]*takeover{}
	}
	if s.list[a] == nil {
		s.list[a] = &takeover{kick: make(chan struct{}, 1)}
		k := &addressKeeper{w: w, addr: a, state: s.list[a], log: w.log.With(zap.Stringer("address", a)), leftover: true}
		w.wg.Go(func() { k.run(ctx) })
	}
	return s.list[a]
}

// resetsFor reports whether connections to the address of the node r should be refused now.
func (x *takeover) resetsFor(r *members.Record, now env.Boot) bool {
	if r.Active() || r.EvictEpoch == 0 {
		x.epoch = 0
		return false
	}
	if x.epoch != r.EvictEpoch {
		x.epoch, x.began, x.over = r.EvictEpoch, now, false
	}
	x.over = x.over || now.Sub(x.began) > resetFor
	return !x.over
}

// addressKeeper is the goroutine of one address.
type addressKeeper struct {
	w     *portalFeature
	addr  netip.Addr
	state *takeover
	log   *zap.Logger

	held       bool
	leftover   bool     // an earlier process may have left the address on this machine
	announceAt env.Boot // when to repeat the announcement, or 0
}

func (k *addressKeeper) run(ctx context.Context) {
	s := &k.w.takeovers
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			if k.held {
				k.publish(ctx, k.release(ctx))
			}
			return
		case <-timer.C:
		case <-k.state.kick:
		}
		s.mu.Lock()
		goal := k.state.goal
		if goal.removed && !k.held {
			delete(s.list, k.addr)
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()

		err := k.step(ctx, &goal)
		k.publish(ctx, err)
		if timer.Reset(addressRenewal); errors.Is(err, floatingip.ErrTaken) {
			timer.Reset(addressRetry)
		}
	}
}

// step takes, renews or releases the address.
func (k *addressKeeper) step(ctx context.Context, goal *takeoverGoal) error {
	gate := k.w.gate.State()
	// Without a node lease, the address stays only as long as the other replicas confirm its volumes.
	// The sessions then survive a leader election, but a node that is cut off makes way for its successor.
	confirmed := len(goal.gates) > 0 && !slices.ContainsFunc(goal.gates, func(g *VolumeGate) bool {
		return !g.admitsWrites(k.w.clock.Now())
	})
	switch {
	case k.held && goal.keep && (gate == "serving" || gate == "orphaned" && confirmed):
		return k.renew(ctx, goal)
	case k.held:
		return k.release(ctx)
	case goal.take && gate == "serving":
		return k.take(ctx, goal)
	case k.leftover:
		err := floatingip.Drop(k.addr)
		k.leftover = err != nil
		if err == nil {
			k.resetClients(false)
		}
		return err
	}
	return nil
}

func (k *addressKeeper) take(ctx context.Context, goal *takeoverGoal) error {
	s := &k.w.takeovers
	s.mu.Lock()
	wait := takeoverDelay(k.state.moves, k.w.clock.Now())
	s.mu.Unlock()
	if goal.reset && wait > 0 {
		return fmt.Errorf("the address has moved too often, so the takeover is delayed by %v", wait.Round(time.Second))
	}
	k.leftover = true // Take may fail after it has added the address
	err := addressLink().Take(ctx, k.addr)
	if err != nil {
		return err
	}
	k.held, k.leftover, k.announceAt = true, false, k.w.clock.Now().Add(floatingip.AnnounceInterval)
	k.log.Info("took over a floating portal address")
	k.resetClients(true)
	if goal.reset {
		s.mu.Lock()
		k.state.moves = append(k.state.moves, k.w.clock.Now())
		s.mu.Unlock()
	}
	return nil
}

func (k *addressKeeper) renew(ctx context.Context, goal *takeoverGoal) error {
	link := addressLink()
	if goal.reset && errors.Is(link.Taken(ctx, k.addr), floatingip.ErrTaken) {
		k.log.Info("releasing a floating portal address because its home node is back")
		s := &k.w.takeovers
		s.mu.Lock()
		k.state.over, k.state.goal.take = true, false
		s.mu.Unlock()
		return k.release(ctx)
	}
	present, err := link.Renew(k.addr)
	switch {
	case err != nil:
		return err
	case !present:
		k.log.Warn("a floating portal address has expired or was removed by another process")
		return k.release(ctx)
	case k.announceAt != 0 && k.w.clock.Now() >= k.announceAt:
		k.announceAt = 0
		return link.Announce(k.addr)
	}
	return nil
}

// release closes the sessions at the address and then drops it (SAFETY §4.17). The hosts are notified
// as soon as another node responds for the address.
func (k *addressKeeper) release(ctx context.Context) error {
	notify := k.w.srv.LeaveAddress(k.addr)
	err := floatingip.Drop(k.addr)
	if err != nil {
		notify()
		return err
	}
	k.held = false
	k.log.Info("released a floating portal address")
	k.w.wg.Go(func() {
		defer k.resetClients(false)
		defer notify()
		ctx, cancel := context.WithTimeout(ctx, successorWait)
		defer cancel()
		for ctx.Err() == nil {
			if (floatingip.Link{}).Taken(ctx, k.addr) != nil {
				return
			}
		}
	})
	return nil
}

// resetClients makes the initiators on this node reconnect after the address has arrived here or has left.
func (k *addressKeeper) resetClients(arrived bool) {
	if has, err := floatingip.Has(k.addr); err != nil || has != arrived { // the address has moved again
		return
	}
	if err := floatingip.ResetClients(k.addr, arrived); err != nil {
		k.log.Warn("the initiators on this node will notice the move of the address only at their timeout", zap.Error(err))
	}
}

// publish records the result of a step for the worker's report.
func (k *addressKeeper) publish(ctx context.Context, err error) {
	s, x := &k.w.takeovers, k.state
	s.mu.Lock()
	defer s.mu.Unlock()
	newError := err != nil && (x.err == nil || x.err.Error() != err.Error())
	if newError && ctx.Err() == nil {
		k.log.Warn("cannot move a floating portal address yet", zap.Error(err))
	}
	if newError || x.held != k.held || err == nil && x.err != nil {
		k.w.wake()
	}
	x.held, x.err = k.held, err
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
		if x.goal.reset {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// reports returns the addresses that this node holds or cannot take, for the control process.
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
