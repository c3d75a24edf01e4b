// Package lockspace simulates the lockspaces of a cluster. It uses the real state machine, the real
// engine that every node runs (dlm/control), and lock managers that behave like the Linux DLM.
// Nodes open and close lockspaces, fail, and are evicted, fenced and readmitted. Workers are killed
// between any two calls, and their view of the Raft log lags behind.
//
// After each step, the simulation checks the guarantees of SAFETY §5.
package lockspace

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// Outcome is the result of a run.
type Outcome struct {
	Broken  string // the violated guarantee, or ""
	Trace   []string
	Changes uint64 // number of lockspace changes
	Deaths  int    // number of node evictions
	Kills   int    // number of workers killed in the middle of a step
}

const (
	nodes = 4
	steps = 600
)

var spaceNames = []string{"fs1", "fs2"}

type host struct {
	name   string
	id     int
	inc    uint64
	boot   int
	up     bool // its kernel is running, even if the node is evicted
	leased bool
	k      *kernel
	e      *control.Engine
	mem    control.Memory
	view   control.View
}

type world struct {
	rnd    *rand.Rand
	c      *machines.Cluster
	index  uint64
	uptime time.Duration
	now    time.Time
	hosts  []*host
	out    Outcome
	// dead contains the evicted incarnations that were in a lockspace, by lockspace and address.
	// None of them may be treated as having left cleanly.
	dead map[string]bool
}

// Run runs the simulation for one seed.
func Run(seed uint64) Outcome {
	w := &world{rnd: rand.New(rand.NewPCG(seed, 5)), now: time.Unix(1e9, 0), dead: map[string]bool{}}
	var err error
	if w.c, err = machines.New(zap.NewNop()); err != nil {
		panic(err)
	}
	w.found()
	for range steps {
		w.uptime += time.Second
		w.event()
		if w.out.Broken == "" {
			w.check()
		}
		if w.out.Broken != "" {
			return w.out
		}
	}
	w.settle()
	w.c.Read(func(v machines.View) { w.out.Changes = v.Locks.State().Last })
	return w.out
}

func (w *world) apply(c fsm.Command) error {
	b, err := fsm.Encode(c)
	if err != nil {
		panic(err)
	}
	w.index++
	r := w.c.ApplyEntry(w.index, b)
	if err := w.c.Err(); err != nil {
		panic(err)
	}
	return r.Err
}

func (w *world) must(c fsm.Command) {
	if err := w.apply(c); err != nil {
		panic(fmt.Sprintf("%T: %v", c, err))
	}
}

func (w *world) found() {
	one := func(i int) members.NewNode {
		n := fmt.Sprintf("n%d", i)
		return members.NewNode{Name: n, BootID: "b1", Format: 1, Roles: members.Roles{Host: true},
			Addresses: members.Addresses{Raft: fmt.Sprintf("10.0.0.%d:7421", i)}}
	}
	w.must(members.Bootstrap{Cluster: "c", UUID: "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", Node: one(1)})
	sum := strings.Repeat("ab", 32)
	w.must(members.TokenCreate{Now: w.now, ID: "t", SHA256: sum, Expires: w.now.Add(time.Hour), Uses: -1,
		Roles: members.Roles{Host: true}})
	for i := 2; i <= nodes; i++ {
		n := one(i)
		w.must(members.AddNode{Request: n.Name, Now: w.now, Token: "t", Proof: sum, Node: n})
		w.must(members.Admit{Now: w.now, Node: n.Name, BootID: "b1"})
	}
	for i := 1; i <= nodes; i++ {
		h := &host{name: fmt.Sprintf("n%d", i), id: i, inc: 1, boot: 1}
		w.hosts = append(w.hosts, h)
		w.boot(h)
	}
}

// boot gives a host a new kernel.
func (w *world) boot(h *host) {
	h.up, h.leased, h.k, h.mem = true, true, newKernel(), control.Memory{}
	w.work(h)
	w.learn(h)
}

// work starts a host's worker with the memory that the previous worker saved.
func (w *world) work(h *host) {
	h.k.budget = -1
	h.e = control.New(h.k, clone(h.mem), func(m control.Memory) error {
		if err := h.k.call(); err != nil {
			return err
		}
		h.mem = clone(m)
		return nil
	})
	if err := h.e.Resume(); err != nil {
		panic(err)
	}
}

func clone(m control.Memory) control.Memory {
	c := control.Memory{Comms: maps.Clone(m.Comms), Spaces: map[string]*control.Local{}}
	for n, l := range m.Spaces {
		d := *l
		d.Members = maps.Clone(l.Members)
		c.Spaces[n] = &d
	}
	return c
}

// addr returns a distinct address for each incarnation, so that a member in the kernel can be
// traced to its incarnation.
func addr(id int, inc uint64) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(inc >> 8), byte(inc), byte(id)})
}

// learn updates a host's view of the cluster state.
func (w *world) learn(h *host) {
	w.c.Read(func(v machines.View) {
		h.view = control.View{Node: h.name, Members: map[string]control.Member{}, Spaces: v.Locks.State().Spaces}
		for _, r := range v.Members.State().List() {
			if r.Active() {
				h.view.Members[r.Name] = control.Member{ID: r.Index, Incarnation: r.Incarnation,
					Addr: addr(r.Index, r.Incarnation)}
			}
		}
		h.view.Incarnation = h.view.Members[h.name].Incarnation
	})
}

func (w *world) log(format string, a ...any) {
	w.out.Trace = append(w.out.Trace, fmt.Sprintf(format, a...))
}

func (w *world) event() {
	h := w.hosts[w.rnd.IntN(len(w.hosts))]
	name := spaceNames[w.rnd.IntN(len(spaceNames))]
	switch n := w.rnd.IntN(100); {
	case !h.up || !w.active(h) && n < 20:
		w.fenceOrAdmit(h)
	case n < 45:
		w.learn(h)
		w.step(h)
	case n < 60: // step with a stale view
		w.step(h)
	case n < 75:
		h.k.recover(name, min(control.Granting, control.Status(w.rnd.IntN(16))))
	case n < 83:
		w.use(h, name)
	case n < 89: // kill the worker at some point in its next steps
		h.k.budget = w.rnd.IntN(25)
	case n < 92: // lose or regain the lease
		h.leased = !h.leased && w.active(h)
		w.step(h)
	case n < 95: // the node goes silent, and may or may not be dead
		if w.rnd.IntN(2) == 0 {
			w.log("%s dies", h.name)
			h.up = false
		}
		w.evict(h)
	}
}

// use opens or closes a lockspace, as mount and umount do.
func (w *world) use(h *host, name string) {
	tell := h.e.Opened
	switch s := h.k.spaces[name]; {
	case s == nil:
		w.log("%s opens %s", h.name, name)
		h.k.spaces[name] = &space{dirs: map[int]bool{}, memb: map[int]comm{}, waits: true}
	case s.waits || w.rnd.IntN(2) == 0:
		return
	default:
		w.log("%s closes %s", h.name, name)
		s.waits, s.closing = true, true
		tell = h.e.Closed
	}
	if err := tell(name); err != nil { // the kernel event stays queued for the next worker
		w.restart(h)
		tell = h.e.Opened
		if h.k.spaces[name].closing {
			tell = h.e.Closed
		}
		if err := tell(name); err != nil {
			w.broken("%s: %v", h.name, err)
		}
	}
}

func (w *world) restart(h *host) {
	w.log("the worker of %s is killed", h.name)
	w.out.Kills++
	w.work(h)
}

// step runs one engine step and applies the resulting requests to the log. Some requests are lost.
func (w *world) step(h *host) {
	h.view.Leased, h.view.Now = h.leased, w.uptime
	wishes, _, err := h.e.Step(h.view)
	w.closed(h)
	if errors.Is(err, errKilled) {
		w.restart(h)
		return
	}
	if err != nil {
		w.broken("%s: %v", h.name, err)
		return
	}
	if !h.leased {
		for name, s := range h.k.spaces {
			if s.running {
				w.broken("%s grants locks of %s without a lease", h.name, name)
			}
		}
	}
	for _, x := range wishes {
		if w.rnd.IntN(5) > 0 {
			w.wish(h, x)
		}
	}
}

// closed checks the lockspaces that a host has just closed. No other node may be in a recovery that
// still has the host as a member, because that recovery would query the host's status and make
// umount hang.
func (w *world) closed(h *host) {
	for _, name := range h.k.closed {
		for _, o := range w.hosts {
			s := o.k.spaces[name]
			if o == h || !o.up || !w.active(o) || s == nil || !s.running || s.args != nil || s.status == control.Granting {
				continue
			}
			if m, ok := s.memb[h.id]; ok && m.host == addr(h.id, h.inc) {
				w.broken("%s closes %s while the recovery of %s waits for it", h.name, name, o.name)
			}
		}
	}
	h.k.closed = nil
}

func (w *world) wish(h *host, x control.Wish) {
	w.log("%s: %s %s %d: %v", h.name, x.Kind, x.Space, x.Seq, w.apply(x.Command(h.name, h.view.Incarnation)))
}

func (w *world) active(h *host) (ok bool) {
	w.c.Read(func(v machines.View) {
		r, _ := v.Members.Get(h.name)
		ok = r.Active()
	})
	return ok
}

func (w *world) evict(h *host) {
	if !w.active(h) {
		return
	}
	w.c.Read(func(v machines.View) {
		for _, name := range v.Locks.Of(h.name) {
			w.dead[name+" "+addr(h.id, h.inc).String()] = true
		}
	})
	w.must(members.Evict{Now: w.now, Node: h.name, Incarnation: h.inc, BootID: fmt.Sprint("b", h.boot), Reason: "silent"})
	w.log("%s is evicted", h.name)
	w.out.Deaths++
	h.leased = false
}

// fenceOrAdmit performs the next step for a host that is down or evicted. The host is powered off
// immediately before Fenced is committed, so its kernel may keep running until then.
func (w *world) fenceOrAdmit(h *host) {
	if w.active(h) {
		w.evict(h)
		return
	}
	var epoch uint64
	w.c.Read(func(v machines.View) {
		for _, o := range v.Fencing.OpenFences() {
			if o.Node == h.name {
				epoch = o.Epoch
			}
		}
	})
	if epoch != 0 {
		h.up = false
		w.must(fencing.Fenced{Now: w.now, Node: h.name, Epoch: epoch, Evidence: fencing.Evidence{Method: fencing.Manual,
			Operator: "op", Reason: "off"}})
		w.log("%s is fenced", h.name)
		return
	}
	h.boot++
	w.must(members.Admit{Now: w.now, Node: h.name, From: h.inc, BootID: fmt.Sprint("b", h.boot)})
	h.inc++
	w.log("%s is admitted in incarnation %d", h.name, h.inc)
	w.boot(h)
}

func (w *world) broken(format string, a ...any) {
	if w.out.Broken == "" {
		w.out.Broken = fmt.Sprintf(format, a...)
	}
}

// check verifies the invariants on every running kernel, including those of evicted nodes.
func (w *world) check() {
	var spaces map[string]*lockspace.Space
	w.c.Read(func(v machines.View) { spaces = v.Locks.State().Spaces })
	for _, name := range spaceNames {
		var first *host
		for _, h := range w.hosts {
			s := h.k.spaces[name]
			if !h.up || s == nil {
				continue
			}
			for _, d := range s.gone {
				if !d.failed && w.dead[name+" "+d.host.String()] {
					w.broken("%s takes the death of %v for a leave from %s: its journal is never replayed", h.name, d.host, name)
				}
			}
			s.gone = nil
			if !s.running {
				continue
			}
			seq := h.mem.Spaces[name].Seq
			if first == nil {
				first = h
			} else if was := first.mem.Spaces[name].Seq; was != seq {
				w.broken("%s grants locks of %s as of change %d, %s as of change %d", first.name, name, was, h.name, seq)
			}
			if sp := spaces[name]; sp != nil && sp.Seq == seq && sp.Nodes[h.name] != nil && s.status >= control.Recovering {
				w.members(h, sp, s)
			}
		}
	}
}

func (w *world) members(h *host, sp *lockspace.Space, s *space) {
	if len(s.memb) != len(sp.Nodes) {
		w.broken("%s: %s has %d members there, %d in the log", h.name, sp.Name, len(s.memb), len(sp.Nodes))
	}
	for n, m := range sp.Nodes {
		if have, want := s.memb[m.ID].host, addr(m.ID, m.Incarnation); have != want {
			w.broken("%s: member %s of %s is %v, not %v", h.name, n, sp.Name, have, want)
		}
	}
}

// settle stops injecting faults, and verifies that every pending operation completes.
func (w *world) settle() {
	for range 60 {
		w.uptime += time.Minute
		for _, h := range w.hosts {
			h.k.budget = -1
			if !h.up || !w.active(h) {
				w.fenceOrAdmit(h)
				continue
			}
			h.leased = true
			w.learn(h)
			w.step(h)
			for _, name := range spaceNames {
				h.k.recover(name, control.Granting)
			}
		}
		if w.check(); w.out.Broken != "" {
			return
		}
	}
	for _, h := range w.hosts {
		for name, s := range h.k.spaces {
			if s.waits || !s.running || s.status != control.Granting {
				w.broken("%s: nothing blocks %s, but it does not continue: %+v; its worker: %+v", h.name,
					name, *s, h.mem.Spaces[name])
			}
		}
	}
	w.c.Read(func(v machines.View) {
		for name, sp := range v.Locks.State().Spaces {
			if len(sp.Gone) > 0 || sp.Started == 0 {
				w.broken("%s is not settled: %+v", name, *sp)
			}
		}
	})
}
