// Package service is sub-machine 6: what services there are, what operators want of them,
// and who may run each now.
//
// A service has at most one owner, and each owner a number of its own. It begins with Place
// and ends in one of three ways: the owner said that nothing of the service is left on it; it
// was fenced, and no process of it lives; or it was fenced otherwise, and its lease and
// KillTime after it are over (SAFETY §8).
//
//	Place ──▶ starting ──▶ started ──▶ (Stop) ──▶ Report stopped ─────────────┐
//	              └────────────┴──▶ evicted ──▶ Fenced, dead ─────────────────┴▶ nobody's
//	                                    └─────▶ Fenced, not dead ──▶ Lapse ───┘
//
// It is pure, and decides nothing: service/plan says what is next, service/keep what a node
// does about it.
package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// KillTime is how long after the end of its lease a node may need to end what it runs.
const KillTime = 5 * time.Second

// State is all of machine 6.
type State struct {
	// Last is the number of the last owner; numbers are never used twice, also not by another service.
	Last     uint64              `json:"last"`
	Services map[string]*Service `json:"services"`
	// Standby are nodes that get no service, and give away theirs where another can run it.
	Standby map[string]bool `json:"standby,omitempty"`
}

// Service is one service.
type Service struct {
	Spec
	Version uint64 `json:"version"` // log index of the last Define
	Request string `json:"request"` // that made this version

	// What operators want.
	Disabled bool   `json:"disabled,omitempty"`
	Frozen   bool   `json:"frozen,omitempty"` // nothing is done about it, whatever happens
	To       string `json:"to,omitempty"`     // where it goes next, if it can; one place, not a rule
	Asked    bool   `json:"asked,omitempty"`  // To is an operator's word
	// Passed are the nodes that were there when an operator moved it last, with their
	// incarnations: none of them is one that came back. The map is never changed in place.
	Passed map[string]uint64 `json:"passed,omitempty"`

	Seq   uint64 `json:"seq"` // number of the last owner
	Owner *Owner `json:"owner,omitempty"`
	Last  string `json:"last,omitempty"` // node of the last owner that is none any more
	// Failures are the last ones, oldest first.
	Failures []Failure `json:"failures,omitempty"`
}

// Spec is the configuration of a service.
type Spec struct {
	Name      string     `json:"name"`
	Resources []Resource `json:"resources"`
	Domain    Domain     `json:"domain,omitzero"`
	Recovery  Recovery   `json:"recovery,omitempty"`
	// MaxRestarts in Window are made on one node before the service goes to another. With 0, the
	// service moves after repeated failures only if another node can take it (plan.DefaultRestarts).
	MaxRestarts int           `json:"max_restarts,omitempty"`
	Window      time.Duration `json:"window_ns,omitempty"` // 0: a restart is never forgotten
	Exclusive   bool          `json:"exclusive,omitempty"` // runs only where nothing else does
	Depend      string        `json:"depend,omitempty"`    // a service that must be started, anywhere
	Priority    int           `json:"priority,omitempty"`  // lower ones are placed first

	// Interval is the time between two checks. Zero selects the default.
	Interval time.Duration `json:"interval_ns,omitempty"`
	// After names more services that must be started first, like Depend.
	After []string `json:"after,omitempty"`
	// With names a service that must be started first, on the same node.
	With string `json:"with,omitempty"`
	// Apart names services with which this service never shares a node.
	Apart []string `json:"apart,omitempty"`
	// NoProbe keeps the nodes from looking for instances that run outside the cluster.
	NoProbe bool `json:"no_probe,omitempty"`
	// Sealed has the values of the secret parameters, or is nil. It is never changed in place.
	Sealed *Sealed `json:"sealed,omitempty"`
}

// Resource is a part of a service. It starts after its parent, and stops before it.
type Resource struct {
	Type     string            `json:"type"` // ip, fs, script, systemd, ocf:PROVIDER:AGENT …
	Name     string            `json:"name"` // unique in the service
	Params   map[string]string `json:"params,omitempty"`
	Children []Resource        `json:"children,omitempty"`
	Timeouts Timeouts          `json:"timeouts,omitzero"`
	// Secret names the parameters whose values are in Spec.Sealed. Params has a mask for them.
	Secret []string `json:"secret,omitempty"`
}

// Domain is where a service may run.
type Domain struct {
	Nodes      map[string]int `json:"nodes,omitempty"`      // members, with their priority: 1 is the best, 0 the last
	Ordered    bool           `json:"ordered,omitempty"`    // priorities count
	Restricted bool           `json:"restricted,omitempty"` // nobody else may run it
	Failback   bool           `json:"failback,omitempty"`   // it goes to a better member that is back
}

// Recovery is what follows when a service fails where it runs.
type Recovery string

// The ways, as rgmanager has them. Empty is Restart.
const (
	Restart        Recovery = "restart"
	Relocate       Recovery = "relocate"
	Disable        Recovery = "disable"
	RestartDisable Recovery = "restart-disable" // as Restart, and disabled where that would move it
)

// Owner is who may run a service. Nobody else may before it is gone.
type Owner struct {
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Seq         uint64    `json:"seq"`
	Phase       Phase     `json:"phase"`
	Since       time.Time `json:"since"`          // of the phase
	Stop        string    `json:"stop,omitempty"` // why it shall stop; empty: it shall run
	// Fenced: the node reaches no storage any more, but its processes may live.
	Fenced bool `json:"fenced,omitempty"`
	// Previous is the configuration from before an edit, until the owner has applied that edit.
	Previous *Spec `json:"previous,omitempty"`
}

// Phase is how far an owner is.
type Phase string

// The phases. An owner that says Stopped is none any more.
const (
	Starting Phase = "starting"
	Started  Phase = "started"
	Failed   Phase = "failed" // started, and not well
	Stuck    Phase = "stuck"  // it could not be stopped: nobody knows what still runs
	Stopped  Phase = "stopped"
)

// ours is in the names below /dev/disk/by-id of every disk that the cluster serves (scsi.NAA6).
const ours = "602424b"

// Uncut is a disk that the service mounts and that our targets may not serve, "" if there is none:
// a fence by them does not keep the owner from writing to it.
func (s *Spec) Uncut() string { return uncut(s.Resources) }

func uncut(rs []Resource) string {
	for i := range rs {
		r := &rs[i]
		disk := r.Params["device"]
		mounts := r.Type == "fs" || r.Type == "ocf:heartbeat:Filesystem"
		if mounts && strings.HasPrefix(disk, "/dev/") && !strings.Contains(disk, ours) {
			return disk
		}
		if disk := uncut(r.Children); disk != "" {
			return disk
		}
	}
	return ""
}

// Lapses tells whether an ownership ends with the node's lease and KillTime. What could not be
// stopped when it was tried may well outlive both, and so may what is still to be written to a
// disk of others.
func (s *Service) Lapses() bool {
	return s.Owner != nil && s.Owner.Fenced && s.Owner.Phase != Stuck && s.InUse().Uncut() == ""
}

// Failure is one of a service.
type Failure struct {
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	At          time.Time `json:"at"`
	During      Phase     `json:"during"`   // Starting, Started or Stuck
	Resource    string    `json:"resource"` // "ip:192.0.2.50"
	Why         string    `json:"why"`
	// Hard: the node can never run it as it is, something is missing there.
	Hard bool `json:"hard,omitempty"`
}

const (
	// maxFailures are kept of each service, and more where it may be restarted more often: they are counted.
	maxFailures = 16
	// MaxRestarts is the most that Spec.MaxRestarts can be.
	MaxRestarts = 100
)

func newState() *State { return &State{Services: map[string]*Service{}} }

// Used tells whether a service was ever placed: then nodes may have something of one.
func (s *State) Used() bool { return s.Last > 0 }

// List is every service, the first to be placed first.
func (s *State) List() []*Service {
	return slices.SortedFunc(maps.Values(s.Services), func(a, b *Service) int {
		if d := a.Priority - b.Priority; d != 0 {
			return d
		}
		if a.Name < b.Name {
			return -1
		}
		return 1
	})
}

// Arrive notes that a service goes to a node now. member is the incarnation of a node, 0 if it is
// no active member.
func (s *State) Arrive(x *Service, node string, member func(node string) uint64) {
	asked := x.Asked && x.To == node
	if inc, was := x.Passed[node]; asked || was && inc == member(node) { // the last move is outdone, or undone
		x.Passed = nil
	}
	x.To, x.Asked = "", false
	if !asked || !x.Domain.Failback {
		return
	}
	for n := range x.Domain.Nodes {
		if inc := member(n); inc != 0 && n != node && !s.Standby[n] {
			if x.Passed == nil {
				x.Passed = map[string]uint64{}
			}
			x.Passed[n] = inc
		}
	}
}

// Away notes that a node takes no services for a while: a move has not passed it over when it is back.
func (s *State) Away(node string) {
	for _, x := range s.Services {
		if _, was := x.Passed[node]; !was {
			continue
		}
		x.Passed = maps.Clone(x.Passed)
		delete(x.Passed, node)
		if len(x.Passed) == 0 {
			x.Passed = nil // one form of nothing, also after a snapshot
		}
	}
}

// Clone is a deep copy.
func (s *State) Clone() *State {
	c := &State{Last: s.Last, Services: make(map[string]*Service, len(s.Services)), Standby: maps.Clone(s.Standby)}
	for n, x := range s.Services {
		c.Services[n] = x.Clone()
	}
	return c
}

// Clone is a deep copy, but for the configuration, which is never changed in place.
func (s *Service) Clone() *Service {
	c := *s
	c.Failures = slices.Clone(s.Failures)
	if s.Owner != nil {
		o := *s.Owner
		c.Owner = &o
	}
	return &c
}

// Text is what a failure says to people: "n1: start of ip:192.0.2.50: no such interface".
func (f *Failure) Text() string {
	verb := "check"
	switch f.During {
	case Starting:
		verb = "start"
	case Stuck, Stopped:
		verb = "stop"
	}
	if f.Resource == "" {
		return f.Node + ": " + f.Why
	}
	return fmt.Sprintf("%s: %s of %s: %s", f.Node, verb, f.Resource, f.Why)
}
