// Package dlmtest provides cluster locks for tests that have no cluster. It runs real lock managers
// for one or more nodes in the test process, and connects them through the cluster's real state
// machines.
//
//	c := dlmtest.New(t, 3)
//	a, err := dlm.Open(ctx, c.Socket(1))
package dlmtest

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/manager"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// Cluster is a set of nodes named n1, n2 and so on, each with a lock manager. The nodes are stopped
// when the test ends.
type Cluster struct {
	t     testing.TB
	dir   string
	log   *machines.Cluster
	nodes []*node
	short int           // the node with a short lease, which can be cut off; 0 for none
	lease time.Duration // lease duration of that node
	grant uint64

	mu    sync.Mutex
	index uint64
	news  chan struct{} // closed when an entry is appended to the log
}

// node is one node of a Cluster.
type node struct {
	c    *Cluster
	id   int
	name string

	mu   sync.Mutex
	stop context.CancelFunc // stops its simulated process; nil if none is running
	last env.Boot           // latest time at which the previous process can have exited
	wg   sync.WaitGroup
	m    *manager.Manager
	left chan struct{} // closed when m has left its lockspaces
	cut  atomic.Bool
}

// Option configures New.
type Option func(*Cluster)

// Lease sets the lease duration of one node, which is how long the node remains a member after Cut.
func Lease(node int, d time.Duration) Option { return func(c *Cluster) { c.short, c.lease = node, d } }

// Tokens makes lockspaces start a new generation after a node has issued n tokens.
func Tokens(n uint64) Option { return func(c *Cluster) { c.grant = n } }

// New starts a cluster with the given number of nodes.
func New(t testing.TB, nodes int, opts ...Option) *Cluster {
	t.Helper()
	dir, err := os.MkdirTemp("", "dlm") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	c := &Cluster{t: t, dir: dir, news: make(chan struct{})}
	for _, o := range opts {
		o(c)
	}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			n.end()
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if c.log, err = machines.New(zap.NewNop()); err != nil {
		t.Fatal(err)
	}
	c.found(nodes)
	for i := range nodes {
		c.nodes = append(c.nodes, &node{c: c, id: i + 1, name: fmt.Sprintf("n%d", i+1), last: 1})
	}
	for i := range nodes {
		c.Start(i + 1)
	}
	return c
}

// Socket returns the path of a node's client socket. Nodes are numbered from 1.
func (c *Cluster) Socket(node int) string {
	return filepath.Join(c.dir, fmt.Sprintf("n%d.%s", node, dlm.SocketName))
}

// Start starts the lock manager of a node.
func (c *Cluster) Start(node int) {
	c.t.Helper()
	if err := c.nodes[node-1].begin(); err != nil {
		c.t.Fatal(err)
	}
}

// Stop stops the lock manager of a node, so its clients lose their locks. The node remains a
// member.
func (c *Cluster) Stop(node int) { c.nodes[node-1].end() }

// Leave shuts down the lock manager of a node cleanly, so the other nodes do not have to wait for a
// fence.
func (c *Cluster) Leave(node int) {
	n := c.nodes[node-1]
	n.m.Leave()
	<-n.left
	n.end()
}

// Kill simulates the failure of a node, which is then evicted and fenced.
func (c *Cluster) Kill(node int) {
	c.t.Helper()
	n := c.nodes[node-1]
	n.end()
	c.Evict(node)
	c.Fence(node)
}

// Cut partitions a node from the cluster state. The lease that the Lease option gave it then
// expires.
func (c *Cluster) Cut(node int) { c.nodes[node-1].cut.Store(true) }

// Heal undoes Cut. If the node was evicted and fenced in the meantime, it is readmitted.
func (c *Cluster) Heal(node int) {
	c.t.Helper()
	if r := c.record(node); !r.Active() {
		c.must(members.Admit{Now: time.Now(), Node: r.Name, From: r.Incarnation, BootID: fmt.Sprint("b", r.Incarnation+1)})
	}
	c.nodes[node-1].cut.Store(false)
}

// Evict removes a node from the cluster, even if it is still running. Its locks are not granted to
// others before Fence.
func (c *Cluster) Evict(node int) {
	c.t.Helper()
	r := c.record(node)
	c.must(members.Evict{Now: time.Now(), Node: r.Name, Incarnation: r.Incarnation, BootID: r.BootID, Reason: "a test"})
}

// Extend records in the log that a node has the longer lease of a restart.
func (c *Cluster) Extend(node int, lease time.Duration) {
	c.t.Helper()
	r := c.record(node)
	c.must(members.Extend{Node: r.Name, Incarnation: r.Incarnation, Lease: lease})
}

// Fence closes the fence of an evicted node.
func (c *Cluster) Fence(node int) {
	c.t.Helper()
	var open []fencing.Open
	c.log.Read(func(v machines.View) { open = v.Fencing.OpenFences() })
	for _, o := range open {
		if o.Node == c.nodes[node-1].name {
			c.must(fencing.Fenced{Now: time.Now(), Node: o.Node, Epoch: o.Epoch,
				Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "a test", Reason: "a test"}})
		}
	}
}

// Sharers returns the members of a lockspace according to the cluster state.
func (c *Cluster) Sharers(space string) (nodes []string) {
	c.log.Read(func(v machines.View) {
		if sp := v.Locks.State().Spaces[lockspace.Own(space)]; sp != nil {
			nodes = sp.Members()
		}
	})
	return nodes
}

func (c *Cluster) record(node int) (r members.Record) {
	c.log.Read(func(v machines.View) { r, _ = v.Members.Get(c.nodes[node-1].name) })
	return r
}

// apply appends an entry to the simulated Raft log.
func (c *Cluster) apply(cmd fsm.Command) error {
	b, err := fsm.Encode(cmd)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	r := c.log.ApplyEntry(c.index, b)
	if err := c.log.Err(); err != nil {
		return err
	}
	close(c.news)
	c.news = make(chan struct{})
	return r.Err
}

func (c *Cluster) must(cmd fsm.Command) {
	c.t.Helper()
	if err := c.apply(cmd); err != nil {
		c.t.Fatalf("%T: %v", cmd, err)
	}
}

func (c *Cluster) found(nodes int) {
	one := func(i int) members.NewNode {
		return members.NewNode{Name: fmt.Sprintf("n%d", i), BootID: "b1", Format: 1, Roles: members.Roles{Host: true},
			Addresses: members.Addresses{Raft: fmt.Sprintf("192.0.2.%d:7421", i)}}
	}
	now, sum := time.Now(), strings.Repeat("ab", 32)
	c.must(members.Bootstrap{Cluster: "test", UUID: "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", Node: one(1)})
	c.must(members.TokenCreate{Now: now, ID: "t", SHA256: sum, Expires: now.Add(time.Hour), Uses: -1,
		Roles: members.Roles{Host: true}})
	for i := 2; i <= nodes; i++ {
		n := one(i)
		c.must(members.AddNode{Request: n.Name, Now: now, Token: "t", Proof: sum, Node: n})
		c.must(members.Admit{Now: now, Node: n.Name, BootID: "b1"})
	}
}

// leased returns the expiry of a lease that is granted to the node now.
func (n *node) leased() env.Boot {
	if n.id == n.c.short {
		return env.Real{}.Now().Add(n.c.lease)
	}
	return env.Real{}.Now().Add(time.Hour)
}

// view returns the node's view of the cluster state, and a channel that is closed when the state
// changes.
func (n *node) view() (v control.View, news <-chan struct{}) {
	n.c.mu.Lock()
	news = n.c.news
	n.c.mu.Unlock()
	v = control.View{Node: n.name, Leased: true, Members: map[string]control.Member{},
		EvictedLeases: map[control.Evicted]time.Duration{}}
	n.c.log.Read(func(x machines.View) {
		v.Spaces = x.Locks.State().Spaces
		for _, r := range x.Members.State().List() {
			if r.Active() {
				v.Members[r.Name] = control.Member{ID: r.Index, Incarnation: r.Incarnation, Addr: netip.IPv4Unspecified()}
			} else {
				v.EvictedLeases[control.Evicted{Node: r.Name, Incarnation: r.Incarnation}] = r.Lease
			}
		}
	})
	v.Incarnation = v.Members[n.name].Incarnation
	return v, news
}

func (n *node) peers() string { return filepath.Join(n.c.dir, n.name+".peers") }

// begin starts a node's simulated process.
func (n *node) begin() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stop != nil {
		return fmt.Errorf("%s is already running", n.name)
	}
	programs, err := net.Listen("unix", n.c.Socket(n.id))
	if err != nil {
		return err
	}
	others, err := net.Listen("unix", n.peers())
	if err != nil {
		return err
	}

	dir := filepath.Join(n.c.dir, n.name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	kick := make(chan struct{}, 1)
	n.m = manager.New(manager.Options{
		Node: n.name, ID: uint32(n.id), Incarnation: n.c.record(n.id).Incarnation, Dir: dir, Since: n.last, Dial: n.dial,
		Tokens: n.c.grant, Lease: n.c.lease,
		News: func() {
			select {
			case kick <- struct{}{}:
			default:
			}
		},
	})
	n.left = make(chan struct{})
	n.m.SetLease(n.leased())
	m := n.m
	n.wg.Go(func() { _ = m.Serve(programs) })
	n.wg.Go(func() { n.accept(others, m) })
	n.wg.Go(func() { n.follow(ctx, m, kick, n.left) })
	n.wg.Go(func() {
		<-ctx.Done()
		_, _, _ = programs.Close(), others.Close(), m.Close()
	})
	return nil
}

func (n *node) end() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stop != nil {
		n.stop()
		n.wg.Wait()
		n.stop, n.last = nil, env.Real{}.Now()
	}
}

// dial connects to another node's lock manager and sends this node's ID.
func (n *node) dial(ctx context.Context, id uint32) (net.Conn, error) {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", n.c.nodes[id-1].peers())
	if err != nil {
		return nil, err
	}
	_, err = c.Write(binary.BigEndian.AppendUint32(nil, uint32(n.id)))
	return c, err
}

func (n *node) accept(ln net.Listener, m *manager.Manager) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		n.wg.Go(func() {
			var id [4]byte
			if _, err := io.ReadFull(c, id[:]); err != nil {
				_ = c.Close()
				return
			}
			_ = m.Accept(binary.BigEndian.Uint32(id[:]), c) // returns when the peer disconnects
		})
	}
}

// follow passes the cluster state to the manager, and applies the manager's requests to the log.
func (n *node) follow(ctx context.Context, m *manager.Manager, kick <-chan struct{}, left chan struct{}) {
	v, news := n.view()
	for ctx.Err() == nil {
		if !n.cut.Load() {
			v, news = n.view()
			m.SetLease(n.leased())
		}
		wishes, more, err := m.Step(v)
		if err != nil && ctx.Err() == nil {
			n.c.t.Errorf("%s: %v", n.name, err)
		}
		for _, w := range wishes {
			if n.cut.Load() {
				break
			}
			_ = n.c.apply(w.Command(n.name, v.Incarnation)) // a rejected request is repeated
		}
		if left != nil && m.Leaving() && m.Left() {
			close(left)
			left = nil
		}
		wait := time.Second
		if n.id == n.c.short {
			wait = n.c.lease / 10
		}
		if more || len(wishes) > 0 {
			wait = 5 * time.Millisecond
		}
		select {
		case <-kick:
		case <-news:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}
