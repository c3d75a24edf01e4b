// Package plan says what is to be done about services now: which starts where, which stops,
// and for each that does not run why, in one sentence. It is rgmanager's model, a failover
// domain for each service, without its traps: a move is one act and no rule, failures are
// forgotten, and equal nodes share the services.
//
// It is pure, and it never says that anybody lost a service: that is for the log alone
// (membership/fsm/service). Whoever leads proposes the steps (node/leader).
package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Node is a member as services see it.
type Node struct {
	Name        string
	Incarnation uint64
	Member      bool   // it is one now, in that incarnation
	Up          bool   // its worker for services answers, too
	Down        string // why it takes no more services, if that is known: "n1 is being stopped"
	Power       bool   // a fence device can switch it off
	Leaving     bool   // the node is shutting down, so its services must stop
}

// Cluster is what a plan is made of.
type Cluster struct {
	Nodes    []Node // by name
	Services *service.State
	Locked   bool // no service starts, anywhere
	Now      time.Time
	Site     Site // the zero value puts no limit on a plan
}

// Do is what a step does.
type Do string

// The steps.
const (
	Start Do = "start"
	Stop  Do = "stop"
	Fence Do = "fence" // the node could not stop a service
)

// Step is one thing to be done now.
type Step struct {
	Do      Do
	Service string
	Seq     uint64 // of the owner; of the last one for Start
	Node    string
	To      string // of a Stop: where it goes then
	Why     string
	Disable bool // of a Stop: it is not to run anywhere any more
}

func (s Step) String() string {
	out := string(s.Do) + " " + s.Service + " on " + s.Node
	if s.Do == Fence {
		out = "fence " + s.Node
	}
	if s.Why != "" {
		out += ": " + s.Why
	}
	return out
}

// Plan is what is to be done, and why the rest does not run.
type Plan struct {
	Steps []Step
	Waits map[string]Wait // by service
}

// Wait is why a service does not run, or not where or as it should.
type Wait struct {
	Why  string // one sentence
	For  For
	Next string // the command that helps; "": it goes on by itself, or the sentence says what to do
}

// For is what a service waits for, for programs, which read no sentences.
type For string

// What services wait for.
const (
	ForNothing For = "nothing"  // it is being done
	ForFence   For = "fence"    // its last node is not known to be harmless yet
	ForPerson  For = "person"   // only somebody who has looked can say that it does not run
	ForStart   For = "start"    // it was disabled
	ForThaw    For = "unfreeze" // it is frozen
	ForUnlock  For = "unlock"   // all services are locked
	ForOther   For = "other"    // the service on which it depends
	ForNode    For = "node"     // one that can take it
	ForVolume  For = "volume"   // no running node has an in-sync replica of its volume
)

func soon(format string, v ...any) Wait { return Wait{Why: fmt.Sprintf(format, v...), For: ForNothing} }

// word is the operator's command for a node that has been reset.
func word(node string) string { return "clusteradm fence_manual " + node }

// picker chooses nodes.
type picker struct {
	c     Cluster
	all   []*service.Service // the first to be placed first
	nodes map[string]Node
	load  map[string]int    // services on a node, or on their way there
	alone map[string]string // an exclusive one among them

	claims map[string][]service.Claim          // by service
	has    map[string]map[service.Claim]string // by node: whose it is there

	at         map[string]string             // by service: the node where it runs, or where it is going
	apart      map[string][]string           // by service: the services with which it must not share a node
	followers  map[string][]*service.Service // by service: the services that must run on its node
	fencing    []string                      // the nodes that this plan fences
	lastResort bool                          // no node can take the service, so failed starts expire sooner
}

// newPicker knows what runs where.
func newPicker(c Cluster) *picker {
	p := &picker{c: c, all: c.Services.List(), nodes: map[string]Node{}, load: map[string]int{}, alone: map[string]string{},
		claims: map[string][]service.Claim{}, has: map[string]map[service.Claim]string{},
		at: map[string]string{}, apart: map[string][]string{}, followers: map[string][]*service.Service{}}
	for _, n := range c.Nodes {
		p.nodes[n.Name] = n
	}
	for _, s := range p.all {
		p.claims[s.Name] = s.InUse().Claims()
		p.indexConstraints(s)
		if s.Owner != nil {
			p.take(s, s.Owner.Node)
			if p.moving(s) {
				p.take(s, s.To) // an earlier plan has promised that node
			}
		}
	}
	return p
}

// moving reports whether a service that has an owner is being stopped in order to start on s.To.
// A stop that waits for an operator or a fence reserves no node.
func (p *picker) moving(s *service.Service) bool {
	o := s.Owner
	return o.Stop != "" && s.To != "" && s.To != o.Node && o.Phase != service.Stuck && p.here(o) && !s.Disabled && !s.Frozen
}

// Next makes the plan of now.
func Next(c Cluster) Plan {
	out, p := Plan{Waits: map[string]Wait{}}, newPicker(c)
	for _, s := range p.all {
		var step *Step
		var wait Wait
		if s.Owner != nil {
			step, wait = p.owned(s)
		} else {
			step, wait = p.free(s)
		}
		if step != nil {
			step.Service = s.Name
			out.Steps = append(out.Steps, *step)
		}
		if wait.Why != "" {
			out.Waits[s.Name] = wait
		}
	}
	return out
}

func (p *picker) take(s *service.Service, node string) {
	p.load[node]++
	p.at[s.Name] = node
	if p.has[node] == nil {
		p.has[node] = map[service.Claim]string{}
	}
	for _, c := range p.claims[s.Name] {
		p.has[node][c] = s.Name
	}
	if s.Exclusive {
		p.alone[node] = s.Name
	}
}

// here tells whether the owner is still the member that it was when it became so.
func (p *picker) here(o *service.Owner) bool {
	n := p.nodes[o.Node]
	return n.Up && n.Incarnation == o.Incarnation
}

// owned is what is next with a service that somebody owns.
func (p *picker) owned(s *service.Service) (*Step, Wait) {
	o := s.Owner
	switch {
	case o.Phase == service.Stuck:
		return p.stuck(s)
	case o.Fenced && s.InUse().ForeignDisk() != "":
		return nil, Wait{fmt.Sprintf("%s is fenced, but not switched off, and may still write to %s: reset it, and say so", o.Node, s.InUse().ForeignDisk()), ForPerson, word(o.Node)}
	case o.Fenced:
		return nil, Wait{fmt.Sprintf("%s is fenced, but not switched off: its lease has to end first", o.Node), ForFence, ""}
	case !p.here(o):
		return nil, Wait{o.Node + " ran it, and is not fenced yet", ForFence, "clusteradm fence list"}
	case o.Stop != "":
		return nil, soon("it is being stopped on %s: %s", o.Node, o.Stop)
	case p.nodes[o.Node].Leaving:
		why := o.Node + " is shutting down"
		return &Step{Do: Stop, Seq: o.Seq, Node: o.Node, Why: why}, soon("%s", why)
	case s.Frozen:
		return nil, p.frozen(s)
	}

	stop := func(why, to string) *Step {
		if to != "" && to != o.Node {
			p.take(s, to) // others see it coming
		}
		return &Step{Do: Stop, Seq: o.Seq, Node: o.Node, To: to, Why: why}
	}
	if s.Disabled {
		return stop("it is disabled", ""), soon("it is being disabled")
	}
	if p.c.Locked && !p.requiredIsStopping(s) {
		return nil, p.lockedOn(o, s) // what stops now would not start again
	}
	if w := p.waitsForOther(s); w.Why != "" {
		return stop(w.Why, o.Node), w
	}
	switch o.Phase {
	case service.Starting:
		return nil, soon("it is starting on %s", o.Node)
	case service.Failed:
		if w := p.waitsForVolume(s); w.Why != "" {
			return nil, w // the stop would hang, and no node could start the service
		}
		return p.recover(s), soon("it has failed on %s: %s", o.Node, lastWhy(s))
	}
	if o.Previous != nil {
		return nil, soon("%s is applying an edit", o.Node)
	}
	return p.better(s, stop)
}

// better is whether a service that runs well goes to another node.
func (p *picker) better(s *service.Service, stop func(why, to string) *Step) (*Step, Wait) {
	o := s.Owner
	var wait Wait
	if to := s.To; to != "" && to != o.Node {
		no := p.refuses(s, to)
		if no == "" {
			return stop("it moves to "+to, to), Wait{}
		}
		wait = Wait{fmt.Sprintf("it is to move to %s, and cannot: %s", to, no), ForNode, ""}
	}
	if why := p.misplaced(s); why != "" {
		to, others := p.pick(s)
		if to != "" {
			return stop(why, to), Wait{}
		}
		wait = Wait{why + ", but no other node can take it: " + cmp.Or(others, "there is none"), ForNode, "clusteradm service edit " + s.Name + " --help"}
	}
	if p.c.Services.Standby[o.Node] {
		to, why := p.pick(s)
		if to != "" {
			return stop(fmt.Sprintf("%s is in standby, it goes to %s", o.Node, to), to), Wait{}
		}
		if wait.Why == "" {
			wait = Wait{o.Node + " is in standby, and no other node can take it", ForNode, ""}
			if why != "" {
				wait.Why += ": " + why
			}
		}
	}
	if d := &s.Domain; d.Failback {
		all, _ := p.takers(s)
		all = slices.DeleteFunc(all, func(n string) bool {
			return p.passed(s, n) || p.strandedFollowers(s, n) > p.strandedFollowers(s, o.Node)
		})
		if len(all) > 0 && rank(d, all[0]) < rank(d, o.Node) && !p.failed(s, all[0]) {
			return stop("failback to "+all[0], all[0]), Wait{}
		}
	}
	return nil, wait
}

// passed tells whether a node has been there since an operator preferred another one: a failback
// would undo the move at once.
func (p *picker) passed(s *service.Service, node string) bool {
	inc, was := s.Passed[node]
	return was && inc == p.nodes[node].Incarnation
}

// unlock ends a lock of all services.
const unlock = "clusteradm service unlock"

// lockedOn is what is said of a service that has a node while all are locked: it stays there.
func (p *picker) lockedOn(o *service.Owner, s *service.Service) Wait {
	switch o.Phase {
	case service.Starting:
		return soon("it is starting on %s", o.Node)
	case service.Failed:
		return Wait{fmt.Sprintf("it has failed on %s, and services are locked: %s", o.Node, lastWhy(s)), ForUnlock, unlock}
	}
	return Wait{}
}

// stuck is what is next with a service that its owner could not stop. Nothing but the end of
// that machine proves that it does not run.
func (p *picker) stuck(s *service.Service) (*Step, Wait) {
	o := s.Owner
	n := p.nodes[o.Node]
	switch member := n.Member && n.Incarnation == o.Incarnation; {
	case member && n.Power:
		if loss := p.lossByFence(s, o.Node); loss != "" {
			return nil, Wait{fmt.Sprintf("%s could not stop it, and is not fenced because %s; its last failure: %s", o.Node, loss, lastWhy(s)),
				ForPerson, "remove the cause on " + o.Node + ", which retries the stop every second"}
		}
		p.fencing = append(p.fencing, o.Node)
		return &Step{Do: Fence, Seq: o.Seq, Node: o.Node, Why: "it could not stop " + s.Name},
			Wait{o.Node + " could not stop it, and is being fenced", ForFence, ""}
	case member:
		why := fmt.Sprintf("%s could not stop it, and no fence device can switch %s off: reset it", o.Node, o.Node)
		if len(s.Failures) > 0 { // all that show would tell is said
			return nil, Wait{why + "; its last failure: " + lastWhy(s), ForPerson, "reboot, on " + o.Node}
		}
		return nil, Wait{why, ForPerson, "clusteradm service show " + s.Name}
	}
	return nil, Wait{fmt.Sprintf("%s could not stop it, and has not been switched off since: reset it, and say so", o.Node), ForPerson, word(o.Node)}
}

func lastWhy(s *service.Service) string {
	if len(s.Failures) == 0 {
		return "no reason is known"
	}
	return s.Failures[len(s.Failures)-1].Text()
}

// free is what is next with a service that nobody owns.
func (p *picker) free(s *service.Service) (*Step, Wait) {
	start := "clusteradm service start " + s.Name
	switch {
	case s.Disabled && len(s.Failures) > 0:
		return nil, Wait{"it is disabled; its last failure: " + lastWhy(s), ForStart, start}
	case s.Disabled:
		return nil, Wait{"it is disabled", ForStart, start}
	case s.Frozen:
		return nil, p.frozen(s)
	case p.c.Locked:
		return nil, Wait{"services are locked", ForUnlock, unlock}
	}
	if w := cmp.Or(p.waitsForOther(s), p.waitsForVolume(s)); w.Why != "" {
		return nil, w
	}
	to, why := s.To, ""
	if to == "" || p.refuses(s, to) != "" {
		to, why = p.pick(s)
	}
	if to == "" && s.To != "" { // it was stopped to run again, and standby does not end that
		for _, n := range []string{s.Last, s.To} {
			if n != "" && p.cannot(s, n) == "" {
				to = n
			}
		}
	}
	if to == "" {
		to = p.retryNode(s)
	}
	if to == "" {
		return nil, p.nowhere(s, why)
	}
	p.take(s, to)
	return &Step{Do: Start, Seq: s.Seq, Node: to}, soon("it is about to start on %s", to)
}

// nowhere is what is said of a service that no node can take.
func (p *picker) nowhere(s *service.Service, why string) Wait {
	w := Wait{cmp.Or(why, "no node with the role host is there"), ForNode, "clusteradm node list"}
	if len(s.Failures) > 0 {
		w.Next = "clusteradm service start " + s.Name // it forgets what has failed
		return w
	}
	for _, n := range slices.Sorted(maps.Keys(p.c.Services.Standby)) {
		if p.c.Services.Standby[n] && s.Domain.Allows(n) {
			w.Next = "clusteradm node standby --off " + n
		}
	}
	return w
}

func (p *picker) frozen(s *service.Service) Wait {
	if s.Owner != nil && p.here(s.Owner) {
		return Wait{}
	}
	return Wait{"it is frozen", ForThaw, "clusteradm service freeze --off " + s.Name}
}

// outside is the rank of nodes that are not in a domain.
const outside = 1 << 20

// rank of a node in a domain; lower is better.
func rank(d *service.Domain, node string) int {
	if len(d.Nodes) == 0 {
		return 0
	}
	prio, in := d.Nodes[node]
	switch {
	case !in:
		return outside
	case d.Ordered && prio == 0:
		return outside - 1
	case d.Ordered:
		return prio
	}
	return 0
}

// refuses says why a node does not take a service.
func (p *picker) refuses(s *service.Service, node string) string {
	if why := p.cannot(s, node); why != "" || !p.c.Services.Standby[node] {
		return why
	}
	return node + " is in standby"
}

// cannot says why a node cannot take a service, also if it were not in standby.
func (p *picker) cannot(s *service.Service, node string) string {
	n, known := p.nodes[node]
	own := s.Owner != nil && s.Owner.Node == node
	others := p.load[node]
	if own {
		others--
	}
	alone := p.alone[node]
	switch {
	case !known:
		return node + " has not the role host"
	case !n.Up, n.Down != "":
		return cmp.Or(n.Down, node+" is down")
	case !s.Domain.Allows(node):
		return node + " may not run it"
	case s.Exclusive && others > 0:
		return node + " runs other services"
	case alone != "" && alone != s.Name:
		return node + " is " + alone + "'s alone"
	}
	if why := p.violation(s, node); why != "" {
		return why
	}
	for _, c := range p.claims[s.Name] {
		if by := p.has[node][c]; by != "" && by != s.Name {
			return fmt.Sprintf("%s has %s for %s", node, c, by)
		}
	}
	if f := p.ban(s, node); f != nil {
		return f.Text()
	}
	if p.left(s, node) {
		return "it has failed too often on " + node
	}
	return ""
}

// whys are reasons of nodes, each said once.
type whys []struct{ nodes, why string }

// add takes "n1: no such file" apart, so that it can be so on n2, too.
func (w *whys) add(node, why string) {
	rest, own := strings.CutPrefix(why, node+": ")
	if !own {
		node = ""
	}
	for i := range *w {
		if x := &(*w)[i]; own && x.nodes != "" && x.why == rest {
			x.nodes += ", " + node
			return
		}
	}
	*w = append(*w, struct{ nodes, why string }{node, rest})
}

func (w whys) String() string {
	var out []string
	for _, x := range w {
		if x.nodes != "" {
			x.why = x.nodes + ": " + x.why
		}
		out = append(out, x.why)
	}
	return strings.Join(out, "; ")
}

// pick is the best node that can take a service, other than its owner; or why there is none.
func (p *picker) pick(s *service.Service) (node, why string) {
	ok, why := p.takers(s)
	if len(ok) == 0 {
		return "", why
	}
	return ok[0], ""
}

// takers are all nodes that pick chooses from, the best one first; or why there is none.
func (p *picker) takers(s *service.Service) (ok []string, why string) {
	not := whys{}
	for _, n := range slices.Sorted(maps.Keys(p.nodes)) {
		if s.Owner != nil && s.Owner.Node == n {
			continue
		}
		if w := p.refuses(s, n); w == "" {
			ok = append(ok, n)
		} else if s.Domain.Allows(n) {
			not.add(n, w)
		}
	}
	if len(ok) == 0 {
		return nil, not.String()
	}
	slices.SortStableFunc(ok, func(a, b string) int {
		return cmp.Or(p.strandedFollowers(s, a)-p.strandedFollowers(s, b), rank(&s.Domain, a)-rank(&s.Domain, b), p.load[a]-p.load[b])
	})
	return ok, ""
}
