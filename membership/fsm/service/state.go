// Package service is sub-machine 6 of the cluster state. It stores the services, their desired
// state, and the node that may currently run each service (its owner).
//
// A service has at most one owner, and each ownership has a unique number. An ownership begins with
// Place and ends in one of three ways (SAFETY §8):
//
//   - The owner reports that nothing of the service is left on it.
//   - The owner is fenced, with evidence that none of its processes is running (power fencing, a
//     reboot or manual confirmation).
//   - The owner is fenced in another way, and its lease and the following KillTime have expired.
//
// The diagram shows these paths:
//
//	Place ──▶ starting ──▶ started ──▶ (Stop) ──▶ Report stopped ─────────────┐
//	              └────────────┴──▶ evicted ──▶ Fenced, dead ─────────────────┴▶ no owner
//	                                    └─────▶ Fenced, not dead ──▶ Lapse ───┘
//
// The package is pure and makes no placement decisions. service/plan decides the next step for the
// cluster, and service/reconcile decides what each node does.
package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// KillTime is how long a node may take to kill its services after its lease expires.
const KillTime = 5 * time.Second

// State is the complete state of state machine 6.
type State struct {
	// Last is the most recent ownership number. Numbers are never reused, not even by another
	// service.
	Last     uint64              `json:"last"`
	Services map[string]*Service `json:"services"`
	// Standby is the set of nodes that receive no services, and that hand over their services if
	// another node can run them.
	Standby map[string]bool `json:"standby,omitempty"`
	// Sharing has the NFS and SMB shares of the services.
	Sharing Sharing `json:"sharing,omitzero"`
}

// Service is the configuration and state of one service.
type Service struct {
	Spec
	Version uint64 `json:"version"` // Raft log index of the last Define
	Request string `json:"request"` // ID of the request that created this version

	// These fields are the desired state that operators set.
	Disabled bool   `json:"disabled,omitempty"`
	Frozen   bool   `json:"frozen,omitempty"` // the cluster takes no action on the service
	To       string `json:"to,omitempty"`     // preferred node for the next start only
	Asked    bool   `json:"asked,omitempty"`  // an operator chose To
	// Passed has the nodes that were available when an operator last moved the service, with their
	// incarnations. These nodes do not count as having come back, so they cause no failback. The
	// map is never changed in place.
	Passed map[string]uint64 `json:"passed,omitempty"`

	Seq   uint64 `json:"seq"` // the service's last ownership number
	Owner *Owner `json:"owner,omitempty"`
	Last  string `json:"last,omitempty"` // node of the last ownership that ended
	// Failures lists the most recent failures, oldest first.
	Failures []Failure `json:"failures,omitempty"`
	// Databases has the records of the database resources, by name. It is never changed in place.
	Databases map[string]Database `json:"databases,omitempty"`

	// Fallback is the configuration that ran before an edit, until the edited service has started
	// once. It is never changed in place.
	Fallback *Spec `json:"fallback,omitempty"`
	// Reverted is the failed start that undid the last edit, or nil. It is never changed in place.
	Reverted *Failure `json:"reverted,omitempty"`
}

// Spec is the configuration of a service.
type Spec struct {
	Name      string     `json:"name"`
	Resources []Resource `json:"resources"`
	Domain    Domain     `json:"domain,omitzero"`
	Recovery  Recovery   `json:"recovery,omitempty"`
	// MaxRestarts is how often the service is restarted on one node within Window before it moves
	// to another node. With 0, the service moves after repeated failures only if another node can
	// take it (plan.DefaultRestarts).
	MaxRestarts int           `json:"max_restarts,omitempty"`
	Window      time.Duration `json:"window_ns,omitempty"` // 0: restarts never expire
	Exclusive   bool          `json:"exclusive,omitempty"` // shares its node with no other service
	Depend      string        `json:"depend,omitempty"`    // a service that must be running, on any node
	Priority    int           `json:"priority,omitempty"`  // lower values are placed first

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

// Resource is a component of a service. It starts after its parent and stops before it.
type Resource struct {
	Type     string            `json:"type"` // ip, fs, script, systemd, ocf:PROVIDER:AGENT …
	Name     string            `json:"name"` // unique in the service
	Params   map[string]string `json:"params,omitempty"`
	Children []Resource        `json:"children,omitempty"`
	Timeouts Timeouts          `json:"timeouts,omitzero"`
	// Secret names the parameters whose values are in Spec.Sealed. Params has a mask for them.
	Secret []string `json:"secret,omitempty"`
}

// Domain is a failover domain, which determines where a service may run.
type Domain struct {
	Nodes      map[string]int `json:"nodes,omitempty"`      // priority by member: 1 is the highest, 0 ranks last
	Ordered    bool           `json:"ordered,omitempty"`    // priorities apply
	Restricted bool           `json:"restricted,omitempty"` // only members may run the service
	Failback   bool           `json:"failback,omitempty"`   // move to a preferred member when it returns
}

// Recovery is the policy for a running service that fails.
type Recovery string

// The recovery policies are those of rgmanager. The empty value means Restart.
const (
	Restart        Recovery = "restart"
	Relocate       Recovery = "relocate"
	Disable        Recovery = "disable"
	RestartDisable Recovery = "restart-disable" // like Restart, but disables instead of moving
)

// Owner is the node that may run a service. No other node may run the service until this ownership
// has ended.
type Owner struct {
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Seq         uint64    `json:"seq"`
	Phase       Phase     `json:"phase"`
	Since       time.Time `json:"since"`          // when the phase began
	Stop        string    `json:"stop,omitempty"` // reason for a requested stop, or empty
	// Fenced means that the node can no longer reach storage, but its processes may still run.
	Fenced bool `json:"fenced,omitempty"`
	// Previous is the configuration from before an edit, until the owner has applied that edit.
	Previous *Spec `json:"previous,omitempty"`
}

// Phase is the state of a service on its owner.
type Phase string

// These are the phases. Reporting Stopped ends the ownership.
const (
	Starting Phase = "starting"
	Started  Phase = "started"
	Failed   Phase = "failed" // started, but a check has failed
	Stuck    Phase = "stuck"  // the stop failed, so parts may still be running
	Stopped  Phase = "stopped"
)

// clusterDiskID is part of the /dev/disk/by-id name of every disk with a generated identity
// (scsi.NAA6). An imported WWID proves nothing, because the former target may still serve it.
const clusterDiskID = "602424b"

// Uncut returns a disk that the service mounts and that the cluster's targets may not serve, or ""
// if there is none. Target-level fencing does not stop the owner from writing to such a disk.
func (s *Spec) Uncut() string { return unfencedDevice(s.Resources) }

func unfencedDevice(rs []Resource) string {
	for i := range rs {
		r := &rs[i]
		disk := r.Params["device"]
		mounts := r.Type == "fs" || r.Type == "ocf:heartbeat:Filesystem"
		if mounts && strings.HasPrefix(disk, "/dev/") && !strings.Contains(disk, clusterDiskID) {
			return disk
		}
		if disk := unfencedDevice(r.Children); disk != "" {
			return disk
		}
	}
	return ""
}

// Lapses reports whether the ownership ends once the node's lease and KillTime have expired. It
// does not end for a stuck service, whose processes have already survived a stop. Nor does it end
// for a service on a foreign disk, because pending writes can reach that disk later.
func (s *Service) Lapses() bool {
	return s.Owner != nil && s.Owner.Fenced && s.Owner.Phase != Stuck && s.InUse().Uncut() == ""
}

// Failure describes one failure of a service.
type Failure struct {
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	At          time.Time `json:"at"`
	During      Phase     `json:"during"`   // Starting, Started or Stuck
	Resource    string    `json:"resource"` // "ip:192.0.2.50"
	Why         string    `json:"why"`
	// Hard means that the node cannot run the service until it is repaired, because something is
	// missing on the node.
	Hard bool `json:"hard,omitempty"`
}

const (
	// maxFailures is the number of failures kept per service. More are kept if the service has a
	// higher restart limit, because restarts are counted from this list.
	maxFailures = 16
	// MaxRestarts is the upper limit of Spec.MaxRestarts.
	MaxRestarts = 100
)

func newState() *State { return &State{Services: map[string]*Service{}} }

// Used reports whether any service was ever placed, in which case nodes may have state for one.
func (s *State) Used() bool { return s.Last > 0 }

// List returns all services in placement order.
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

// Arrive records that a service is being placed on a node. member returns the incarnation of a
// node, or 0 if the node is not an active member.
func (s *State) Arrive(x *Service, node string, member func(node string) uint64) {
	asked := x.Asked && x.To == node
	if inc, was := x.Passed[node]; asked || was && inc == member(node) { // the last move is superseded or undone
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

// Away records that a node is temporarily unavailable for services. It removes the node from
// Service.Passed, so that services can fail back when the node returns.
func (s *State) Away(node string) {
	for _, x := range s.Services {
		if _, was := x.Passed[node]; !was {
			continue
		}
		x.Passed = maps.Clone(x.Passed)
		delete(x.Passed, node)
		if len(x.Passed) == 0 {
			x.Passed = nil // empty is always nil, as after restoring a snapshot
		}
	}
}

// Clone returns a deep copy.
func (s *State) Clone() *State {
	c := &State{Last: s.Last, Services: make(map[string]*Service, len(s.Services)), Standby: maps.Clone(s.Standby),
		Sharing: s.Sharing}
	for n, x := range s.Services {
		c.Services[n] = x.Clone()
	}
	return c
}

// Clone returns a deep copy, except for the configuration, which is never changed in place.
func (s *Service) Clone() *Service {
	c := *s
	c.Failures = slices.Clone(s.Failures)
	if s.Owner != nil {
		o := *s.Owner
		c.Owner = &o
	}
	return &c
}

// Text returns the failure as a message: "n1: start of ip:192.0.2.50: no such interface".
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
