// Package host is what the parts of a node's control process have in common, and what they
// may ask of it. It imports none of them.
package host

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// Host is the control process as its parts see it. No call but Apply and Current waits.
type Host interface {
	// Self is who this node is now: its incarnation rises with each admission.
	Self() Self
	// Cluster is the state of the log here, which may lag behind that of the leader.
	Cluster() *machines.Cluster
	// Apply replicates a command. It fails where this node does not lead.
	Apply(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Current returns when the state here has all that was acknowledged before the call.
	Current(ctx context.Context) error

	// Leader is who leads as Raft knows it, zero if nobody does, and whether it is this node.
	Leader() (p Peer, us bool)
	// Peers are the other members, where they are looked for now.
	Peers() []Peer
	// Client talks to the API of another node, as this one.
	Client(p Peer) *api.Client

	// CaughtUp tells whether the state has been current once since this process began.
	CaughtUp() bool
	// LeaseLeft is for how long this node's lease still runs, 0 or less if it is over.
	LeaseLeft() time.Duration

	// Event tells people what happened. Nothing is decided by it.
	Event(kind, text string, data map[string]any)
	// Go runs f in a goroutine for which the control process waits when it ends.
	Go(f func())
}

// Self is who a node is.
type Self struct {
	Node        string
	Incarnation uint64
	Cluster     string // uuid
}

// Base is what every part is made with.
type Base struct {
	Host
	Config config.Config
	Clock  env.Clock
	Log    *zap.Logger
}

// Record is what the log says of a member.
func (b *Base) Record(node string) (rec members.Record, known bool) {
	b.Cluster().Read(func(v machines.View) { rec, known = v.Members.Get(node) })
	return rec, known
}

// Format returns the cluster format that is in force.
func (b *Base) Format() (format uint32) {
	b.Cluster().Read(func(v machines.View) { format = v.Settings.Format() })
	return format
}

// Peer is where another member is looked for now.
func (b *Base) Peer(node string) (Peer, error) {
	for _, p := range b.Peers() {
		if p.Name == node {
			return p, nil
		}
	}
	return Peer{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "no node is called %s", node)
}

// Records says of which change the records of members and volumes are. Who has done all that
// follows from them, and asked for this before, need not read them again while it is the same.
type Records struct{ members, storage, restores uint64 }

// Records gives those of now.
func (b *Base) Records() Records {
	c := b.Cluster()
	_, restores, _ := c.Changed()
	return Records{c.Modified(fsm.Members), c.Modified(fsm.Storage), restores}
}

// Active are the members that must hold leases.
func (b *Base) Active() (out []detect.Member) {
	b.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() {
				out = append(out, MemberOf(&r))
			}
		}
	})
	return out
}

// LongestLease is the longest that any node may have now: that of one whose control is
// being replaced is longer than others.
func (b *Base) LongestLease() time.Duration {
	lease := b.Config.Times().TTL
	b.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			lease = max(lease, r.Lease+r.Lease/20)
		}
	})
	return lease
}

// ToLeader posts body to the leader, or does it here if that is this node.
func (b *Base) ToLeader(ctx context.Context, path string, body any, here func() error) error {
	p, us := b.Leader()
	if us {
		return here()
	}
	if p.API == "" {
		return api.Errorf(api.CodeNoQuorum, "", "no leader is known")
	}
	ctx, cancel := context.WithTimeout(ctx, b.Config.Times().TTL)
	defer cancel()
	_, err := api.Post[api.Done](ctx, b.Client(p), path, body)
	return err
}

// KnowsNobody tells whether the state here is still empty.
func (b *Base) KnowsNobody() bool {
	var uuid string
	b.Cluster().Read(func(v machines.View) { _, uuid, _, _ = v.Members.Cluster() })
	return uuid == ""
}

// MemberOf is a record as detection sees it.
func MemberOf(r *members.Record) detect.Member {
	return detect.Member{Node: r.Name, Incarnation: r.Incarnation, BootID: r.BootID, Lease: r.Lease}
}

// Peer is a member's address for asking.
type Peer struct {
	Name string `json:"name"`
	API  string `json:"api"`
	Raft string `json:"raft"`
}

// PeerOf is how a member is reached that has these addresses.
func PeerOf(name string, a members.Addresses) Peer {
	return Peer{Name: name, API: a.API, Raft: a.Raft}
}

// WithoutPort is the host part of an address.
func WithoutPort(addr string) string {
	h, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return h
}

// NoLeader says to users what the log says when this node does not lead.
func NoLeader(err error) error {
	var nl *raftlog.NotLeaderError
	if errors.As(err, &nl) {
		return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "%v", nl)
	}
	return err
}

// AskAll asks nodes whose address is known, side by side. Who does not answer is missing.
func AskAll[T any](ask []Peer, one func(Peer) (T, error)) map[string]T {
	out := map[string]T{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, p := range ask {
		if p.API == "" {
			continue
		}
		wg.Go(func() {
			said, err := one(p)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out[p.Name] = said
		})
	}
	wg.Wait()
	return out
}
