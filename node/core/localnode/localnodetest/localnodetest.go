// Package localnodetest provides a fake control process for testing its parts. The node n1 is the
// leader and only voter of a real Raft log.
package localnodetest

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Host implements localnode.Host.
type Host struct {
	Raft    *raftlog.Node
	cluster *machines.Cluster
	clock   env.Clock
	wg      sync.WaitGroup
}

// noPort is a cluster port on which every dial fails.
type noPort struct{}

func (noPort) Dial(context.Context, string, string, string) (raftlog.Peer, net.Conn, error) {
	return raftlog.Peer{}, nil, errors.New("no network")
}

func (noPort) Handle(string, raftlog.Handler) {}

// Lead opens a Raft log in dir with n1 as its only voter, and returns once n1 is the leader. The
// log is closed when the test ends.
func Lead(t testing.TB, dir string, clock env.Clock) *Host {
	t.Helper()
	cl, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	r, err := raftlog.Open(raftlog.Config{Dir: dir, Name: "n1", Address: "n1:1", Profile: raftlog.Fast, Mux: noPort{},
		Cluster: cl, Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	if fresh, err := r.Fresh(); err != nil || fresh && r.Bootstrap() != nil {
		t.Fatal("no new log: ", err)
	}
	for l, _ := r.Leadership(); !r.IsLeader() || !l.Self; l, _ = r.Leadership() {
		time.Sleep(100 * time.Microsecond)
	}

	h := &Host{Raft: r, cluster: cl, clock: clock}
	t.Cleanup(h.wg.Wait)
	return h
}

// Populate makes n1 the first member of a cluster and adds others as members, which the test
// simulates. The cluster has the oldest format that a running cluster can have.
func Populate(t testing.TB, r *raftlog.Node, others ...string) {
	t.Helper()
	PopulateIn(t, r, clusterformat.Oldest, others...)
}

// PopulateIn is like Populate for a cluster of the given format, such as one that awaits its migration.
func PopulateIn(t testing.TB, r *raftlog.Node, format uint32, others ...string) {
	t.Helper()
	node := func(n string) members.NewNode {
		return members.NewNode{Name: n, BootID: "b", Format: format,
			Roles: members.Roles{Host: true, Storage: true}, Addresses: members.Addresses{Raft: n + ":1"}}
	}
	now, sum := time.Unix(1e9, 0), strings.Repeat("ab", 32)
	Must(t, r, members.Bootstrap{Cluster: "c", UUID: "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", Node: node("n1")})
	if format > 1 {
		Must(t, r, settings.Activate{Format: format})
	}
	Must(t, r, members.TokenCreate{Now: now, ID: "t", SHA256: sum, Expires: now.Add(time.Hour), Uses: -1,
		Roles: members.Roles{Host: true, Storage: true}})
	for _, n := range others {
		Must(t, r, members.AddNode{Request: n, Now: now, Token: "t", Proof: sum, Node: node(n)})
		Must(t, r, members.Admit{Now: now, Node: n, BootID: "b"})
	}
}

// Must commits a command and fails the test if it is refused.
func Must(t testing.TB, r *raftlog.Node, c fsm.Command) {
	t.Helper()
	if res, err := r.Apply(t.Context(), c); errors.Join(err, res.Err) != nil {
		t.Fatalf("%T: %v", c, err)
	}
}

// Volume creates a volume "v" with a LUN and a single replica on node, and returns its UUID.
func Volume(t testing.TB, r *raftlog.Node, node string) string {
	t.Helper()
	id := uuid.New()
	names, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	Must(t, r, storage.TargetCreate{Request: "t", IQN: "iqn.2026-01.test:t", ACL: storage.ACL{Open: true}})
	Must(t, r, storage.LunCreateVolume{Request: "v", Target: "iqn.2026-01.test:t", Number: storage.NextFree,
		Volume: storage.NewVolume{Name: "v", Identity: names, Config: replica.Config{UUID: id.String(), Size: 1 << 20,
			BlockSize: 512, Epoch: 1, Lineage: "l1", Primary: node, ISR: []string{node}}}})
	Must(t, r, storage.VolumeReady{UUID: id.String(), Epoch: 1})
	return id.String()
}

// Base returns the localnode.Base for a part under test.
func (h *Host) Base() localnode.Base {
	return localnode.Base{Host: h, Config: config.Default(), Clock: h.clock, Log: zap.NewNop()}
}

// Self implements localnode.Host.
func (h *Host) Self() localnode.Self { return localnode.Self{Node: "n1", Incarnation: 1} }

// Cluster implements localnode.Host.
func (h *Host) Cluster() *machines.Cluster { return h.cluster }

// Apply implements localnode.Host.
func (h *Host) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return h.Raft.Apply(ctx, c)
}

// Current implements localnode.Host.
func (h *Host) Current(ctx context.Context) error { return h.Raft.Barrier(ctx) }

// Leader implements localnode.Host.
func (h *Host) Leader() (localnode.Peer, bool) { return localnode.Peer{Name: "n1", Raft: "n1:1"}, true }

// Peers implements localnode.Host.
func (h *Host) Peers() []localnode.Peer { return nil }

// Client implements localnode.Host. The client cannot connect to anything.
func (h *Host) Client(localnode.Peer) *api.Client { return api.Dial("/nowhere") }

// CaughtUp implements localnode.Host.
func (h *Host) CaughtUp() bool { return true }

// LeaseLeft implements localnode.Host.
func (h *Host) LeaseLeft() time.Duration { return time.Minute }

// Event implements localnode.Host.
func (h *Host) Event(string, string, map[string]any) {}

// Go implements localnode.Host.
func (h *Host) Go(f func()) { h.wg.Go(f) }
