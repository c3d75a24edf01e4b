// Package placement simulates the placement of primaries (SAFETY §12). It runs the real state machine,
// planner and survivor guard against a model of the replicas and the hosts. Commands are delayed, and the
// leader changes in the middle of moves.
package placement

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	tick      = 100 * time.Millisecond
	leaseTime = 3 * time.Second
	// The group's target and address, and the target whose volumes have their own primaries.
	boundTarget, address, plainTarget = "iqn.sim:bound", "192.0.2.50", "iqn.sim:plain"
)

// Outcome is the result of one run.
type Outcome struct {
	Broken string // the violated invariant, or ""
	Trace  []string
	// The remaining fields count what has happened.
	Reunions, Follows, Interrupted, Delayed int
}

// node is a simulated storage node.
type node struct {
	name      string
	downUntil env.Boot
	lastUp    env.Boot
	stopping  env.Boot // until when the leader knows that the node is stopping
	unplugged env.Boot // until when its iSCSI cable is pulled
	reportsAt env.Boot // when it first reports to the current leader
}

// host is a multipath host that uses all LUNs of a target.
type host struct {
	name, target string
	lost         map[string]env.Boot // until when its path to each node is down
}

// entry is a command on its way into the Raft log.
type entry struct {
	command fsm.Command
	due     env.Boot
}

type world struct {
	Outcome
	rand    *rand.Rand
	now     env.Boot
	nodes   []*node
	hosts   []*host
	cuts    map[[2]string]env.Boot // until when each replication link is broken
	members *members.State
	volumes []string // UUIDs
	grouped []string // UUIDs of the group's volumes

	machine  *storage.Machine
	index    uint64
	inFlight []entry
	timers   map[string]env.Boot // see after

	leaderFrom env.Boot // when the current leader's term began or will begin
	planner    *placement.Planner
	guard      *placement.SurvivorGuard
	lastMove   env.Boot // when a primary last changed
}

// IsStorage implements storage.Members.
func (*world) IsStorage(string) bool { return true }

// VolumeGone implements storage.Reservations.
func (*world) VolumeGone(string) {}

func newWorld(seed uint64, replicas int) *world {
	w := &world{rand: rand.New(rand.NewPCG(seed, 62)), now: env.Boot(time.Hour), cuts: map[[2]string]env.Boot{},
		members: &members.State{Members: map[string]*members.Record{}}, timers: map[string]env.Boot{}}
	w.machine = storage.New(w)
	w.machine.Bind(w)
	var names []string
	for i := range 3 + w.rand.IntN(2) {
		name := fmt.Sprint("n", i+1)
		names, w.nodes = append(names, name), append(w.nodes, &node{name: name})
		w.members.Members[name] = &members.Record{Name: name, Index: i + 1, Status: members.Member, Roles: members.Roles{Storage: true}}
	}
	for _, iqn := range []string{boundTarget, plainTarget} {
		w.must(storage.TargetCreate{Request: iqn, IQN: iqn})
	}
	for range 2 + w.rand.IntN(5) {
		w.grouped = append(w.grouped, w.addVolume(boundTarget, names[:replicas]))
	}
	w.addVolume(plainTarget, names[:3])
	w.addVolume(plainTarget, names[len(names)-3:])
	w.must(storage.AddressBind{Target: boundTarget, Address: address})
	w.hosts = []*host{{"a", plainTarget, map[string]env.Boot{}}, {"b", plainTarget, map[string]env.Boot{}},
		{"c", boundTarget, map[string]env.Boot{}}}
	w.elect()
	return w
}

// addVolume exports a volume with replicas on the nodes. Its primary and its order of failover are random.
func (w *world) addVolume(iqn string, nodes []string) string {
	id, isr := fmt.Sprint("v", len(w.volumes)), slices.Clone(nodes)
	w.rand.Shuffle(len(isr), func(i, j int) { isr[i], isr[j] = isr[j], isr[i] })
	w.must(storage.VolumeCreate{Request: id, Volume: storage.NewVolume{Name: id,
		Identity: storage.Identity{Product: id, NAA: id, Serial: id},
		Config:   replica.Config{UUID: id, Size: 1 << 20, BlockSize: 512, Epoch: 1, Primary: isr[0], ISR: isr}}})
	for _, n := range isr {
		w.must(storage.VolumeReady{UUID: id, Epoch: 1, Node: n})
	}
	w.must(storage.LunCreate{Request: id, Target: iqn, Number: storage.NextFree, Volume: id})
	w.volumes = append(w.volumes, id)
	return id
}

func (w *world) apply(c fsm.Command) error {
	decoded := reflect.New(reflect.TypeOf(c))
	decoded.Elem().Set(reflect.ValueOf(c))
	w.index++
	_, err := w.machine.Apply(w.index, decoded.Interface())
	return err
}

func (w *world) must(c fsm.Command) {
	err := w.apply(c)
	if err != nil {
		w.fail("the setup failed: %v", err)
	}
}

func (w *world) log(format string, a ...any) {
	w.Trace = append(w.Trace, fmt.Sprintf("%6.1f ", w.now.Sub(env.Boot(time.Hour)).Seconds())+fmt.Sprintf(format, a...))
}

func (w *world) fail(format string, a ...any) {
	if w.Broken == "" {
		w.Broken = fmt.Sprintf(format, a...)
		w.log("%s", w.Broken)
	}
}

// between returns a random time that is at least from and less than to ahead.
func (w *world) between(from, to time.Duration) env.Boot {
	return w.now.Add(from + time.Duration(w.rand.Int64N(int64(to-from))))
}

func (w *world) volume(id string) *storage.Volume { return w.machine.Shared().Volumes[id] }

func (w *world) node(name string) *node {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool { return n.name == name })]
}

func (w *world) up(name string) bool { return w.now >= w.node(name).downUntil }

func (w *world) connected(a, b string) bool {
	return w.up(a) && w.up(b) && w.now >= w.cuts[[2]string{min(a, b), max(a, b)}]
}

// reaches reports whether a host has a session with a node.
func (w *world) reaches(h *host, name string) bool {
	return w.up(name) && w.now >= h.lost[name] && w.now >= w.node(name).unplugged
}

// leased reports whether the current leader has a report from a node whose lease has not expired.
func (w *world) leased(n *node) bool {
	return w.now >= n.reportsAt && n.lastUp >= n.reportsAt && w.now.Sub(n.lastUp) < leaseTime
}

// view returns what the leader knows.
func (w *world) view() (*status.NodeInput, []placement.StorageNode) {
	p := status.NewNodeInput(map[string]lease.Seen{}, w.machine.Shared(), w.members)
	spots := map[string]placement.StorageNode{}
	for _, n := range w.nodes {
		spots[n.name] = placement.StorageNode{Node: n.name, Online: w.leased(n) && w.now >= n.stopping}
		if w.leased(n) {
			p.Leases[n.name] = w.report(p.Storage, n)
		}
	}
	return p, placement.StorageNodes(spots, p.Storage.Volumes)
}

func (w *world) report(st *storage.State, n *node) lease.Seen {
	l := lease.Seen{Left: leaseTime}
	for _, id := range w.volumes {
		if v := st.Volumes[id]; v.Config.Primary == n.name {
			l.Volumes = append(l.Volumes, ipc.VolumeReport{UUID: id, State: "serving"})
		}
	}
	for _, h := range w.hosts {
		if w.reaches(h, n.name) {
			l.Sessions = append(l.Sessions, api.Session{Target: h.target, Initiator: h.name, Local: "192.0.2.1:3260",
				LUNs: st.Targets[h.target].Numbers()})
		}
	}
	if w.now < n.unplugged {
		l.Reports.Add(placement.LinksFeature, placement.LinkReport{Down: map[string]string{address: "no carrier"}})
	}
	return l
}
