// Package service simulates the services of a cluster. It runs the real state machine, the leader's
// planner (service/plan), and the logic of each node's worker (service/reconcile). The simulated
// processes survive the death of a worker, a network partition, and target-level fencing. Nodes
// lose their network or their power, are evicted while their lease is valid, and rejoin with or
// without a reboot. Starts fail, and some processes cannot be stopped.
//
// After each step the simulation checks the invariants of SAFETY §8. It does not model paused
// machines.
package service

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

// Outcome is the result of a run.
type Outcome struct {
	Broken  string // the violated invariant, or ""
	Trace   []string
	Starts  int // service starts
	Deaths  int // evictions
	Kills   int // killed workers
	Reloads int // edits that a running service has applied
	Lapses  int // ownerships that ended because the lease expired
}

const (
	nodes  = 4
	steps  = 1200
	step   = 250 * time.Millisecond
	ttl    = 2 * time.Second
	margin = 200 * time.Millisecond
)

type host struct {
	name string
	inc  uint64 // incarnation of its last admission
	boot int
	up   bool
	cut  bool // disconnected from the network
	end  time.Duration

	procs map[string]uint64 // running services, with the ownership number of their start
	stuck map[string]bool   // services that no signal can kill
	mem   map[string]*reconcile.Local

	// These fields belong to the worker and are lost with it.
	view reconcile.View
	busy map[string]*work
}

// work is a worker's action in progress on a service.
type work struct {
	do    reconcile.Do
	as    *reconcile.Local
	to    *service.Spec
	until time.Duration
}

// late is a delayed command that reaches the Raft log at the given time. Its sender may have sent
// another command in the meantime.
type late struct {
	at time.Duration
	c  fsm.Command
}

type world struct {
	rnd   *rand.Rand
	c     *machines.Cluster
	index uint64
	now   time.Duration
	hosts []*host
	out   Outcome
	calm  bool // no more faults are injected

	state *service.State // cached as of Raft index read
	read  uint64

	late  []late                   // commands in flight to the Raft log
	heard map[string]time.Duration // by node: the last lease renewal that the leader received
	waits map[string]time.Duration // when the leader began to wait for each lease to expire
}

// Run executes the simulation for a seed.
func Run(seed uint64) Outcome {
	w := &world{rnd: rand.New(rand.NewPCG(seed, 8)), heard: map[string]time.Duration{}, waits: map[string]time.Duration{}}
	var err error
	if w.c, err = machines.New(zap.NewNop()); err != nil {
		panic(err)
	}
	w.found()
	for range steps {
		w.event()
		if w.turn(); w.out.Broken != "" {
			return w.out
		}
	}
	w.settle()
	return w.out
}

func (w *world) wall() time.Time { return time.Unix(1e9, 0).Add(w.now) }

func (w *world) log(format string, a ...any) {
	w.out.Trace = append(w.out.Trace, fmt.Sprintf("%8v ", w.now)+fmt.Sprintf(format, a...))
}

func (w *world) broken(format string, a ...any) {
	if w.out.Broken == "" {
		w.out.Broken = fmt.Sprintf(format, a...)
	}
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

// send applies a command immediately or, occasionally, after a delay.
func (w *world) send(c fsm.Command) {
	if !w.calm && w.rnd.IntN(8) == 0 {
		w.late = append(w.late, late{w.now + time.Duration(w.rnd.IntN(40))*step, c})
		return
	}
	_ = w.apply(c) // a stale command may be rejected
}

func (w *world) arrive() {
	w.late = slices.DeleteFunc(w.late, func(l late) bool {
		if w.now < l.at {
			return false
		}
		w.log("late: %+v: %v", l.c, w.apply(l.c))
		return true
	})
}

func (w *world) found() {
	one := func(i int) members.NewNode {
		n := fmt.Sprintf("n%d", i)
		return members.NewNode{Name: n, BootID: "b1", Format: service.FormatWithPlacementCheck, Roles: members.Roles{Host: true},
			Addresses: members.Addresses{Raft: n + ":7421"}}
	}
	w.must(members.Bootstrap{Cluster: "c", UUID: "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", Node: one(1)})
	sum := strings.Repeat("ab", 32)
	w.must(members.TokenCreate{Now: w.wall(), ID: "t", SHA256: sum, Expires: w.wall().Add(time.Hour), Uses: -1,
		Roles: members.Roles{Host: true}})
	for i := 2; i <= nodes; i++ {
		n := one(i)
		w.must(members.AddNode{Request: n.Name, Now: w.wall(), Token: "t", Proof: sum, Node: n})
		w.must(members.Admit{Now: w.wall(), Node: n.Name, BootID: "b1"})
	}
	w.must(settings.Activate{Format: service.FormatWithPlacementCheck})
	for i := 1; i <= nodes; i++ {
		h := &host{name: fmt.Sprintf("n%d", i), inc: 1, boot: 1}
		w.hosts = append(w.hosts, h)
		h.power()
	}

	ip := []service.Resource{{Type: "ip", Name: "address"}}
	// on another storage array
	disk := []service.Resource{{Type: "fs", Name: "disk", Params: map[string]string{"device": "/dev/sdb"}}}
	for _, s := range []service.Spec{
		{Name: "a", Resources: ip, MaxRestarts: 1, Window: time.Minute},
		{Name: "b", Resources: ip, Depend: "a"},
		{Name: "c", Resources: ip, Recovery: service.Relocate,
			Domain: service.Domain{Nodes: map[string]int{"n1": 1, "n2": 2}, Ordered: true, Restricted: true, Failback: true}},
		{Name: "d", Resources: disk, Exclusive: true},
		{Name: "e", Resources: ip, With: "a", After: []string{"b"}},
		{Name: "f", Resources: ip, Apart: []string{"a"}},
	} {
		w.must(service.Define{Request: s.Name, Spec: s})
	}
}

// power boots a host.
func (h *host) power() {
	h.up, h.end = true, 0
	h.procs, h.stuck, h.mem = map[string]uint64{}, map[string]bool{}, map[string]*reconcile.Local{}
	h.worker()
}

// worker starts a new worker on the host. The worker has no cluster state yet.
func (h *host) worker() { h.view, h.busy = reconcile.View{}, map[string]*work{} }

func (h *host) off() { h.up, h.procs = false, nil }

func (w *world) member(h *host) (r members.Record) {
	w.c.Read(func(v machines.View) { r, _ = v.Members.Get(h.name) })
	return r
}

// services returns the state of the services, which is copied once per Raft log entry. Callers must
// not modify it.
func (w *world) services() *service.State {
	if w.read != w.index {
		w.read = w.index
		w.c.Read(func(v machines.View) { w.state = v.Services.State() })
	}
	return w.state
}

// event injects at most one random fault or operator action.
func (w *world) event() {
	h := w.hosts[w.rnd.IntN(len(w.hosts))]
	names := []string{"a", "b", "c", "d", "e", "f"}
	name := names[w.rnd.IntN(len(names))]
	yes := w.rnd.IntN(3) == 0
	switch n := w.rnd.IntN(1000); {
	case n < 8:
		h.cut = !h.cut
		w.log("%s is cut off: %v", h.name, h.cut)
	case n < 11 && h.up:
		w.log("%s loses power", h.name)
		h.off()
	case n < 30 && h.up:
		w.log("the worker of %s is killed", h.name)
		w.out.Kills++
		h.worker()
	case n < 33:
		w.evict(h, "requested by an operator")
	case n < 40:
		_ = w.apply(service.Wish{Name: name, Disabled: &yes})
	case n < 44:
		_ = w.apply(service.Wish{Name: name, To: &h.name}) // rejected if the node is not an active member
	case n < 46:
		_ = w.apply(service.Wish{Name: name, Frozen: &yes})
	case n < 48:
		_ = w.apply(service.Standby{Node: h.name, On: yes})
	case n < 53:
		w.edit(name)
	case n < 65 && h.mem[name] != nil && h.mem[name].Phase == service.Started && h.busy[name] == nil && h.up:
		w.log("%s: %s is not well", h.name, name)
		h.mem[name] = h.mem[name].Unwell(&service.Failure{During: service.Started, Why: "no answer"})
	}
}

// edit gives the first resource of a service a new parameter.
func (w *world) edit(name string) {
	s := w.services().Services[name]
	spec := s.Spec
	spec.Resources = slices.Clone(spec.Resources)
	spec.Resources[0].Params = map[string]string{"device": spec.Resources[0].Params["device"], "edit": w.now.String()}
	err := w.apply(service.Define{Request: w.now.String(), Spec: spec, Version: s.Version, Live: true, Revertible: true})
	w.log("%s is edited: %v", name, err)
}

// turn advances the leader and all hosts by one step.
func (w *world) turn() {
	w.now += step
	w.arrive()
	for _, h := range w.hosts {
		w.renew(h)
	}
	w.lead()
	for _, h := range w.hosts {
		if h.up {
			w.learn(h)
			w.keep(h)
		}
	}
	w.check()
}

func (w *world) renew(h *host) {
	r := w.member(h)
	if !h.up || h.cut || !r.Active() || r.Incarnation != h.inc {
		return
	}
	w.heard[h.name] = w.now
	if h.view.Incarnation == h.inc { // a lease counts only once the worker's state is recent enough
		h.end = w.now + ttl
	}
}

// learn updates a host's view of the cluster state. It randomly skips some updates.
func (w *world) learn(h *host) {
	if h.cut || !w.calm && w.rnd.IntN(4) == 0 {
		return
	}
	r := w.member(h)
	v := reconcile.View{Node: h.name, Services: w.services().Services}
	if r.Active() && r.Incarnation == h.inc {
		v.Incarnation = r.Incarnation
	}
	h.view = v
}

func (w *world) evict(h *host, why string) {
	r := w.member(h)
	if !r.Active() {
		return
	}
	w.log("%s is evicted: %s", h.name, why)
	w.out.Deaths++
	w.must(members.Evict{Now: w.wall(), Node: h.name, Incarnation: r.Incarnation, BootID: r.BootID, Reason: why})
}

// lead simulates the leader, which checks leases, completes fences, and plans.
func (w *world) lead() {
	for _, h := range w.hosts {
		switch r := w.member(h); {
		case r.Active() && w.now-w.heard[h.name] > ttl+margin:
			w.evict(h, "its lease is over")
		case r.Status == members.Evicted && w.rnd.IntN(4) == 0:
			w.fence(h, r.EvictEpoch)
		case r.Status == members.Fenced && w.rnd.IntN(8) == 0:
			w.admit(h, r)
		}
	}
	w.lapses()

	p := plan.Cluster{Services: w.services(), Now: w.wall()}
	for _, h := range w.hosts {
		r := w.member(h)
		p.Nodes = append(p.Nodes, plan.Node{Name: h.name, Incarnation: r.Incarnation, Member: r.Active(),
			Up: r.Active(), Power: h.name != "n1"})
	}
	for _, s := range plan.Next(p).Steps {
		w.log("%v", s)
		switch s.Do {
		case plan.Fence:
			w.evict(w.hosts[slices.IndexFunc(w.hosts, func(h *host) bool { return h.name == s.Node })], s.Why)
		case plan.Stop:
			w.send(service.Stop{Name: s.Service, Seq: s.Seq, Why: s.Why, To: s.To, Disable: s.Disable})
		case plan.Start:
			w.out.Starts++
			r := w.member(w.hosts[slices.IndexFunc(w.hosts, func(h *host) bool { return h.name == s.Node })])
			w.send(service.Place{Name: s.Service, Seq: s.Seq, Node: s.Node, Incarnation: r.Incarnation, Now: w.wall(),
				NextSeq: p.Services.Last + 1})
		}
	}
}

// fence completes the fence of a host. Either the host is powered off, or the targets revoke its
// access and it keeps running.
func (w *world) fence(h *host, epoch uint64) {
	ev := fencing.Evidence{Method: fencing.Target, Acks: []string{"n9"}}
	if !h.up || w.rnd.IntN(2) == 0 {
		ev = fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "it is off"}
		h.off()
	}
	w.log("%s is fenced by %s", h.name, ev.Method)
	w.must(fencing.Fenced{Now: w.wall(), Node: h.name, Epoch: epoch, Evidence: ev})
}

// admit readmits a host. The host reboots first, but may skip that if nothing is left of its
// previous incarnation.
func (w *world) admit(h *host, r members.Record) {
	clean := ""
	switch {
	case h.up && h.cut:
		return
	case h.up && len(h.procs) == 0 && w.now > h.end && w.rnd.IntN(2) == 0:
		clean = "nothing is left"
	default:
		h.boot++
		h.power()
		h.cut = false
	}
	w.must(members.Admit{Now: w.wall(), Node: h.name, From: r.Incarnation, BootID: fmt.Sprint("b", h.boot), Clean: clean})
	h.inc, h.end = r.Incarnation+1, 0
	w.heard[h.name] = w.now
	w.log("%s is admitted in incarnation %d %s", h.name, h.inc, clean)
}

// lapses ends the ownerships whose lease and kill time have expired.
func (w *world) lapses() {
	seen := map[string]bool{}
	for _, s := range w.services().List() {
		o := s.Owner
		if o == nil || !o.Fenced {
			continue
		}
		key := fmt.Sprint(o.Node, " ", o.Incarnation)
		seen[key] = true
		if _, ok := w.waits[key]; !ok {
			w.waits[key] = w.now
		}
		if w.now-w.waits[key] > ttl+margin+service.KillTime {
			if s.Lapses() {
				w.out.Lapses++
			}
			w.must(service.Lapse{Node: o.Node, Incarnation: o.Incarnation})
		}
	}
	maps.DeleteFunc(w.waits, func(k string, _ time.Duration) bool { return !seen[k] })
}

// keep runs one iteration of a host's worker.
func (w *world) keep(h *host) {
	for _, n := range slices.Sorted(maps.Keys(h.busy)) {
		if x := h.busy[n]; w.now >= x.until {
			delete(h.busy, n)
			w.done(h, n, x)
		}
	}
	h.view.Leased = w.now < h.end
	r := w.member(h)
	heard := !h.cut && r.Active() && r.Incarnation == h.inc
	for _, s := range reconcile.Next(h.view, h.mem) {
		if x := h.busy[s.Name]; s.Do != reconcile.Nothing && (x == nil || s.Do == reconcile.Kill && x.do != reconcile.Kill) {
			w.begin(h, s)
		}
		if s.Say != nil && heard && (w.calm || w.rnd.IntN(4) > 0) {
			s.Say.Now = w.wall()
			w.log("%s: %s %d is %s", h.name, s.Name, s.Say.Seq, s.Say.Phase)
			w.send(*s.Say)
		}
	}
	// A host that cannot kill its services in time is reset by its watchdog.
	if len(h.stuck) > 0 && w.now > h.end+service.KillTime-step {
		w.log("%s is reset: it could not end %v", h.name, slices.Sorted(maps.Keys(h.stuck)))
		h.off()
	}
}

func (w *world) begin(h *host, s reconcile.Step) {
	x := &work{do: s.Do, as: s.As, to: s.To, until: w.now + time.Duration(w.rnd.IntN(8))*step}
	if s.Do == reconcile.Start {
		if s.As != nil {
			h.mem[s.Name] = s.As
		}
		h.procs[s.Name] = h.mem[s.Name].Seq
	}
	w.log("%s: %s %s %s", h.name, s.Do, s.Name, s.Why)
	h.busy[s.Name] = x
}

// done completes a worker's action with a random outcome.
func (w *world) done(h *host, name string, x *work) {
	l := h.mem[name]
	luck := w.rnd.IntN(100)
	if w.calm {
		luck = 99
	}
	if x.do == reconcile.Reload && luck >= 20 { // otherwise a resource does not stop cleanly, and all of them stop
		w.out.Reloads++
		h.mem[name] = l.Reloading(x.to)
		return
	}
	var f *service.Failure
	if x.do == reconcile.Start {
		if luck >= 10 {
			h.mem[name] = l.Started()
			return
		}
		f = &service.Failure{During: service.Starting, Why: "no", Hard: luck == 0}
	}
	if luck == 9 || h.stuck[name] {
		h.stuck[name] = true
		h.mem[name] = l.Left(&service.Failure{During: service.Stuck, Why: "it does not end"})
		return
	}
	delete(h.procs, name)
	h.mem[name] = l.Ended(f)
}

// check verifies where each service actually runs, regardless of what the cluster state records.
func (w *world) check() {
	on := map[string][]string{}
	for _, h := range w.hosts {
		for n := range h.procs {
			if on[n] = append(on[n], h.name); len(on[n]) > 1 {
				w.broken("%s runs on %v at the same time", n, on[n])
			}
		}
	}
	if len(on["a"]) == 1 && slices.Equal(on["a"], on["f"]) && w.owns(on["a"][0], "a") && w.owns(on["f"][0], "f") {
		w.broken("a and f must stay apart, and both run on %v", on["a"])
	}
}

// owns reports whether the cluster has placed a service on a node.
func (w *world) owns(node, name string) bool {
	o := w.services().Services[name].Owner
	return o != nil && o.Node == node
}

// settle stops injecting faults, and then verifies that every service that can run is running.
func (w *world) settle() {
	w.calm = true
	w.log("no more trouble")
	no := false
	for _, s := range w.services().List() {
		w.must(service.Wish{Name: s.Name, Disabled: &no, Frozen: &no})
	}
	for _, h := range w.hosts {
		h.cut = false
		if len(h.stuck) > 0 {
			h.off() // an operator resets it, as the plan advises
		}
		w.must(service.Standby{Node: h.name})
	}
	for range 400 {
		if w.turn(); w.out.Broken != "" {
			return
		}
	}
	for _, s := range w.services().List() {
		if s.Owner == nil && s.Exclusive && !slices.ContainsFunc(w.hosts, func(h *host) bool { return len(h.procs) == 0 }) {
			continue // every node runs another service, and none is interrupted to make room
		}
		if s.Owner == nil || s.Owner.Phase != service.Started || s.Owner.Stop != "" {
			w.broken("nothing stands in the way of %s, and it does not run: %+v %+v", s.Name, *s, s.Owner)
			continue
		}
		if s.With != "" && !w.owns(s.Owner.Node, s.With) {
			w.broken("%s runs on %s, and %s does not", s.Name, s.Owner.Node, s.With)
		}
		for _, h := range w.hosts {
			if h.name == s.Owner.Node && h.procs[s.Name] != s.Seq {
				w.broken("%s is reported as running on %s, but is not", s.Name, h.name)
			} else if h.name == s.Owner.Node && (s.Owner.Previous != nil ||
				!service.SameResources(h.mem[s.Name].Spec.Resources, s.Resources)) {
				w.broken("%s has not applied the last edit of %s", h.name, s.Name)
			}
		}
	}
}
