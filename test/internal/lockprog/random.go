package lockprog

import (
	"fmt"
	"math/rand/v2"

	"github.com/blockhouse-san/blockhouse/dlm/core"
)

// Program is a sequence of steps and their outcomes in dlm/core.
type Program struct {
	Seed  uint64
	Steps []Step
	Ours  []Outcome
}

// New generates the program for a seed. It has the given number of random steps, followed by steps
// that unlock all remaining locks.
func New(seed uint64, steps int) (*Program, error) {
	m, err := NewOurs()
	if err != nil {
		return nil, err
	}
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 24)), seed: seed, p: NewPlayer(m)}
	out := &Program{Seed: seed}
	for len(out.Steps) < steps || g.pick(alive) >= 0 {
		s := g.step()
		if len(out.Steps) >= steps { // final phase: unlock everything that is still held
			s = g.unlock(g.pick(alive))
		}
		o, err := g.p.Do(s)
		if err != nil {
			return nil, fmt.Errorf("program %d, step %d: %w", seed, len(out.Steps), err)
		}
		out.Steps, out.Ours = append(out.Steps, s), append(out.Ours, o)
	}
	return out, nil
}

// generator chooses steps.
type generator struct {
	*rand.Rand
	seed   uint64
	p      *Player
	writes int
}

const (
	resources = 3
	most      = 14 // locks at a time
)

func (g *generator) in(percent int) bool { return g.IntN(100) < percent }

func (g *generator) resource() string { return fmt.Sprintf("%d-%d", g.seed, g.IntN(resources)) }

// pick returns a random lock for which fits is true, or -1 if there is none.
func (g *generator) pick(fits func(*claim) bool) int {
	var all []int
	for i, c := range g.p.claims {
		if !c.gone && fits(c) {
			all = append(all, i)
		}
	}
	if len(all) == 0 {
		return -1
	}
	return all[g.IntN(len(all))]
}

func alive(c *claim) bool { return !c.left }
func waits(c *claim) bool { return !c.left && c.wants != core.None }
func calm(c *claim) bool  { return !c.left && c.wants == core.None }
func left(c *claim) bool  { return c.left }

func (g *generator) step() Step {
	live, stuck := 0, 0
	for _, c := range g.p.claims {
		if !c.gone {
			live++
			if waits(c) {
				stuck++
			}
		}
	}
	turn := g.IntN(100)
	switch {
	case turn < 2:
		if process := g.IntN(Processes); g.ends(process) {
			return Step{Op: Exit, Process: process}
		}
	case turn < 5 && g.pick(left) >= 0:
		return Step{Op: Purge, Process: g.p.claims[g.pick(left)].process}
	case turn < 11 && g.pick(left) >= 0:
		return g.adopt()
	case turn < 18 && g.pick(waits) >= 0:
		return g.cancel(g.pick(waits))
	case turn < 19 && g.pick(alive) >= 0:
		return g.cancel(g.pick(alive))
	case turn < 20 && g.pick(waits) >= 0:
		return g.convert(g.pick(waits)) // refused because the lock is busy
	case turn < 30 && live > 4, live >= most, stuck > 5:
		if i := g.pick(alive); i >= 0 {
			return g.unlock(i)
		}
	case turn < 65 && g.pick(calm) >= 0:
		return g.convert(g.pick(calm))
	}
	return g.lock()
}

// ends reports whether the process can exit now without its pending requests invalidating the
// comparison. The kernel has two quirks here. It releases a process's locks one by one, so
// releasing one lock can grant another that is released or orphaned a moment later
// (dlm_clear_proc_locks in fs/dlm/lock.c). It also corrupts its own state if it orphans a lock that
// is not granted yet, because orphan_proc_lock and do_purge then release the lock twice.
func (g *generator) ends(process int) bool {
	return g.pick(func(c *claim) bool {
		return waits(c) && c.process == process && (c.held == core.None && c.flags&core.Persistent != 0 ||
			g.pick(func(o *claim) bool { return o != c && !o.left && o.process == process && o.name == c.name }) >= 0)
	}) < 0
}

func (g *generator) mode() core.Mode { return core.Mode(g.IntN(int(core.EX) + 1)) }

// block returns the value block that the process passes with its next operation on the lock. A
// holder that may write usually writes a new value.
func (g *generator) block(c *claim) []byte {
	if c.value == nil || c.held < core.PW || g.in(25) {
		return c.value
	}
	g.writes++
	b := make([]byte, ValueLen)
	copy(b, fmt.Sprintf("value %d", g.writes))
	return b
}

func (g *generator) lock() Step {
	s := Step{Op: Lock, Process: g.IntN(Processes), Lock: len(g.p.claims), Name: g.resource(), Mode: g.mode()}
	if g.in(75) {
		s.Flags |= core.ValBlk
		s.Value = make([]byte, ValueLen)
	}
	if g.in(25) {
		s.Flags |= core.Persistent
	}
	switch turn := g.IntN(100); {
	case turn < 20:
		s.Flags |= core.NoQueue
		if g.in(50) {
			s.Flags |= core.NoQueueBast
		}
	case turn < 27:
		s.Flags |= core.Expedite
		if g.in(90) {
			s.Mode = core.NL // any other mode is refused
		}
	case turn < 28:
		s.Flags |= core.QueCvt // refused
	default:
		s.Flags |= g.order(s.Name, s.Mode, nil)
	}
	return s
}

// order returns random flags that change the grant order or the granted mode. It omits them in
// three cases in which the kernel misbehaves (fs/dlm/lock.c):
//   - A request that could be granted as soon as it is queued keeps waiting until something else
//     happens on the resource.
//   - A lock that is held in a stronger mode than the alternate mode loses the stronger mode
//     (can_be_granted).
//   - A conversion that another node grants in the alternate mode is treated as granted in the
//     requested mode (__receive_convert_reply).
func (g *generator) order(name string, mode core.Mode, c *claim) core.Flags {
	waits := g.pick(func(o *claim) bool { return o != c && o.name == name && !o.held.Compatible(mode) }) >= 0
	loses := func(other core.Mode) bool {
		return c != nil && (c.held != other && c.held.Covers(other) || g.p.masters[name] != Node(c.process))
	}
	switch turn := g.IntN(100); {
	case turn < 8 && !loses(core.PR):
		return core.AltPR
	case turn >= 8 && turn < 16 && !loses(core.CW):
		return core.AltCW
	case turn >= 16 && turn < 24 && waits:
		return core.HeadQue
	case turn >= 24 && turn < 32 && waits:
		return core.NoOrder
	}
	return 0
}

func (g *generator) adopt() Step {
	c := g.p.claims[g.pick(left)]
	s := Step{Op: Adopt, Process: c.process, Lock: len(g.p.claims), Name: c.name, Mode: c.held, Flags: core.Orphan}
	if g.in(20) {
		s.Mode = g.mode()
	}
	if g.in(40) {
		s.Process = g.IntN(Processes) // the other node does not have this orphan
	}
	if g.in(50) {
		s.Flags |= core.Persistent
	}
	return s
}

func (g *generator) convert(i int) Step {
	c := g.p.claims[i]
	s := Step{Op: Convert, Process: c.process, Lock: i, Mode: g.mode(), Flags: core.ConvertOp}
	if c.value != nil && g.in(85) {
		s.Flags |= core.ValBlk
		if g.in(7) {
			s.Flags |= core.IvValBlk
		}
		s.Value = g.block(c)
	} else {
		s.Value = c.value
	}
	if c.flags&core.Persistent != 0 != g.in(10) {
		s.Flags |= core.Persistent
	}
	switch turn := g.IntN(100); {
	case turn < 20:
		s.Flags |= core.NoQueue
		if g.in(50) {
			s.Flags |= core.NoQueueBast
		}
	case turn < 45:
		s.Flags |= core.ConvDeadlk
	case turn < 50:
		s.Flags |= core.NoDlckWt
	default:
		s.Flags |= g.order(c.name, s.Mode, c)
	}
	if c.held < s.Mode && g.in(25) || g.in(1) {
		s.Flags |= core.QueCvt
	}
	return s
}

func (g *generator) unlock(i int) Step {
	c := g.p.claims[i]
	s := Step{Op: Unlock, Process: c.process, Lock: i, Value: c.value}
	if c.value != nil && g.in(85) {
		s.Flags |= core.ValBlk
		s.Value = g.block(c)
	}
	if g.in(7) {
		s.Flags |= core.IvValBlk
	}
	if g.in(15) {
		s.Flags |= core.ForceUnlock
	}
	return s
}

func (g *generator) cancel(i int) Step {
	return Step{Op: Cancel, Process: g.p.claims[i].process, Lock: i, Flags: core.CancelOp}
}
