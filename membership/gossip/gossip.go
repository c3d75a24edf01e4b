// Package gossip spreads hints about which nodes are reachable, using memberlist with LAN timing. A
// hint triggers a probe but never an eviction, because leases and the Raft log decide membership.
//
// Packets are encrypted with the cluster's keyring and labeled with its UUID, so that two clusters
// on one network do not mix.
package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

// Meta is the metadata that a node sends with every alive message. Its JSON encoding is limited to
// 512 bytes.
type Meta struct {
	Incarnation uint64   `json:"inc"` // as in the cluster state, not memberlist's
	Raft        string   `json:"raft"`
	API         string   `json:"api,omitempty"`
	ISCSI       []string `json:"iscsi,omitempty"`
	// Leaving is set by Close before it announces the leave, because memberlist's own event does
	// not distinguish a leave from a failure.
	Leaving bool `json:"leaving,omitempty"`
}

// EventKind is the type of an Event.
type EventKind string

// These are the event kinds. Failed means that the node responded to neither direct nor indirect
// probes for the suspicion time. Left means that the node announced its leave.
const (
	Joined  EventKind = "joined"
	Updated EventKind = "updated"
	Left    EventKind = "left"
	Failed  EventKind = "failed"
)

// Event is a hint that the state of a node has changed.
type Event struct {
	Kind EventKind
	Node string
	Addr string // gossip address, host:port
	Meta Meta
}

// Peer is a node that gossip considers alive.
type Peer struct {
	Node string
	Addr string
	Meta Meta
}

// Config configures a Gossip.
type Config struct {
	Name    string
	Cluster string // uuid, the label
	Bind    string // host:port; port 0 = any
	// Advertise is the host:port that other nodes use. It defaults to Bind.
	Advertise string
	// Alt is this node's IP address on a second network, or "". The port is also opened on it.
	Alt string
	// Addresses, if not nil, returns all addresses of the node that advertises addr.
	Addresses func(addr string) []string
	// Keys are AES keys of 16, 24 or 32 bytes. The first key encrypts, and all keys decrypt.
	Keys [][]byte
	Meta Meta
	Log  *zap.Logger
	// Tune adjusts the timing, for tests and the wan profile. If it is nil, memberlist's LAN
	// defaults apply.
	Tune func(*memberlist.Config)
	// Divert, if not nil, sees each UDP packet first, and returns true if it is not for gossip. It
	// must not block.
	Divert func(from netip.AddrPort, packet []byte) bool
}

// Gossip is the local gossip instance.
type Gossip struct {
	list   *memberlist.Memberlist
	ring   *memberlist.Keyring
	log    *zap.Logger
	events chan Event

	rejected *connlimit.Log // rejected summarizes invalid packets and connections.

	self   string
	hangUp context.CancelFunc // closes all current and future outgoing streams
	once   sync.Once
	err    error

	mu struct {
		sync.Mutex
		meta  Meta
		alive map[string]Peer
	}
}

// maxMeta is memberlist's limit (memberlist.MetaMaxSize).
const maxMeta = memberlist.MetaMaxSize

// Start binds the UDP and TCP ports and starts gossip without any peers. Call Join to contact other
// nodes.
func Start(cfg Config) (*Gossip, error) {
	if cfg.Name == "" || cfg.Cluster == "" || len(cfg.Keys) == 0 || cfg.Log == nil {
		return nil, errors.New("start gossip: name, cluster, keys and logger are required")
	}
	if err := checkMeta(cfg.Meta); err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	ring, err := memberlist.NewKeyring(cfg.Keys, cfg.Keys[0])
	if err != nil {
		return nil, fmt.Errorf("start gossip: keyring: %w", err)
	}
	g := &Gossip{ring: ring, log: cfg.Log, events: make(chan Event, 256), rejected: connlimit.NewLog(cfg.Log)}
	g.mu.meta = cfg.Meta
	g.mu.alive = make(map[string]Peer)
	mc := memberlist.DefaultLANConfig()
	mc.Name, mc.Label = cfg.Name, cfg.Cluster
	if mc.BindAddr, mc.BindPort, err = split(cfg.Bind); err != nil {
		return nil, fmt.Errorf("start gossip: bind: %w", err)
	}
	mc.AdvertisePort = mc.BindPort
	if cfg.Advertise != "" {
		if mc.AdvertiseAddr, mc.AdvertisePort, err = split(cfg.Advertise); err != nil {
			return nil, fmt.Errorf("start gossip: advertise: %w", err)
		}
	}
	mc.Keyring = ring
	mc.GossipVerifyIncoming, mc.GossipVerifyOutgoing = true, true
	mc.Delegate, mc.Events = (*delegate)(g), (*events)(g)
	mc.Logger = log.New(logLines{cfg.Log, g.rejected}, "", 0)
	mc.LogOutput = nil
	if cfg.Tune != nil {
		cfg.Tune(mc)
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.hangUp = cancel
	tr, err := newTransport(ctx, mc, cfg.Alt, g.rejected)
	if err != nil {
		cancel()
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	tr.addresses = cfg.Addresses
	if cfg.Divert != nil {
		tr.divert(cfg.Divert)
	}
	mc.Transport = tr
	if g.list, err = memberlist.Create(mc); err != nil {
		cancel()
		err = errors.Join(err, tr.Shutdown())
		g.rejected.Close()
		return nil, fmt.Errorf("start gossip on %s: %w", cfg.Bind, err)
	}
	n := g.list.LocalNode()
	g.self = net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port)))
	return g, nil
}

func split(hp string) (string, int, error) {
	h, p, err := net.SplitHostPort(hp)
	if err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(p, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("invalid port in %q: %w", hp, err)
	}
	return h, int(n), nil
}

func checkMeta(m Meta) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if len(b) > maxMeta {
		return fmt.Errorf("the node metadata has %d bytes, but the gossip limit is %d: advertise fewer portals",
			len(b), maxMeta)
	}
	return nil
}

// Addr returns the host:port that other nodes pass to Join.
func (g *Gossip) Addr() string { return g.self }

// Join contacts nodes by host:port and returns how many responded. The error combines the errors of
// the nodes that did not. If ctx ends during the call, all outgoing streams of g are closed
// permanently, and the caller should call Close.
func (g *Gossip) Join(ctx context.Context, addrs ...string) (int, error) {
	defer context.AfterFunc(ctx, g.hangUp)()
	n, err := g.list.Join(addrs)
	if err != nil {
		return n, fmt.Errorf("join gossip: %w", err)
	}
	return n, nil
}

// Events returns the channel of hints, including those about this node. New events are dropped
// while the channel is full, but Alive always has the complete state.
func (g *Gossip) Events() <-chan Event { return g.events }

// Alive returns the nodes that gossip considers alive, including this node, sorted by name.
//
// The list is maintained from events, because the nodes that memberlist returns can change while
// they are being read.
func (g *Gossip) Alive() []Peer {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := make([]Peer, 0, len(g.mu.alive))
	for _, p := range g.mu.alive {
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b Peer) int { return strings.Compare(a.Node, b.Node) })
	return out
}

// SetMeta replaces this node's metadata and spreads it.
func (g *Gossip) SetMeta(m Meta, timeout time.Duration) error {
	if err := checkMeta(m); err != nil {
		return fmt.Errorf("set gossip metadata: %w", err)
	}
	g.mu.Lock()
	g.mu.meta = m
	g.mu.Unlock()
	if err := g.list.UpdateNode(timeout); err != nil {
		return fmt.Errorf("set gossip metadata: %w", err)
	}
	return nil
}

// SetKeys replaces the keyring. The first key encrypts, and all keys decrypt. To rotate the key,
// call it on every node with {old, new}, then with {new, old}, and then with {new}.
func (g *Gossip) SetKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("set gossip keys: at least one key is required")
	}
	for _, k := range keys {
		if err := g.ring.AddKey(k); err != nil {
			return fmt.Errorf("set gossip keys: %w", err)
		}
	}
	if err := g.ring.UseKey(keys[0]); err != nil {
		return fmt.Errorf("set gossip keys: %w", err)
	}
	for _, k := range g.ring.GetKeys() {
		if slices.ContainsFunc(keys, func(x []byte) bool { return string(x) == string(k) }) {
			continue
		}
		if err := g.ring.RemoveKey(k); err != nil {
			return fmt.Errorf("set gossip keys: %w", err)
		}
	}
	return nil
}

// Close stops gossip. If patience is positive, it first announces the leave and waits up to that
// long for the announcement to spread. If patience is 0, the other nodes see a failure.
func (g *Gossip) Close(patience time.Duration) error {
	g.once.Do(func() {
		if patience > 0 {
			g.mu.Lock()
			g.mu.meta.Leaving = true
			g.mu.Unlock()
			// There may be no peer to receive the announcement, so shut down even if it fails.
			if err := errors.Join(g.list.UpdateNode(patience/2), g.list.Leave(patience/2)); err != nil {
				g.log.Info("failed to announce gossip leave", zap.Error(err))
			}
		}
		g.hangUp()
		g.err = g.list.Shutdown()
		g.rejected.Close()
	})
	return g.err
}

func (g *Gossip) meta(n *memberlist.Node) Meta {
	var m Meta
	if err := json.Unmarshal(n.Meta, &m); err != nil && len(n.Meta) > 0 {
		g.log.Warn("invalid gossip metadata", zap.String("node", n.Name), zap.Error(err))
	}
	return m
}

type delegate Gossip

func (d *delegate) NodeMeta(limit int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	b, err := json.Marshal(d.mu.meta)
	if err != nil || len(b) > limit { // already ruled out by checkMeta
		return nil
	}
	return b
}
func (*delegate) NotifyMsg([]byte)                {}
func (*delegate) GetBroadcasts(_, _ int) [][]byte { return nil }
func (*delegate) LocalState(bool) []byte          { return nil }
func (*delegate) MergeRemoteState([]byte, bool)   {}

type events Gossip

// send runs under memberlist's lock, so it must never block.
func (e *events) send(k EventKind, n *memberlist.Node) {
	g := (*Gossip)(e)
	p := Peer{Node: n.Name, Addr: n.Address(), Meta: g.meta(n)}
	if k == Failed && p.Meta.Leaving {
		k = Left
	}
	g.mu.Lock()
	if k == Left || k == Failed {
		delete(g.mu.alive, p.Node)
	} else {
		g.mu.alive[p.Node] = p
	}
	g.mu.Unlock()
	select {
	case g.events <- Event{Kind: k, Node: p.Node, Addr: p.Addr, Meta: p.Meta}:
	default:
	}
}

func (e *events) NotifyJoin(n *memberlist.Node)   { e.send(Joined, n) }
func (e *events) NotifyUpdate(n *memberlist.Node) { e.send(Updated, n) }
func (e *events) NotifyLeave(n *memberlist.Node)  { e.send(Failed, n) }

// logLines converts memberlist's "[LEVEL] memberlist: text" lines to zap log entries.
type logLines struct {
	z        *zap.Logger
	rejected *connlimit.Log
}

// concernsInput reports whether a line of memberlist concerns a received packet or connection. Any
// client can cause such lines.
func concernsInput(line string) bool {
	return strings.Contains(line, "from=") || strings.Contains(line, "Remote node state size") ||
		strings.Contains(line, "Could not set the deadline")
}

func (w logLines) Write(p []byte) (int, error) {
	s := strings.TrimRight(string(p), "\n")
	level := ""
	if i := strings.IndexByte(s, '['); i >= 0 {
		if j := strings.IndexByte(s[i:], ']'); j > 0 {
			level, s = s[i+1:i+j], strings.TrimPrefix(strings.TrimSpace(s[i+j+1:]), "memberlist: ")
		}
	}
	if strings.HasPrefix(s, "Refuting ") {
		level = "DEBUG" // a restarted node normally refutes its reported death
	}
	switch {
	case level == "DEBUG", level == "TRACE":
		w.z.Debug(s)
	case concernsInput(string(p)):
		w.rejected.Warn("gossip message rejected", connlimit.Text("error", s))
	case level == "WARN":
		w.z.Warn(s)
	case level == "ERR", level == "ERROR":
		w.z.Error(s)
	default:
		w.z.Info(s)
	}
	return len(p), nil
}
