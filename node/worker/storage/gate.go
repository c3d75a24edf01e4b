package storage

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/target"
)

// NodeGate decides whether the node may serve I/O at all. It is open while the node lease is valid,
// and for T_orphan afterward for commands of existing sessions (SAFETY §2, two leases). Then the
// gate closes and its incarnation increases. The caller of Tick must reset every session, because a
// command read under one lease must not run under a later one.
//
//	shut --Extend--> serving --lease end--> orphaned --T_orphan--> shut
//	                    ^------Extend-----------'
type NodeGate struct {
	clock  env.Clock
	orphan time.Duration

	// Every command reads these fields without the lock. Writers hold the lock.
	inc  atomic.Uint64 // incremented on every open and close; odd = open
	end  atomic.Int64  // node lease end, env.Boot
	over atomic.Int64  // end + T_orphan

	mu struct {
		sync.Mutex
		node uint64 // incarnation of the node under which the gate opened
	}
}

// NewNodeGate returns a closed gate.
func NewNodeGate(c env.Clock, orphan time.Duration) *NodeGate {
	return &NodeGate{clock: c, orphan: orphan}
}

// Extend applies a lease. The expiry time never moves backward. Extend returns true if the node's
// incarnation changed while the gate was open, and the caller must then reset sessions.
func (g *NodeGate) Extend(end env.Boot, node uint64) (reset bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	open := g.inc.Load()&1 == 1
	if open && node != g.mu.node {
		g.inc.Add(1)
		open, reset = false, true
	}
	if int64(end) > g.end.Load() {
		g.over.Store(int64(end.Add(g.orphan)))
		g.end.Store(int64(end))
	}
	if !open && g.clock.Now() < env.Boot(g.end.Load()) {
		g.mu.node = node
		g.inc.Add(1)
	}
	return reset
}

// Node returns the node incarnation for which the gate was last opened.
func (g *NodeGate) Node() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.node
}

// Tick closes the gate if the lease and the orphan time have expired. It returns true once per
// closing.
func (g *NodeGate) Tick() (shut bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inc.Load()&1 == 1 && g.expired(g.clock.Now()) {
		g.inc.Add(1)
		return true
	}
	return false
}

// Shut closes the gate immediately, regardless of the lease.
func (g *NodeGate) Shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inc.Load()&1 == 1 {
		g.inc.Add(1)
	}
}

func (g *NodeGate) expired(now env.Boot) bool {
	return now >= env.Boot(g.over.Load()) && !mutation.Off(mutation.GateShutsAtLeaseEnd)
}

// State returns the state for reports: serving, orphaned or shut.
func (g *NodeGate) State() string {
	now := g.clock.Now()
	switch {
	case g.inc.Load()&1 == 0 || g.expired(now):
		return "shut"
	case now >= env.Boot(g.end.Load()):
		return "orphaned"
	}
	return "serving"
}

// Next returns the time until the gate's next timed state change, at most one second.
func (g *NodeGate) Next() time.Duration {
	d := time.Second
	now := g.clock.Now()
	for _, at := range []int64{g.end.Load(), g.over.Load()} {
		if left := env.Boot(at).Sub(now); left > 0 && left < d {
			d = left
		}
	}
	return d
}

// LeaseEnd returns the time at which the node lease expires.
func (g *NodeGate) LeaseEnd() env.Boot { return env.Boot(g.end.Load()) }

// Incarnation returns the value that a session records when it is admitted.
func (g *NodeGate) Incarnation() target.Incarnation { return target.Incarnation(g.inc.Load()) }

// Now returns the current time.
func (g *NodeGate) Now() env.Boot { return g.clock.Now() }

// Enter checks whether a session admitted under in may run a command or send its status.
func (g *NodeGate) Enter(in target.Incarnation, op target.Op, now env.Boot) error {
	inc := g.inc.Load()
	if inc&1 == 0 || target.Incarnation(inc) != in || g.expired(now) {
		return target.ErrReset
	}
	if now < env.Boot(g.end.Load()) {
		return nil
	}
	// The node is orphaned. Existing sessions continue, but logins, reservation changes and
	// configuration changes are refused.
	switch op {
	case target.OpLogin, target.OpReserve, target.OpConfig:
		return target.ErrUnsure
	}
	return nil
}

// VolumeGate decides whether the node may serve one volume. It combines the node's gate with the
// current role of the local replica.
type VolumeGate struct {
	node *NodeGate
	own  atomic.Uint64 // incremented when started commands may no longer get a status

	role atomic.Pointer[Role]
	in   atomic.Int64 // commands between Enter and Leave
	// suspended is set while an evicted node may still have I/O in flight here although its fence
	// is closed. held is set when the volume is about to be handed over.
	suspended, held atomic.Bool

	drained chan struct{} // receives a token when in drops to zero
}

// Access is the access state of a volume's port on this node.
type Access uint8

// The access states.
const (
	Standby     Access = iota // another node serves the volume, or could
	Transition                // this node is starting or ceasing to serve it
	Serving                   // this node serves it
	Unavailable               // the local replica is out of sync or unusable
)

// Role describes what the local replica of a volume may currently do.
type Role struct {
	Access Access
	// Lease is the incarnation of the volume lease under which this node serves. Valid checks that
	// the lease is still valid, meaning that the other in-sync replicas confirm it. That
	// confirmation is also what permits serving without a node lease. A nil Valid means always
	// valid.
	Lease uint64
	Valid func(lease uint64, now env.Boot) error
	// Handing is set during a handover. Commands that have started may still complete.
	Handing bool
	// WritesWait is set while fewer replicas are in sync than the volume requires (SAFETY §1.56).
	WritesWait bool
	// Primary and Epoch come from the volume's record and are used for reservation changes.
	Primary bool
	Epoch   uint64
}

func (r *Role) valid(now env.Boot) bool { return r.Valid == nil || r.Valid(r.Lease, now) == nil }

// NewVolumeGate returns a gate that admits no I/O until SetRole is called.
func NewVolumeGate(n *NodeGate) *VolumeGate {
	g := &VolumeGate{node: n, drained: make(chan struct{}, 1)}
	g.role.Store(&Role{})
	return g
}

// SetRole installs the role of the local replica. It returns true if sessions must be reset, so
// that no command read under one lease runs under a later one and started commands get no status
// (SAFETY §1.2 and §1.15). Sessions survive a handover, because all started commands have completed
// before it.
func (g *VolumeGate) SetRole(r Role) (reset bool) {
	old := g.role.Swap(&r)
	graceful := r.Handing || g.held.Load() && g.in.Load() == 0
	if r.Access != Serving || r.Lease != old.Lease {
		g.held.Store(false) // the new role takes over from the hold
	}
	switch {
	case old.Access != Serving, r.Access == Serving && r.Lease == old.Lease:
		return false
	case graceful:
		return false
	}
	g.own.Add(1)
	return true
}

// Incarnation returns the node's and the volume's incarnations combined.
func (g *VolumeGate) Incarnation() target.Incarnation {
	return g.node.Incarnation()<<32 | target.Incarnation(uint32(g.own.Load()))
}

// Now returns the current time.
func (g *VolumeGate) Now() env.Boot { return g.node.Now() }

// Enter checks whether a command may start. It returns target.ErrUnsure if this node cannot run the
// command now but may be able to soon.
func (g *VolumeGate) Enter(in target.Incarnation, op target.Op, now env.Boot) error {
	g.in.Add(1)
	err := g.enter(in, op, now)
	if err != nil {
		g.leave()
	}
	return err
}

func (g *VolumeGate) enter(in target.Incarnation, op target.Op, now env.Boot) error {
	if err := g.check(in, op, now); err != nil || op == target.OpInquire {
		return err
	}
	if g.suspended.Load() && !mutation.Off(mutation.CutPendingSuspends) {
		return target.ErrUnsure
	}
	if acceptedOnStandby(op) {
		return nil
	}
	switch r := g.role.Load(); {
	case r.Access == Standby:
		return target.ErrStandby
	case r.Access == Unavailable:
		return target.ErrUnavailable
	case r.Access == Transition, g.held.Load(), !r.valid(now),
		r.WritesWait && (op == target.OpWrite || op == target.OpFlush):
		return target.ErrUnsure
	}
	return nil
}

// admitsWrites reports whether the local replica would run a write now, if the node's gate is open.
func (g *VolumeGate) admitsWrites(now env.Boot) bool {
	r := g.role.Load()
	return r.Access == Serving && !g.held.Load() && !g.suspended.Load() && r.valid(now)
}

// acceptedOnStandby reports whether every node with a replica accepts op. That is true of logins and of
// reservation requests, which the Raft log decides and the primary applies.
func acceptedOnStandby(op target.Op) bool { return op == target.OpLogin || op == target.OpReserve }

// Suspend blocks or unblocks new commands. Commands that have already entered complete normally.
func (g *VolumeGate) Suspend(on bool) { g.suspended.Store(on) }

// Hold is like Suspend, for a handover. The hold lasts until a non-serving role is installed.
func (g *VolumeGate) Hold(on bool) { g.held.Store(on) }

// handsOver reports whether a handover has stopped the volume's commands.
func (g *VolumeGate) handsOver() bool { return g.held.Load() || g.role.Load().Handing }

// drain waits until no command is inside the gate, for at most limit.
func (g *VolumeGate) drain(ctx context.Context, limit time.Duration) {
	t := time.NewTimer(limit)
	defer t.Stop()
	for g.in.Load() != 0 {
		select {
		case <-g.drained:
		case <-t.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// Leave completes a command and checks whether its status may be sent.
func (g *VolumeGate) Leave(in target.Incarnation, op target.Op, now env.Boot) error {
	err := g.check(in, op, now)
	if err == nil && op != target.OpInquire && !acceptedOnStandby(op) {
		if r := g.role.Load(); r.Access != Serving && !r.Handing || !r.valid(now) {
			err = target.ErrReset
		}
	}
	g.leave()
	return err
}

func (g *VolumeGate) leave() {
	if g.in.Add(-1) == 0 {
		select {
		case g.drained <- struct{}{}:
		default:
		}
	}
}

func (g *VolumeGate) check(in target.Incarnation, op target.Op, now env.Boot) error {
	if uint32(in) != uint32(g.own.Load()) {
		return target.ErrReset
	}
	return g.node.Enter(in>>32, op, now)
}
