// Package plan decides which services to start on which nodes and which to stop. For each service
// that is not running, it explains why in one sentence. It follows rgmanager's model of one
// failover domain per service, but avoids its pitfalls: a move is a one-time action and not a
// constraint, failures expire, and services are spread across nodes of equal rank.
//
// The package is pure, and it never ends a node's ownership of a service. Only the state machine
// (membership/fsm/service) does that. The leader proposes the steps (node/core/leader).
package plan

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Node describes a cluster member for the purpose of placing services.
type Node struct {
	Name        string
	Incarnation uint64
	Member      bool   // the node is currently a member, in that incarnation
	Up          bool   // its services worker also responds
	Down        string // why it accepts no services, if known: "n1 is being stopped"
	Power       bool   // a fence device can power it off
	Leaving     bool   // the node is shutting down, so its services must stop
	Drained     bool   // the node is drained, which has the same effect on services as standby
	// DeadNetwork is a subnet to which the node's link is dead. Services with an address in it avoid the node.
	DeadNetwork netip.Prefix
}

// Cluster is the input from which a plan is computed.
type Cluster struct {
	Nodes    []Node // sorted by name
	Services *service.State
	Locked   bool // no service may start on any node
	Now      time.Time
	Site     Site // the zero value puts no limit on a plan
	// Unready has, by service and node, why the node expects that it could not start the service. A
	// node without an entry counts as ready.
	Unready map[string]map[string]string
	// VolumesBelow has, by service, the UUIDs of the volumes that its owner has found below the
	// service's disks, in addition to those that the service names.
	VolumesBelow map[string][]string
	// Rechecking is the set of services whose volume has just returned. Their owners repeat a failed
	// check, so the planner does not act on it yet.
	Rechecking map[string]bool
	// Suspended has the services from which the orderly stops of nodes take the quorum or a volume.
	Suspended map[string]Suspension

	predicting bool // a start on an unready node counts as failed
}

// Suspension keeps a service from starting until stopped nodes have returned.
type Suspension struct {
	// Why is a clause for messages. It is empty if the service is not suspended.
	Why string
	// Volume is the name of the volume that is lost. It is empty for the loss of the quorum.
	Volume string
	// Stop is set if the service must stop now, while it still can.
	Stop bool
}

func (s Suspension) wait() Wait {
	switch {
	case s.Why == "":
		return Wait{}
	case s.Volume == "":
		return inProgress("%s", s.Why)
	}
	return Wait{s.Why, ForVolume, advice.Run("volume show %s", s.Volume)}
}

// Do is the action of a step.
type Do string

// These are the actions of a step.
const (
	Start Do = "start"
	Stop  Do = "stop"
	Fence Do = "fence" // the node could not stop a service
)

// Step is one action to take now.
type Step struct {
	Do      Do
	Service string
	Seq     uint64 // the ownership number; for Start, that of the last owner
	Node    string
	To      string // for Stop: the node on which the service starts next
	Why     string
	Disable bool // for Stop: also disable the service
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

// Plan lists the steps to take and the reasons why services are waiting.
type Plan struct {
	Steps []Step
	Waits map[string]Wait // by service
}

// Wait explains why a service is not running, or not running where or as it should.
type Wait struct {
	Why string // one sentence
	For For
	// Next is the command that resolves the wait. It is "" if the wait ends automatically or if Why
	// says what to do.
	Next string
}

// For identifies what a service is waiting for, in machine-readable form.
type For string

// These are the conditions that a service can wait for.
const (
	ForNothing For = "nothing"  // the action is in progress
	ForFence   For = "fence"    // its last node is not confirmed to be fenced yet
	ForPerson  For = "person"   // an operator must confirm that it is not running
	ForStart   For = "start"    // the service is disabled
	ForThaw    For = "unfreeze" // the service is frozen
	ForUnlock  For = "unlock"   // all services are locked
	ForOther   For = "other"    // a service on which it depends
	ForNode    For = "node"     // a node that can run it
	ForVolume  For = "volume"   // its volume has too few in-sync replicas, or a hung disk
)

func inProgress(format string, v ...any) Wait {
	return Wait{Why: fmt.Sprintf(format, v...), For: ForNothing}
}

// manualFenceCommand returns the command with which an operator confirms that a node has been
// reset.
func manualFenceCommand(node string) string { return advice.Run("fence_manual %s", node) }

// picker chooses nodes.
type picker struct {
	c         Cluster
	all       []*service.Service // in placement order
	nodes     map[string]Node
	load      map[string]int    // by node: services that run there or are moving there
	exclusive map[string]string // by node: the exclusive service among those

	claims map[string][]service.Claim          // by service
	has    map[string]map[service.Claim]string // by node and claim: the service that holds the claim

	at         map[string]string             // by service: the node where it runs, or where it is going
	apart      map[string][]string           // by service: the services with which it must not share a node
	followers  map[string][]*service.Service // by service: the services that must run on its node
	fencing    []string                      // the nodes that this plan fences
	lastResort bool                          // no node can take the service, so failed starts expire sooner
}

// newPicker returns a picker that is initialized with the current placement of all services.
func newPicker(c Cluster) *picker {
	p := &picker{c: c, all: c.Services.List(), nodes: map[string]Node{}, load: map[string]int{}, exclusive: map[string]string{},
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
				p.take(s, s.To) // an earlier plan has reserved that node
			}
		}
	}
	return p
}

// moving reports whether a service that has an owner is being stopped in order to start on s.To.
// A stop that waits for an operator or a fence reserves no node.
func (p *picker) moving(s *service.Service) bool {
	o := s.Owner
	return o.Stop != "" && s.To != "" && s.To != o.Node && o.Phase != service.Stuck && p.ownerIsUp(o) && !s.Disabled &&
		!s.Frozen
}

// Next returns the plan for the current state of the cluster.
func Next(c Cluster) Plan {
	out, p := Plan{Waits: map[string]Wait{}}, newPicker(c)
	for _, s := range p.all {
		var step *Step
		var wait Wait
		if s.Owner != nil {
			step, wait = p.owned(s)
		} else {
			step, wait = p.unowned(s)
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
		p.exclusive[node] = s.Name
	}
}

// ownerIsUp reports whether the owner's node is up and still in the incarnation in which it became
// the owner.
func (p *picker) ownerIsUp(o *service.Owner) bool {
	n := p.nodes[o.Node]
	return n.Up && n.Incarnation == o.Incarnation
}

// owned returns the next step and the wait for a service that has an owner.
func (p *picker) owned(s *service.Service) (*Step, Wait) {
	o := s.Owner
	switch {
	case o.Phase == service.Stuck:
		return p.stuck(s)
	case o.Fenced && s.InUse().ForeignDisk() != "":
		return nil, Wait{fmt.Sprintf("%s is fenced but not powered off, and may still write to %s: reset the node, "+
			"then confirm that with fence_manual", o.Node, s.InUse().ForeignDisk()), ForPerson, manualFenceCommand(o.Node)}
	case o.Fenced:
		return nil, Wait{fmt.Sprintf("%s is fenced but not powered off, "+
			"so the service must wait until the node's lease expires", o.Node), ForFence, ""}
	case !p.ownerIsUp(o):
		return nil, Wait{o.Node + " was running the service and has not been fenced yet", ForFence, "clusteradm fence list"}
	case o.Stop != "":
		return nil, inProgress("it is being stopped on %s: %s", o.Node, o.Stop)
	case p.nodes[o.Node].Leaving:
		why := o.Node + " is shutting down"
		return &Step{Do: Stop, Seq: o.Seq, Node: o.Node, Why: why}, inProgress("%s", why)
	case p.c.Suspended[s.Name].Stop: // the service would otherwise be killed, even if it is frozen
		why := p.c.Suspended[s.Name].Why
		return &Step{Do: Stop, Seq: o.Seq, Node: o.Node, To: o.Node, Why: why}, inProgress("%s", why)
	case s.Frozen:
		return nil, p.frozen(s)
	}

	stop := func(why, to string) *Step {
		if to != "" && to != o.Node {
			p.take(s, to) // reserve the node, so that later placements account for it
		}
		return &Step{Do: Stop, Seq: o.Seq, Node: o.Node, To: to, Why: why}
	}
	if s.Disabled {
		return stop("it is disabled", ""), inProgress("it is being disabled")
	}
	if p.c.Locked && !p.requiredIsStopping(s) {
		return nil, p.lockedOn(o, s) // a service that is stopped now could not start again
	}
	if w := p.waitsForOther(s); w.Why != "" {
		return stop(w.Why, o.Node), w
	}
	switch o.Phase {
	case service.Starting:
		return nil, inProgress("it is starting on %s", o.Node)
	case service.Failed:
		if w := p.waitsForVolume(s); w.Why != "" {
			return nil, w // the stop would hang, and no node could start the service
		}
		if p.c.Rechecking[s.Name] {
			return nil, inProgress("its volume has returned, and %s is checking it again; last failure: %s", o.Node,
				lastFailure(s))
		}
		return p.recover(s), inProgress("it has failed on %s; last failure: %s", o.Node, lastFailure(s))
	}
	if o.Previous != nil {
		return nil, inProgress("%s is applying an edit", o.Node)
	}
	return p.planMove(s, stop)
}

// planMove decides whether a healthy service moves to another node.
func (p *picker) planMove(s *service.Service, stop func(why, to string) *Step) (*Step, Wait) {
	o := s.Owner
	var wait Wait
	if to := s.To; to != "" && to != o.Node {
		no := p.refuses(s, to)
		if no == "" {
			return stop("it is moving to "+to, to), Wait{}
		}
		wait = Wait{fmt.Sprintf("it cannot move to %s as requested: %s", to, no), ForNode, ""}
	}
	if why := p.misplaced(s); why != "" {
		to, others := p.pick(s)
		if to != "" {
			return stop(why, to), Wait{}
		}
		wait = Wait{why + ", but no other node can run it: " + cmp.Or(others, "there is no other node"), ForNode,
			advice.Run("service edit %s --help", s.Name)}
	}
	if excluded := p.excluded(s, o.Node); excluded != "" {
		to, why := p.pick(s)
		if to != "" {
			return stop(excluded+", so the service is moving to "+to, to), Wait{}
		}
		if wait.Why == "" {
			wait = Wait{excluded + ", and no other node can run the service", ForNode, ""}
			if why != "" {
				wait.Why += ": " + why
			}
		}
	}
	if d := &s.Domain; d.Failback {
		all, _ := p.candidates(s)
		all = slices.DeleteFunc(all, func(n string) bool {
			return p.passed(s, n) || p.strandedFollowers(s, n) > p.strandedFollowers(s, o.Node)
		})
		if len(all) > 0 && rank(d, all[0]) < rank(d, o.Node) && !p.failed(s, all[0]) {
			return stop("failback to "+all[0], all[0]), Wait{}
		}
	}
	return nil, wait
}

// passed reports whether an operator's move passed over the node, and the node has been available
// ever since. A failback to that node would undo the move immediately.
func (p *picker) passed(s *service.Service, node string) bool {
	inc, was := s.Passed[node]
	return was && inc == p.nodes[node].Incarnation
}

// unlock is the command that releases the lock on all services.
const unlock = "clusteradm service unlock"

// lockedOn returns the wait for a service that has an owner while all services are locked. The
// service stays on its node.
func (p *picker) lockedOn(o *service.Owner, s *service.Service) Wait {
	switch o.Phase {
	case service.Starting:
		return inProgress("it is starting on %s", o.Node)
	case service.Failed:
		return Wait{fmt.Sprintf("it has failed on %s, and services are locked; last failure: %s", o.Node,
			lastFailure(s)), ForUnlock, unlock}
	}
	return Wait{}
}

// stuck returns the next step and the wait for a service that its owner could not stop. Only a
// reset or power-off of the node proves that the service is no longer running.
func (p *picker) stuck(s *service.Service) (*Step, Wait) {
	o := s.Owner
	n := p.nodes[o.Node]
	switch member := n.Member && n.Incarnation == o.Incarnation; {
	case member && n.Power:
		if loss := p.lossByFence(s, o.Node); loss != "" {
			return nil, Wait{fmt.Sprintf("%s failed to stop the service, but is not being fenced because %s; "+
				"last failure: %s", o.Node, loss, lastFailure(s)),
				ForPerson, "fix the cause on " + o.Node + ", which retries the stop every second"}
		}
		p.fencing = append(p.fencing, o.Node)
		return &Step{Do: Fence, Seq: o.Seq, Node: o.Node, Why: "the node failed to stop service " + s.Name},
			Wait{o.Node + " failed to stop the service and is being fenced", ForFence, ""}
	case member:
		why := fmt.Sprintf("%s failed to stop the service, and no fence device can power off %s: reset that node",
			o.Node, o.Node)
		if len(s.Failures) > 0 { // the message already has all that "service show" would print
			return nil, Wait{why + "; last failure: " + lastFailure(s), ForPerson, "reboot, on " + o.Node}
		}
		return nil, Wait{why, ForPerson, advice.Run("service show %s", s.Name)}
	}
	return nil, Wait{fmt.Sprintf("%s failed to stop the service: make sure that the node is off or has been reset, "+
		"then confirm that with fence_manual", o.Node), ForPerson, manualFenceCommand(o.Node)}
}

func lastFailure(s *service.Service) string {
	if len(s.Failures) == 0 {
		return "the cause is unknown"
	}
	return s.Failures[len(s.Failures)-1].Text()
}

// unowned returns the next step and the wait for a service that has no owner.
func (p *picker) unowned(s *service.Service) (*Step, Wait) {
	start := advice.Run("service start %s", s.Name)
	switch {
	case s.Disabled && len(s.Failures) > 0:
		return nil, Wait{"it is disabled; last failure: " + lastFailure(s), ForStart, start}
	case s.Disabled:
		return nil, Wait{"it is disabled", ForStart, start}
	case s.Frozen:
		return nil, p.frozen(s)
	case p.c.Locked:
		return nil, Wait{"services are locked", ForUnlock, unlock}
	}
	if w := cmp.Or(p.waitsForOther(s), p.waitsForVolume(s), p.c.Suspended[s.Name].wait()); w.Why != "" {
		return nil, w
	}
	to, why := s.To, ""
	if to == "" || p.refuses(s, to) != "" {
		to, why = p.pick(s)
	}
	if to == "" && s.To != "" { // it was stopped for a restart or move, so a standby node will do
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
		return nil, p.waitForNode(s, why)
	}
	p.take(s, to)
	return &Step{Do: Start, Seq: s.Seq, Node: to}, inProgress("it is about to start on %s", to)
}

// waitForNode returns the wait for a service that no node can take.
func (p *picker) waitForNode(s *service.Service, why string) Wait {
	w := Wait{cmp.Or(why, "the cluster has no node with the host role"), ForNode, "clusteradm node list"}
	if len(s.Failures) > 0 {
		w.Next = advice.Run("service start %s", s.Name) // this command clears the failures
		return w
	}
	for _, n := range p.c.Nodes {
		if n.Drained && s.Domain.Allows(n.Name) {
			w.Next = advice.Run("node undrain %s", n.Name)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(p.c.Services.Standby)) {
		if p.c.Services.Standby[n] && s.Domain.Allows(n) {
			w.Next = advice.Run("node standby --off %s", n)
		}
	}
	return w
}

func (p *picker) frozen(s *service.Service) Wait {
	if s.Owner != nil && p.ownerIsUp(s.Owner) {
		return Wait{}
	}
	return Wait{"it is frozen", ForThaw, advice.Run("service freeze --off %s", s.Name)}
}

// outside is the rank of nodes that are not in a domain.
const outside = 1 << 20

// rank returns the rank of a node in a domain. Lower is better.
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

// refuses returns why a node does not accept a service, or "" if it does.
func (p *picker) refuses(s *service.Service, node string) string {
	return cmp.Or(p.cannot(s, node), p.excluded(s, node))
}

// excluded returns why a service should leave and avoid a node that could run it, or "".
func (p *picker) excluded(s *service.Service, node string) string {
	dead := p.nodes[node].DeadNetwork
	inDead := func(c service.Claim) bool {
		a, err := netip.ParseAddr(c.Name)
		return err == nil && c.Kind == "address" && dead.Contains(a)
	}
	switch {
	case p.c.Services.Standby[node]:
		return node + " is in standby"
	case p.nodes[node].Drained:
		return node + " is drained"
	case dead.IsValid() && slices.ContainsFunc(s.Claims(), inDead):
		return "the link of " + node + " to " + dead.String() + " is dead"
	}
	return ""
}

// cannot is like refuses, but ignores the reasons of excluded.
func (p *picker) cannot(s *service.Service, node string) string {
	n, known := p.nodes[node]
	own := s.Owner != nil && s.Owner.Node == node
	others := p.load[node]
	if own {
		others--
	}
	alone := p.exclusive[node]
	switch {
	case !known:
		return node + " does not have the host role"
	case !n.Up, n.Down != "":
		return cmp.Or(n.Down, node+" is down")
	case !s.Domain.Allows(node):
		return node + " is not one of the service's allowed nodes"
	case s.Exclusive && others > 0:
		return node + " runs other services, and this service is exclusive"
	case alone != "" && alone != s.Name:
		return node + " is reserved for the exclusive service " + alone
	}
	if why := p.violation(s, node); why != "" {
		return why
	}
	for _, c := range p.claims[s.Name] {
		if by := p.has[node][c]; by != "" && by != s.Name {
			return fmt.Sprintf("%s already uses %s for service %s", node, c, by)
		}
	}
	if f := p.ban(s, node); f != nil {
		return f.Text()
	}
	if p.recentlyLeft(s, node) {
		return "it has failed too often on " + node
	}
	if p.c.predicting && !own {
		return p.unready(s, node)
	}
	return ""
}

// refusals collects the reasons why nodes refuse a service, without duplicates.
type refusals []struct{ nodes, why string }

// add records a reason. It splits the node off a reason such as "n1: no such file", so that nodes
// with the same reason are listed together.
func (w *refusals) add(node, why string) {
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

func (w refusals) String() string {
	var out []string
	for _, x := range w {
		if x.nodes != "" {
			x.why = x.nodes + ": " + x.why
		}
		out = append(out, x.why)
	}
	return strings.Join(out, "; ")
}

// pick returns the best node for a service other than its owner, or the reason why there is none.
func (p *picker) pick(s *service.Service) (node, why string) {
	ok, why := p.candidates(s)
	if len(ok) == 0 {
		return "", why
	}
	return ok[0], ""
}

// candidates returns all nodes from which pick chooses, best first, or the reason why there are
// none. A service never leaves its owner for an unready node. Once it has no owner, such nodes come
// last, because their reports may be outdated or wrong.
func (p *picker) candidates(s *service.Service) (ok []string, why string) {
	not := refusals{}
	for _, n := range slices.Sorted(maps.Keys(p.nodes)) {
		if s.Owner != nil && s.Owner.Node == n {
			continue
		}
		w := p.refuses(s, n)
		if w == "" && s.Owner != nil {
			w = p.unready(s, n)
		}
		if w == "" {
			ok = append(ok, n)
		} else if s.Domain.Allows(n) {
			not.add(n, w)
		}
	}
	if len(ok) == 0 {
		return nil, not.String()
	}
	unready := func(node string) int { return min(1, len(p.unready(s, node))) }
	slices.SortStableFunc(ok, func(a, b string) int {
		return cmp.Or(unready(a)-unready(b), p.strandedFollowers(s, a)-p.strandedFollowers(s, b),
			rank(&s.Domain, a)-rank(&s.Domain, b), p.load[a]-p.load[b])
	})
	return ok, ""
}

// unready returns why a node has reported that it could not start a service, or "".
func (p *picker) unready(s *service.Service, node string) string {
	if why := p.c.Unready[s.Name][node]; why != "" {
		return node + ": " + why
	}
	return ""
}
