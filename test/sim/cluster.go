package sim

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	worker "github.com/blockhouse-san/blockhouse/node/worker/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// Options configures a simulated cluster.
type Options struct {
	Nodes   int
	Targets int // number of nodes that each serve one volume
	Voters  int
	Seed    uint64
	For     time.Duration
	// Pauses allows a hypervisor to pause nodes. Elapsed time then does not prove that a silent
	// target has stopped (fence.assume_no_pause is off).
	Pauses bool
	// ColdStart declares that the only faults are power cuts of the whole cluster, so no fence agent
	// may run. The leader then treats every reboot as a possible clone, as a real leader does.
	ColdStart bool
	Faults    []Fault // generated from the seed if nil
	Loud      bool
}

// These are the timings of the normal profile.
const (
	ttl     = 2 * time.Second
	renew   = ttl / 10
	orphan  = 10 * time.Second
	silence = ttl + orphan + time.Second
)

// cluster is the complete state of a simulation.
type cluster struct {
	*world
	opt   Options
	nodes []*node
	log   [][]byte
	truth *machines.Cluster // reference state, with every committed entry applied
	views []*view           // cached views, by number of applied entries
	lead  int               // index of the leader, or -1
	term  int
	// proven is when a node last proved its leadership.
	proven time.Duration

	stuck    map[int]bool // nodes whose disk is stuck
	ledSince time.Duration

	// These fields cache facts from the reference state, because every write is checked against
	// them. The slices are indexed by node.
	epoch  uint64
	member []string // boot ID of the admitted kernel, or ""
	deaths [][]*death

	writes, landed, fences, evictions, admissions, attempts int
}

// view caches frequently read parts of the state after a given number of entries.
type view struct {
	members *members.State
	stamp   ipc.Stamp // of the state
	lease   ipc.Stamp // for leases: the index is the last change of members or fences
	active  []detect.Member
	running []fencing.Attempt
	wanted  map[string]map[string]bool // by victim: volumes whose ack is missing
}

// node is a machine with its processes.
type node struct {
	c    *cluster
	i    int
	name string
	clk  *clock
	boot string
	// rebooting is the boot ID under which the node decided to let its watchdog reset it.
	rebooting string

	up   bool // the machine has power
	held bool // paused by its hypervisor or by SIGSTOP, so nothing runs
	// paused is set once a hypervisor has paused the node, because its clock may then be
	// permanently behind.
	paused  bool
	hurt    time.Duration // end of the last fault that affected it
	leaves  bool          // it is leaving, and does not request admission meanwhile
	doubled bool          // a clone of its disk has been booted
	out     bool          // it has left the cluster cleanly

	// The state of the control process.
	control  bool // the process is running
	ctl      uint64
	gen      int               // process generation; callbacks of older ones do nothing
	state    *machines.Cluster // its local cluster state
	applied  int               // number of log entries applied to state
	caughtUp bool
	inc      uint64
	lease    env.Boot
	sent     map[uint64]env.Boot
	seq      uint64
	asking   bool
	table    *detect.Table
	drive    *drive.Leader
	askedAs  map[string]bootRequest // the last admission request of each node
	reigns   int                    // the term in which it learned that it is the leader
	lags     time.Duration          // it receives no log entries until then
	began    map[uint64]bool
	// stalled is set while the leader's own loop is not scheduled but Raft keeps running.
	stalled bool
	backlog []func() // renewals waiting in its sockets
	unread  []int    // the senders of those renewals

	// The state of the voter: its persistent term, and when it last accepted which leader (see
	// raftlog.Node.Contact).
	vote          int
	obeyedIn      int
	obeyed, older env.Boot

	// The state of the storage worker.
	work    bool
	workGen int
	guard   ipc.Guard
	view    *view // the last view received from control
	stamp   ipc.Stamp
	gate    *worker.NodeGate
	vols    map[string]*volume
	sess    map[int]*session // by initiator node
	acking  map[string]uint64
	victims []worker.Victim // the victims in the view cutsFor
	undone  []worker.Victim // victims whose writes are still in flight
	cutsFor *view
	inbox   []func()          // messages received while the node was paused
	disk    map[string]uint64 // durable fencing promises, which survive a restart
	acked   uint64            // highest epoch of a cut ack that it has committed

	// The state of the host's kernel and its initiator.
	hostGen int
	paths   []*path // by target
	quiet   bool    // the kernel has no storage I/O left and starts none
}

type volume struct {
	id, name string
	gate     *worker.VolumeGate
	inflight []*job
}

// session is the target's side of a session with one initiator.
type session struct {
	inc  target.Incarnation
	boot string // of the initiator's kernel
}

// path is an initiator's path to a target. Like dm-multipath, it keeps unanswered writes and
// resends them in the next session.
type path struct {
	s      *session // nil: not logged in
	asked  time.Duration
	heard  time.Duration
	queued []*write
}

// write is a write request that was submitted to a host's kernel.
type write struct {
	host int
	boot string
	born uint64 // epoch, see cluster.born
}

// job is a write in a target's backend.
type job struct {
	w     *write
	epoch uint64 // the target's epoch when it accepted the write
	done  bool
}

// sum is the hash of the join token's secret. Its value does not matter.
var sum = fmt.Sprintf("%x", sha256.Sum256([]byte("s")))

func identityOf(i int) storage.Identity {
	id, err := storage.NewIdentity(uuid.MustParse(volID(i)), bytes.NewReader(bytes.Repeat([]byte{byte(i), byte(i >> 8), 7}, 16)))
	if err != nil {
		panic(err)
	}
	return id
}

var volIDs = func() (out [64]string) {
	for i := range out {
		out[i] = uuid.NewSHA1(uuid.NameSpaceOID, []byte{byte(i), byte(i >> 8)}).String()
	}
	return out
}()

func volID(i int) string { return volIDs[i] }

// newCluster returns a cluster in which every node is a member and every volume is served.
func newCluster(o Options) *cluster {
	c := &cluster{world: newWorld(o.Seed), opt: o, lead: -1, stuck: map[int]bool{}, member: make([]string, o.Nodes),
		deaths: make([][]*death, o.Nodes)}
	c.loud = o.Loud
	c.truth = mustCluster()
	for i := range o.Nodes {
		n := &node{c: c, i: i, name: fmt.Sprintf("n%d", i+1), up: true, boot: fmt.Sprintf("boot-%d-0", i+1),
			disk: map[string]uint64{}}
		n.clk = &clock{w: c.world, rate: 1 + (c.r.Float64()-0.5)*0.04, base: env.Boot(c.between(time.Second, time.Hour))}
		if o.Seed%4 >= 2 { // these seeds simulate unsynchronized wall clocks
			n.clk.skew = c.between(-10*time.Minute, 10*time.Minute)
		}
		c.nodes = append(c.nodes, n)
	}
	c.member[0] = c.nodes[0].boot
	c.must(members.Bootstrap{Cluster: "sim", UUID: "00000000-0000-4000-8000-000000000001", Node: c.newNode(0)})
	tok := members.TokenCreate{Now: c.wall(), ID: "t", SHA256: sum, Expires: c.wall().Add(time.Hour), Uses: -1,
		Roles: members.Roles{Storage: true, Host: true, Voter: true}}
	c.must(tok)
	for i := 1; i < o.Nodes; i++ {
		c.must(members.AddNode{Request: c.nodes[i].name, Now: c.wall(), Token: "t", Proof: sum, Node: c.newNode(i)})
		c.must(members.Admit{Now: c.wall(), Node: c.nodes[i].name, BootID: c.nodes[i].boot})
	}
	c.must(storage.TargetCreate{Request: "t", IQN: "iqn.2026-01.sim:t", ACL: storage.ACL{Open: true}})
	for i := range o.Targets {
		c.must(storage.LunCreateVolume{Request: fmt.Sprint("v", i), Target: "iqn.2026-01.sim:t",
			Number: storage.NextFree, Volume: storage.NewVolume{
				Name: fmt.Sprintf("v%d", i+1), Identity: identityOf(i),
				Config: replica.Config{UUID: volID(i), Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l1",
					Primary: c.nodes[i].name, ISR: []string{c.nodes[i].name}}}})
		c.must(storage.VolumeReady{UUID: volID(i), Epoch: 1})
	}
	if o.Seed%2 == 1 { // every node has a power fence device
		c.must(fencing.DeviceSet{Device: fencing.Device{Name: "pdu", Agent: "fence_sim",
			Actions: []string{"off", "on", "reboot"}, Timeout: 20 * time.Second}})
		for _, n := range c.nodes {
			c.must(fencing.WaysSet{Ways: fencing.Ways{Node: n.name,
				Ways: []fencing.Way{{Name: "power", Uses: []fencing.Use{{Device: "pdu", Plug: n.name}}}}}})
		}
	}
	for _, n := range c.nodes {
		n.inc = 1
		n.startControl(len(c.log))
		n.startWorker()
		n.startHost()
	}
	c.elect()
	c.audit()
	return c
}

func (c *cluster) newNode(i int) members.NewNode {
	n := c.nodes[i]
	return members.NewNode{Name: n.name, BootID: n.boot, Roles: members.Roles{Storage: true, Host: true, Voter: true}, Format: 1,
		Addresses:     members.Addresses{Raft: fmt.Sprintf("10.0.%d.%d:7421", i/250, 1+i%250)},
		InitiatorName: "iqn.2026-01.sim:" + n.name}
}

func (c *cluster) wall() time.Time { return time0.Add(c.now) }

func mustCluster() *machines.Cluster {
	m, err := machines.New(zap.NewNop())
	if err != nil {
		panic(err)
	}
	return m
}

// commit appends a command to the log and immediately applies it to the reference state.
func (c *cluster) commit(cmd fsm.Command) fsm.Result {
	e, err := fsm.Encode(cmd)
	if err != nil {
		panic(fmt.Sprintf("%T: %v", cmd, err))
	}
	before := c.look()
	c.log = append(c.log, e)
	res := c.truth.ApplyEntry(uint64(len(c.log)), e)
	if _, ok := cmd.(members.Admit); ok && res.Err == nil {
		c.admissions++
	}
	c.committed(cmd, res, before)
	return res
}

// must commits a command and panics if it is refused.
func (c *cluster) must(cmd fsm.Command) {
	if r := c.commit(cmd); r.Err != nil {
		panic(fmt.Sprintf("%T: %v", cmd, r.Err))
	}
}

// voters returns the voting nodes that have not left.
func (c *cluster) voters() (out []*node) {
	for _, n := range c.nodes[:min(c.opt.Voters, len(c.nodes))] {
		if !n.out {
			out = append(out, n)
		}
	}
	return out
}

// quorate reports whether a node is running and can reach a majority of running voters.
func (c *cluster) quorate(i int) bool {
	n, all := 0, 0
	for _, p := range c.nodes[:min(c.opt.Voters, len(c.nodes))] {
		if p.out {
			continue
		}
		all++
		if p.control && p.up && !p.held && c.linked(i, p.i) {
			n++
		}
	}
	return n > all/2 && c.nodes[i].control && c.nodes[i].up && !c.nodes[i].held && !c.nodes[i].out
}

// followers returns a random, minimal majority of voters that p can reach, including p. It is
// minimal because the cluster must not depend on any further voter.
func (c *cluster) followers(p *node) []*node {
	out := []*node{p}
	vs := c.voters()
	c.r.Shuffle(len(vs), func(i, j int) { vs[i], vs[j] = vs[j], vs[i] })
	for _, v := range vs {
		if v != p && len(out) <= len(vs)/2 && v.control && v.up && !v.held && c.linked(p.i, v.i) {
			out = append(out, v)
		}
	}
	return out
}

// leads verifies p's leadership as raftlog's VerifyLeader does, by having a majority accept p now.
func (p *node) leads() bool {
	c := p.c
	if c.lead != p.i || !c.quorate(p.i) {
		return false
	}
	for _, v := range c.followers(p) {
		v.obey(c.term)
	}
	c.proven = c.now
	return true
}

// obey and contact model raftlog's record of when this node accepted which leader.
func (n *node) obey(term int) {
	n.vote = max(n.vote, term)
	if term > n.obeyedIn {
		n.older, n.obeyedIn = n.obeyed, term
	}
	n.obeyed = n.clk.Now()
}

func (n *node) contact() (term int, last env.Boot) {
	if n.obeyedIn == n.vote {
		return n.vote, n.older
	}
	return n.vote, n.obeyed
}

// elect makes a voter the leader if there is none, and occasionally replaces a healthy leader. The
// old leader is not informed.
func (c *cluster) elect() {
	if c.lead >= 0 && c.quorate(c.lead) && !c.chance(0.02) {
		c.after(c.between(100*time.Millisecond, time.Second), c.elect)
		return
	}
	var can []int
	for _, v := range c.voters() {
		if c.quorate(v.i) {
			can = append(can, v.i)
		}
	}
	c.lead = -1
	if len(can) > 0 {
		c.lead = can[c.r.IntN(len(can))]
		c.term++
		c.ledSince = c.now
		for _, v := range c.followers(c.nodes[c.lead]) {
			v.vote = c.term
		}
		c.say("%s leads in term %d", c.nodes[c.lead].name, c.term)
	}
	c.after(c.between(200*time.Millisecond, time.Second), c.elect)
}

// propose submits a command on a node that considers itself the leader. It fails on a deposed
// leader, and sometimes reports failure even though the command was committed.
func (n *node) propose(cmd fsm.Command) (fsm.Result, bool) {
	c := n.c
	if c.lead != n.i || !c.quorate(n.i) {
		return fsm.Result{}, false
	}
	res := c.commit(cmd)
	if c.chance(0.01) {
		return fsm.Result{}, false // the response was lost
	}
	return res, true
}

// startControl starts a control process whose state includes the given number of entries, as when
// Raft restores a snapshot and gets the rest from the leader. If the node was the leader, it loses
// leadership and can regain it only in a new term.
func (n *node) startControl(entries int) {
	if n.c.lead == n.i {
		n.c.lead = -1
	}
	n.control, n.gen, n.ctl = true, n.gen+1, n.ctl+1
	n.state, n.applied, n.caughtUp = mustCluster(), 0, false
	n.sent, n.lease, n.asking = map[uint64]env.Boot{}, 0, false
	n.table, n.drive, n.reigns, n.began = detect.New(detect.Default(ttl)), nil, 0, nil
	n.stalled, n.backlog, n.unread = false, nil, nil
	n.lags = max(n.lags, n.c.now+n.c.between(0, time.Second))
	n.obeyedIn, n.obeyed, n.older = 0, n.clk.Now(), n.clk.Now()
	n.apply(entries)
	if n.work {
		if err := n.guard.Hello(n.ctl); err != nil {
			n.c.violation(epochsRise, "worker of %s refuses its control: %v", n.name, err)
		}
	}
	n.every(n.gen, renew, n.renewLease)
	n.every(n.gen, 50*time.Millisecond, n.lookAtLog)
	n.every(n.gen, 50*time.Millisecond, n.reign)
}

// every calls f periodically for as long as this control process runs. A paused node resumes the
// calls when it is released.
func (n *node) every(gen int, d time.Duration, f func()) {
	var tick func()
	tick = func() {
		if n.gen != gen || !n.control || !n.up {
			return
		}
		if !n.held {
			f()
		}
		n.c.after(time.Duration(float64(d)*(0.95+0.1*n.c.r.Float64())), tick)
	}
	n.c.after(n.c.between(0, d), tick)
}

func (n *node) apply(to int) {
	for n.applied < to {
		n.state.ApplyEntry(uint64(n.applied+1), n.c.log[n.applied])
		n.applied++
	}
}

// seen returns the view of n's local state. All nodes have the same state after the same entries,
// which replay verifies, so they share one cached view.
func (n *node) seen() *view {
	c := n.c
	for len(c.views) <= n.applied {
		c.views = append(c.views, nil)
	}
	if v := c.views[n.applied]; v != nil {
		return v
	}
	idx := max(n.state.Modified(fsm.Members), n.state.Modified(fsm.Fence))
	out := &view{wanted: map[string]map[string]bool{}}
	n.state.Read(func(v machines.View) {
		s := v.Members.State()
		out.members = s
		out.stamp = ipc.Stamp{Index: v.Index, View: s.View, Epoch: s.Epoch}
		out.lease = ipc.Stamp{Index: idx, View: s.View, Epoch: s.Epoch}
		for _, r := range s.List() {
			if r.Active() {
				out.active = append(out.active, memberOf(&r))
			}
		}
		out.running = v.Fencing.Running()
		want := func(victim, vol string) {
			if out.wanted[victim] == nil {
				out.wanted[victim] = map[string]bool{}
			}
			out.wanted[victim][vol] = true
		}
		for _, o := range v.Fencing.OpenFences() {
			for i := range c.opt.Targets {
				if o.Cuts[volID(i)] == "" {
					want(o.Node, volID(i))
				}
			}
		}
		for _, p := range v.Fencing.PendingCuts() {
			want(p.Node, p.Volume)
		}
	})
	c.views[n.applied] = out
	return out
}

func memberOf(r *members.Record) detect.Member {
	return detect.Member{Node: r.Name, Incarnation: r.Incarnation, BootID: r.BootID}
}

// lookAtLog simulates replication. A node that the leader can reach receives the committed entries.
func (n *node) lookAtLog() {
	c := n.c
	if c.lead < 0 || !c.linked(c.lead, n.i) {
		return
	}
	if to := len(c.log); n.applied < to && c.now >= n.lags {
		if c.chance(0.2) {
			to = n.applied + 1 + c.r.IntN(to-n.applied)
		}
		n.apply(to)
	}
	if !n.caughtUp && n.applied == len(c.log) && c.now >= n.lags { // models reaching the leader's read index
		n.caughtUp = true
		n.ownIncarnation()
	}
	if n.caughtUp || mutation.Off(mutation.ControlCatchesUp) {
		n.tellWorker()
		n.runAttempts()
	}
}

func (n *node) ownIncarnation() {
	n.state.Read(func(v machines.View) {
		if r, ok := v.Members.Get(n.name); ok && r.BootID == n.boot && r.Active() {
			n.inc = max(n.inc, r.Incarnation)
		}
	})
}

// renewLease requests a lease from the leader.
func (n *node) renewLease() {
	c := n.c
	to := c.lead
	if to < 0 || c.chance(0.1) {
		// Sometimes try a random voter, which may be a deposed leader that still considers itself
		// leader.
		to = c.r.IntN(min(c.opt.Voters, len(c.nodes)))
	}
	n.seq++
	now := n.clk.Now()
	r := renewal{seq: n.seq, inc: n.inc, boot: n.boot, gen: n.gen}
	term, last := n.contact()
	if n.i < c.opt.Voters {
		r.term, r.free = term, now.Sub(last)
	}
	n.sent[r.seq] = now
	delete(n.sent, r.seq-100)
	p := c.nodes[to]
	c.send(n.i, to, func() {
		if !p.control || !p.up || p.held || p.reigns == 0 {
			return
		}
		if p.stalled {
			p.unread = append(p.unread, n.i)
			p.backlog = append(p.backlog, func() { p.grant(n, r) })
			return
		}
		p.grant(n, r)
	})
}

// renewal is a member's lease renewal request.
type renewal struct {
	seq, inc uint64
	boot     string
	gen      int // generation of the requesting control process
	term     int
	free     time.Duration
}

// grant handles a renewal on the leader, after verifying its leadership.
func (p *node) grant(n *node, r renewal) {
	c := p.c
	if !p.leads() && !mutation.Off(mutation.GrantVerifiesLeader) {
		return
	}
	v := p.seen()
	rec := v.members.Members[n.name]
	if rec == nil || !rec.Active() || rec.Incarnation != r.inc || rec.BootID != r.boot {
		c.send(p.i, n.i, func() {
			if n.gen == r.gen && n.control && n.up && !n.held {
				n.askAdmission()
			}
		})
		return
	}
	now := p.clk.Now()
	p.table.Heard(n.name, r.inc, now)
	if r.free > 0 && r.term == c.term {
		var names []string
		for _, v := range c.voters() {
			names = append(names, v.name)
		}
		p.table.Free(n.name, now.Add(-r.free), names)
	}
	c.send(p.i, n.i, func() {
		if n.gen != r.gen || !n.control || !n.up || n.held {
			return
		}
		at, ok := n.sent[r.seq]
		if !ok {
			return
		}
		delete(n.sent, r.seq)
		if n.state.Index() < v.lease.Index && !mutation.Off(mutation.GateWaitsForState) {
			return
		}
		if mutation.Off(mutation.LeaseCountsFromSend) {
			at = n.clk.Now()
		}
		end := at.Add(ttl)
		n.lease = max(n.lease, end)
		if (n.caughtUp || mutation.Off(mutation.ControlCatchesUp)) && n.work {
			n.onLease(v.lease, end)
		}
	})
}

// reign is the leader's loop. A node starts acting as leader once it has passed the log's barrier.
// It learns only after a delay that it has lost or regained leadership.
func (n *node) reign() {
	c := n.c
	switch {
	case n.stalled:
		return
	case c.lead != n.i || n.reigns != 0 && n.reigns != c.term:
		if n.reigns != 0 && c.chance(0.05) {
			n.reigns = 0
		}
		if n.reigns == 0 {
			return
		}
	case n.reigns == 0:
		if n.applied < len(c.log) {
			return // the barrier
		}
		n.reigns = c.term
		n.table.Lead(n.clk.Now())
		n.drive = &drive.Leader{}
	}
	n.table.Tick(n.clk.Now())
	for _, l := range n.table.Lost(n.seen().active, n.clk.Now()) {
		if l.Node == n.name || !mutation.Off(mutation.EvictVerifiesLeader) && (!n.leads() || n.reigns != c.term) {
			continue
		}
		if c.lead == n.i && c.quorate(n.i) {
			c.hold(oneLeader, n.reigns == c.term, "%s watched the leases in term %d and evicts %s in term %d", n.name,
				n.reigns, l.Node, c.term)
		}
		n.propose(members.Evict{Now: n.clk.Wall(), Node: l.Node, Incarnation: l.Incarnation, BootID: l.BootID,
			Reason: l.Reason, By: n.name})
	}
	var todo []drive.Decision
	n.state.Read(func(v machines.View) {
		todo = n.drive.Step(v, drive.Seen{Leader: n.name, Silence: silence, NoPause: !c.opt.Pauses, TTL: ttl,
			Rebooted: n.rebooted, Now: n.clk.Now(), Wall: n.clk.Wall(), Alive: func(name string, inc uint64, boot string) bool {
				m := detect.Member{Node: name, Incarnation: inc, BootID: boot}
				return n.table.Renewed(m) && n.table.Left(m, n.clk.Now()) > 0
			}})
	})
	for _, d := range todo {
		switch {
		case d.Act.Start != nil:
			n.propose(*d.Act.Start)
		case d.Act.End != nil:
			n.propose(*d.Act.End)
		case d.Act.Close != nil:
			n.propose(*d.Act.Close)
		}
	}
}

// askAdmission requests admission for a node that was evicted or rebooted.
func (n *node) askAdmission() {
	c := n.c
	if n.asking || c.lead < 0 || n.leaves {
		return
	}
	n.asking = true
	gen, boot, p := n.gen, n.boot, c.nodes[c.lead]
	switch {
	case n.rebooting == boot, c.opt.ColdStart:
	case c.chance(0.1): // the node resets itself
		n.rebooting = boot
		c.after(c.between(time.Second, 20*time.Second), func() {
			if n.up && n.boot == boot && n.gen == gen && n.clk.Now() >= n.lease {
				n.power(true, 0)
				c.after(c.between(time.Second, 5*time.Second), func() { n.power(false, int(c.seq)) })
			}
		})
	case c.chance(0.05): // an operator unmounts and logs out of the targets
		n.quiet = true
		n.hostGen++
	}
	clean, inc := n.quiet, n.inc
	c.after(c.between(50*time.Millisecond, 500*time.Millisecond), func() { n.asking = false })
	c.send(n.i, p.i, func() {
		if p.control && p.up && !p.held && c.lead == p.i {
			p.admit(n, gen, boot, clean, inc)
		}
	})
}

// admit proposes the same sequence of commands as the real leader. The state machines refuse those
// that are not allowed.
func (p *node) admit(n *node, gen int, boot string, clean bool, asks uint64) {
	var rec members.Record
	var epoch uint64
	var pending []string
	p.state.Read(func(v machines.View) {
		rec, _ = v.Members.Get(n.name)
		pending = drive.Pending(v, n.name)
		for _, o := range v.Fencing.OpenFences() {
			if o.Node == n.name {
				epoch = o.Epoch
			}
		}
	})
	now, proof := p.clk.Wall(), ""
	if clean = clean && asks == rec.Incarnation; clean {
		proof = "no sessions"
	}
	if boot != rec.BootID {
		proof = fencing.GoneText(rec.BootID, boot)
	}
	p.noteAdmissionRequest(n, boot)
	if (n.doubled || p.c.opt.ColdStart) && p.double(&rec, boot) {
		return
	}
	switch {
	case rec.Active() && rec.BootID == boot:
	case rec.Active():
		p.propose(members.Evict{Now: now, Node: rec.Name, Incarnation: rec.Incarnation, BootID: rec.BootID,
			Reason: "the node was rebooted", By: p.name})
		return // the next request finds it evicted
	case rec.Status == members.Evicted && !mutation.Off(mutation.AdmitNeedsFenced):
		ev := fencing.Evidence{Method: fencing.Rejoin, BootID: boot, Pending: pending, Output: proof}
		if boot == rec.BootID {
			if !clean {
				return
			}
			ev.Method = fencing.Clean
		}
		p.propose(fencing.Fenced{Now: now, Node: n.name, Epoch: epoch, Evidence: ev})
		return
	default:
		res, ok := p.propose(members.Admit{Now: now, Node: n.name, From: rec.Incarnation, BootID: boot, Clean: proof})
		if !ok || res.Err != nil {
			return
		}
		rec.Incarnation++
	}
	inc := rec.Incarnation
	p.c.send(p.i, n.i, func() {
		if n.gen == gen && n.control && n.boot == boot {
			n.inc = max(n.inc, inc)
			if n.quiet {
				n.startHost()
			}
		}
	})
}

// power switches the node off, which stops everything on it at once, or boots it.
func (n *node) power(off bool, boots int) {
	n.hurt = max(n.hurt, n.c.now) // a self-reset also counts as a fault
	if off {
		n.up, n.control, n.work = false, false, false
		n.gen++
		n.workGen++
		n.hostGen++
		n.sess, n.inbox = nil, nil
		for _, v := range n.vols {
			for _, j := range v.inflight {
				j.done = true
			}
		}
		return
	}
	if n.up || n.out {
		return
	}
	n.up, n.held = true, false
	n.clk.hold(false)
	n.boot = fmt.Sprintf("boot-%d-%d", n.i+1, boots)
	n.startControl(n.c.r.IntN(n.applied + 1))
	n.startWorker()
	n.startHost()
}

// runAttempts is the fence executor. It runs the attempts that the log assigns to this node.
func (n *node) runAttempts() {
	first := n.began == nil
	if first {
		n.began = map[uint64]bool{}
	}
	for _, a := range n.seen().running {
		if a.Executor != n.name || n.began[a.ID] {
			continue
		}
		n.began[a.ID] = true
		if !first && n.clk.Now() < n.lease {
			n.attempt(a)
		}
	}
}

// attempt simulates a fence agent, which may be slow or hang.
func (n *node) attempt(a fencing.Attempt) {
	c, gen := n.c, n.gen
	if c.opt.ColdStart {
		c.violation(coldStartIsQuiet, "attempt %d runs against %s", a.ID, a.Node)
	}
	begun := n.clk.Now()
	left := c.between(50*time.Millisecond, 20*time.Second)
	if c.chance(0.25) {
		left = c.between(20*time.Second, time.Minute)
	}
	out := []fencing.Outcome{fencing.OK, fencing.OK, fencing.Failed, fencing.TimedOut}[c.r.IntN(4)]
	paused := n.paused
	var step func()
	step = func() {
		if n.gen != gen || !n.control || !n.up {
			return // agents die with control
		}
		if n.paused && !paused {
			return // an agent cannot detect a hypervisor pause by its own clock
		}
		if n.held {
			c.after(20*time.Millisecond, step)
			return
		}
		if !n.mayAct(a, begun) {
			n.report(gen, fencing.FenceEnd{Now: n.clk.Wall(), Attempt: a.ID, Outcome: fencing.Failed, Output: "it was ended"})
			return
		}
		if left > 0 {
			d := min(left, 50*time.Millisecond)
			left -= d
			c.after(d, step)
			return
		}
		c.attempts++
		if out == fencing.OK {
			c.pullThePlug(a)
		}
		n.report(gen, fencing.FenceEnd{Now: n.clk.Wall(), Attempt: a.ID, Outcome: out, Output: "said"})
	}
	step()
}

// mayAct reports whether the executor lets its agent continue to run.
func (n *node) mayAct(a fencing.Attempt, begun env.Boot) bool {
	if n.clk.Now() >= n.lease && !mutation.Off(mutation.ExecutorEndsWithLease) {
		return false
	}
	return n.clk.Now() < begun.Add(drive.Executor(&a, ttl)) || mutation.Off(mutation.ExecutorKeepsTime)
}

// report sends the outcome of an attempt to the leader, repeating it until the local state shows
// that the attempt has ended.
func (n *node) report(gen int, e fencing.FenceEnd) {
	c := n.c
	if n.gen != gen || !n.control || !n.up || !slices.ContainsFunc(n.seen().running, func(a fencing.Attempt) bool {
		return a.ID == e.Attempt
	}) {
		return
	}
	if c.lead >= 0 && !n.held {
		p := c.nodes[c.lead]
		c.send(n.i, p.i, func() { p.propose(e) })
	}
	c.after(200*time.Millisecond, func() { n.report(gen, e) })
}

// pullThePlug power-cycles the victim of an attempt, as its agent would.
func (c *cluster) pullThePlug(a fencing.Attempt) {
	n := c.find(a.Node)
	ordered := slices.ContainsFunc(c.deaths[n.i], func(d *death) bool { return d.epoch == a.Epoch })
	c.hold(agentsAreOrdered, ordered, "attempt %d acts on %s, which was not evicted in epoch %d", a.ID, a.Node, a.Epoch)
	c.hold(agentsAreOrdered, c.member[n.i] == "", "attempt %d of epoch %d powers %s off, which is a member again", a.ID,
		a.Epoch, a.Node)
	c.say("attempt %d powers %s off", a.ID, a.Node)
	n.power(true, 0)
	c.after(c.between(time.Second, 20*time.Second), func() { n.power(false, 1000+int(c.seq)) })
}

// replay applies the log to two fresh state machines, one of which goes through a snapshot halfway.
// Both must end with the same hash, and so must every node that has applied the whole log.
func (c *cluster) replay() {
	straight, half := mustCluster(), mustCluster()
	for i, e := range c.log {
		straight.ApplyEntry(uint64(i+1), e)
		half.ApplyEntry(uint64(i+1), e)
		if i == len(c.log)/2 {
			var b bytes.Buffer
			if err := snapshotTo(half, &b); err != nil {
				c.violation(sameState, "snapshot: %v", err)
				return
			}
			half = mustCluster()
			if err := half.Restore(io.NopCloser(&b)); err != nil {
				c.violation(sameState, "restore: %v", err)
				return
			}
		}
	}
	all := []*machines.Cluster{c.truth, half}
	for _, n := range c.nodes {
		if n.control && n.applied == len(c.log) {
			all = append(all, n.state)
		}
	}
	want, err := straight.Hash()
	for i, m := range all {
		got, e := m.Hash()
		if err = errors.Join(err, e); err != nil {
			c.violation(sameState, "hash: %v", err)
			return
		}
		c.hold(sameState, got == want, "the same log gives different states (copy %d)", i)
	}
}

// sink is an in-memory raft.SnapshotSink.
type sink struct{ io.Writer }

func (sink) ID() string    { return "sim" }
func (sink) Cancel() error { return nil }
func (sink) Close() error  { return nil }

func snapshotTo(m *machines.Cluster, w io.Writer) error {
	s, err := m.Snapshot()
	if err != nil {
		return err
	}
	defer s.Release()
	return s.Persist(sink{w})
}
