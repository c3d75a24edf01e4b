// Package localnode defines what the parts of a node's control process share, and the interface
// through which they use that process. It imports none of the parts.
package localnode

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// Host is the interface of the control process for its parts. Only Apply and Current block.
type Host interface {
	// Self returns this node's current identity. The incarnation increases with each admission.
	Self() Self
	// Cluster returns the local cluster state, which may lag behind the leader's.
	Cluster() *machines.Cluster
	// Apply replicates a command through Raft. It fails if this node is not the leader.
	Apply(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Current waits until the local state includes every change acknowledged before the call.
	Current(ctx context.Context) error

	// Leader returns the current Raft leader, or the zero value if there is none, and reports
	// whether it is this node.
	Leader() (p Peer, us bool)
	// Peers returns the other members with the addresses at which they are currently tried.
	Peers() []Peer
	// Client returns a client for another node's API that authenticates as this node.
	Client(p Peer) *api.Client

	// CaughtUp reports whether the local state has been current at least once since this process
	// started.
	CaughtUp() bool
	// LeaseLeft returns the time until this node's lease expires, or 0 or less if it has expired.
	LeaseLeft() time.Duration

	// Event publishes an event for operators. No decision depends on events.
	Event(kind, text string, data map[string]any)
	// Go runs f in a goroutine that the control process waits for at shutdown.
	Go(f func())
}

// Self identifies this node.
type Self struct {
	Node        string
	Incarnation uint64
	Cluster     string // UUID
}

// Base holds the dependencies that every part has.
type Base struct {
	Host
	Config config.Config
	Clock  env.Clock
	Log    *zap.Logger
	Binary Binary
	Boot   string // Boot is the ID of the kernel's current boot.
}

// Record returns the record of a member from the local cluster state.
func (b *Base) Record(node string) (rec members.Record, known bool) {
	b.Cluster().Read(func(v machines.View) { rec, known = v.Members.Get(node) })
	return rec, known
}

// Storage returns the current state of volumes and targets, which the caller must not change.
func (b *Base) Storage() (s *storage.State) {
	b.Cluster().Read(func(v machines.View) { s = v.Storage.Shared() })
	return s
}

// Format returns the active cluster format.
func (b *Base) Format() (format uint32) {
	b.Cluster().Read(func(v machines.View) { format = v.Settings.Format() })
	return format
}

// RequiredFormat returns the cluster format that a node must support to take part in the cluster.
func (b *Base) RequiredFormat() (format uint32) {
	b.Cluster().Read(func(v machines.View) { format = v.Settings.RequiredFormat() })
	return format
}

// AwaitsUpgrade reports whether the cluster was migrated from an older format, and no operator has run
// "upgrade run" since. Until then, nothing may convert a share or add saves to a repository by itself.
// It also returns true while the local state is too old to show that.
func (b *Base) AwaitsUpgrade() (awaits bool) {
	b.Cluster().Read(func(v machines.View) {
		awaits = max(v.Settings.RequiredFormat(), clusterformat.Oldest) > v.Settings.Format()
	})
	return awaits
}

// RequireFormat returns an error if the active cluster format is older than the one that is needed
// for what, such as "tenants".
func RequireFormat(active, needed uint32, what string) error {
	if active >= needed {
		return nil
	}
	return api.Errorf(api.CodeRefused, "upgrade clusterd on every node, then run clusteradm upgrade run",
		"the cluster uses format %d, but format %d is required for %s", active, needed, what)
}

// Peer returns the addresses at which another member is currently tried.
func (b *Base) Peer(node string) (Peer, error) {
	for _, p := range b.Peers() {
		if p.Name == node {
			return p, nil
		}
	}
	return Peer{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", node)
}

// Records identifies a version of the member and volume records. A caller that took the version and
// then finished all work that follows from the records need not read them again until the version
// changes.
type Records struct{ members, storage, restores uint64 }

// Records returns the current version of the member and volume records.
func (b *Base) Records() Records {
	c := b.Cluster()
	_, restores, _ := c.Changed()
	return Records{c.Modified(fsm.Members), c.Modified(fsm.Storage), restores}
}

// Active returns the members that must hold leases.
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

// LongestLease returns the longest lease that any node may currently hold. A node whose control
// process is restarting has a longer lease than usual.
func (b *Base) LongestLease() time.Duration {
	lease := b.Config.Times().TTL
	b.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			lease = max(lease, r.Lease+r.Lease/20)
		}
	})
	return lease
}

// ToLeader sends a request to the leader, or calls here if this node is the leader.
func (b *Base) ToLeader(ctx context.Context, request api.Request[api.Done], here func() error) error {
	p, us := b.Leader()
	if us {
		return here()
	}
	if p.API == "" {
		return api.Errorf(api.CodeNoQuorum, "", "this node does not know of a leader")
	}
	ctx, cancel := context.WithTimeout(ctx, b.Config.Times().TTL)
	defer cancel()
	_, err := request.Send(ctx, b.Client(p))
	return err
}

// StateIsEmpty reports whether the local cluster state is still empty.
func (b *Base) StateIsEmpty() bool {
	var uuid string
	b.Cluster().Read(func(v machines.View) { _, uuid, _, _ = v.Members.Cluster() })
	return uuid == ""
}

// MemberOf converts a member record to the form that the failure detector uses.
func MemberOf(r *members.Record) detect.Member {
	return detect.Member{Node: r.Name, Incarnation: r.Incarnation, BootID: r.BootID, Lease: r.Lease}
}

// Peer holds the name and addresses of a member.
type Peer struct {
	Name string `json:"name"`
	API  string `json:"api"`
	Raft string `json:"raft"`
	// Alt is the node's second address, without a port.
	Alt string `json:"alt,omitempty"`
}

// PeerOf returns the Peer for a member with the given addresses.
func PeerOf(name string, a members.Addresses) Peer {
	return Peer{Name: name, API: a.API, Raft: a.Raft, Alt: a.Alt}
}

// ConnectAPI opens a connection to the API port on whichever address of p responds first. It is for
// short requests of processes that have no multihome.Network.
func (p Peer) ConnectAPI(ctx context.Context) (net.Conn, error) {
	return multihome.Connect(ctx, multihome.OnHosts(p.API, multihome.Pair(p.API, p.Alt))...)
}

// WithoutPort returns the host part of an address.
func WithoutPort(addr string) string {
	h, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return h
}

// NoLeader converts a raftlog.NotLeaderError to a no-quorum API error. It returns other errors
// unchanged.
func NoLeader(err error) error {
	var nl *raftlog.NotLeaderError
	if errors.As(err, &nl) {
		return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "%v", nl)
	}
	return err
}

// AskAll calls one concurrently for every peer whose API address is known, and returns the results
// by node name. Peers for which the call fails are omitted.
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
