package core

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// cluster simulates a lockspace on several nodes: the network, the membership, and the clients,
// which record the callbacks that they receive.
//
// A change proceeds as in membership/fsm/lockspace. All nodes stop, the failed nodes are fenced,
// and then each node starts at its own pace, unless the next change comes first.
type cluster struct {
	nodes    []*node
	net      [][]Message // by sender and receiver
	gen      uint64
	started  bool // some node has started the latest generation
	clients  []*claim
	names    []string
	res      []account
	modes    []Mode // modes that clients request
	parts    bool   // clients also lock byte ranges
	plain    bool   // clients use no flags
	renews   bool   // processes get restarted
	patience int    // of masters
	slow     int    // index of the slowest path in net
	loud     bool
	trace    []string
	broken   string
	seen     map[string]int
}

type node struct {
	id      uint32
	s       *Space
	since   uint64
	member  bool
	dead    bool // evicted but not fenced, so it may still be running
	silent  bool // evicted and no longer running
	stopped uint64
	started uint64
}

// account is the combined knowledge of all clients about a resource.
type account struct {
	tokens  [pieces][EX + 1]uint64 // latest token for each lockable byte and each mode
	next    uint64                 // latest value that any client tried to write
	old     uint64                 // next at the time of the last writer failure
	written uint64                 // latest value whose write was acknowledged
	lost    uint64                 // generation after a writer failed, or 0
}

// pieces is the size of a resource in bytes, for byte-range locks.
const pieces = 4

// claim is a client's view of a lock.
type claim struct {
	node    *node
	id      LockID
	res     int
	held    Mode
	wants   Mode
	doing   operation
	ends    bool // a forced unlock is pending
	flags   Flags
	writes  uint64 // the value that the operation writes
	floor   uint64 // account.written at the time of the request
	doubts  bool   // floor may not be the latest value
	told    bool   // a blocking notification has arrived
	gone    bool
	cancels bool
	part    byteRange
}

func newCluster(nodes, resources int) *cluster {
	c := &cluster{net: make([][]Message, nodes*nodes), seen: map[string]int{}}
	for i := range nodes {
		c.nodes = append(c.nodes, &node{id: uint32(i + 1)})
	}
	for i := range resources {
		c.names = append(c.names, fmt.Sprintf("resource %d", i))
	}
	c.res = make([]account, resources)
	return c
}

func (c *cluster) log(format string, a ...any) {
	if c.loud {
		c.trace = append(c.trace, fmt.Sprintf(format, a...))
	}
}

func (c *cluster) fail(format string, a ...any) {
	if c.broken == "" {
		c.broken = fmt.Sprintf(format, a...)
		c.log("BROKEN %s", c.broken)
	}
}

// Membership changes.

// change begins a new generation. Messages in flight may be lost.
func (c *cluster) change() {
	c.gen++
	c.started = false
	c.log("change %d", c.gen)
}

// space returns the Space of a new process.
func (c *cluster) space(id uint32) *Space {
	s := New(Config{Node: id, ValueLen: 8})
	s.patience = c.patience
	return s
}

func (c *cluster) join(n *node) {
	c.change()
	n.s = c.space(n.id)
	n.since, n.member, n.dead, n.silent, n.stopped, n.started = c.gen, true, false, false, c.gen, 0
	c.log("%d joins", n.id)
}

// lose evicts a node. If silent is true, the node is dead. Otherwise it is only partitioned, and
// keeps running unaware of its eviction.
func (c *cluster) lose(n *node, silent bool) {
	c.change()
	n.member, n.dead, n.silent = false, true, silent
	for i := range c.nodes {
		c.net[int(n.id-1)*len(c.nodes)+i], c.net[i*len(c.nodes)+int(n.id-1)] = nil, nil
	}
	c.log("%d is lost, silent: %v", n.id, silent)
}

// restart gives a node a new process, which restores some of the node's locks.
func (c *cluster) restart(n *node, keeps func() bool) {
	c.change()
	n.s, n.stopped, n.started = c.space(n.id), c.gen, 0
	for i := range c.nodes {
		c.net[int(n.id-1)*len(c.nodes)+i], c.net[i*len(c.nodes)+int(n.id-1)] = nil, nil
	}
	c.log("%d is restarted", n.id)
	for _, k := range c.clients {
		if k.node != n || k.gone {
			continue
		}
		held := k.sure()
		if held >= PW {
			c.res[k.res].lost, c.res[k.res].old = c.gen, c.res[k.res].next
		}
		if held == None || !keeps() {
			k.gone = true
			continue
		}
		id, err := n.s.Restore(Request{
			Name: []byte(c.names[k.res]), Mode: held, Client: n.id, Notify: true, Begin: k.part.begin, End: k.part.end,
		}, c.res[k.res].tokens[k.part.begin][held])
		if err != nil {
			c.fail("restore %+v: %v", *k, err)
		}
		c.log("   it goes on with lock %x: %s %v", id, c.names[k.res], held)
		*k = claim{node: n, id: id, res: k.res, held: held, wants: held, part: k.part}
	}
	c.forgotten()
}

// fence stops an evicted node permanently.
func (c *cluster) fence(n *node) {
	c.log("%d is fenced", n.id)
	n.dead, n.s = false, nil
	for _, k := range c.clients {
		if k.node == n && !k.gone {
			if k.sure() >= PW {
				c.res[k.res].lost, c.res[k.res].old = c.gen, c.res[k.res].next
			}
			k.gone = true
		}
	}
	c.forgotten()
}

// forgotten records that resources without locks have lost their value blocks.
func (c *cluster) forgotten() {
	for i := range c.res {
		if !slices.ContainsFunc(c.clients, func(k *claim) bool {
			return k.res == i && !k.gone && k.node.member && k.held != None && k.doing != unlocks && !k.ends
		}) {
			c.res[i].written, c.res[i].lost = 0, 0
			for _, k := range c.clients {
				if k.res != i {
					continue
				}
				k.floor, k.doubts = 0, false
				if k.doing == unlocks { // if it is the last lock, its value is discarded
					k.writes = 0
				}
			}
		}
	}
}

func (c *cluster) stop(n *node) {
	c.log("%d stops for %d", n.id, c.gen)
	n.s.Stop()
	n.stopped = c.gen
}

// mayStart reports whether all members have stopped and all evicted nodes are fenced.
func (c *cluster) mayStart() bool {
	for _, n := range c.nodes {
		if n.dead || n.member && n.stopped < c.gen {
			return false
		}
	}
	return true
}

func (c *cluster) start(n *node) {
	c.log("%d starts %d", n.id, c.gen)
	var ms []Member
	for _, m := range c.nodes {
		if m.member {
			ms = append(ms, Member{ID: m.id, Since: m.since})
		}
	}
	n.started, c.started = c.gen, true
	if err := n.s.Start(c.gen, ms); err != nil {
		c.fail("start: %v", err)
	}
	c.took(n)
}

// Messages.

// took delivers the messages and callbacks that a node produced in a step.
func (c *cluster) took(n *node) {
	if err := n.s.Check(); err != nil {
		c.fail("node %d: %v", n.id, err)
	}
	for _, m := range n.s.Messages() {
		to := c.nodes[m.To-1]
		if n.dead || to.dead || to.s == nil {
			continue
		}
		if m.Type == MsgMove {
			c.seen["moves"]++
		}
		m.Name, m.Value = slices.Clone(m.Name), slices.Clone(m.Value)
		at := int(n.id-1)*len(c.nodes) + int(m.To-1)
		c.net[at] = append(c.net[at], m)
	}
	for _, call := range n.s.Calls() {
		c.told(n, call)
	}
	n.s.Clear()
}

func (c *cluster) deliver(at int) {
	m := c.net[at][0]
	c.net[at] = slices.Clone(c.net[at][1:])
	n := c.nodes[m.To-1]
	c.log("%d→%d %s", m.From, m.To, describe(m))
	if err := n.s.Receive(m); err != nil {
		c.fail("%s: %v", describe(m), err)
	}
	c.took(n)
}

func describe(m Message) string {
	what := [...]string{"", "lookup", "lookup reply", "remove", "request", "convert", "unlock", "reply", "cancel", "bast",
		"name", "named", "lock", "lock reply", "done", "move"}[m.Type]
	s := fmt.Sprintf("%s gen %d", what, m.Gen)
	if m.Op != 0 {
		s += fmt.Sprintf(" lock %x/%x op %d %v held %v %v %#x queue %d",
			m.Lock, m.Own, m.Op, m.Mode, m.Held, m.Status, m.Flags, m.Queue)
	}
	if len(m.Name) > 0 {
		s += fmt.Sprintf(" %q master %d", m.Name, m.Node)
	}
	if len(m.Value) == 8 {
		s += fmt.Sprintf(" value %d seq %d", binary.LittleEndian.Uint64(m.Value), m.Seq)
	}
	return s
}

// Clients.

// sure returns the mode that a client can rely on.
func (k *claim) sure() Mode {
	switch {
	case k.gone || k.held == None || k.doing == unlocks || k.ends:
		return None
	case k.doing != converts:
		return k.held
	case k.flags&ConvDeadlk != 0:
		return NL
	case k.held.Covers(k.wants):
		return k.wants
	case (k.held == PR || k.held == CW) && (k.wants == PR || k.wants == CW || k.flags&(AltPR|AltCW) != 0):
		return CR
	}
	return k.held
}

// value returns the value that a client writes with an operation, or nil.
func (c *cluster) value(k *claim) []byte {
	k.writes = 0
	if k.held < PW || k.flags&ValBlk == 0 {
		return nil
	}
	c.res[k.res].next++
	k.writes = c.res[k.res].next
	return binary.LittleEndian.AppendUint64(nil, k.writes)
}

func (c *cluster) lock(n *node, res int, mode Mode, f Flags) {
	c.lockPart(n, res, byteRange{}, mode, f)
}

func (c *cluster) lockPart(n *node, res int, p byteRange, mode Mode, f Flags) {
	k := &claim{node: n, res: res, held: None, wants: mode, doing: asks, flags: f, part: p}
	c.looks(k)
	id, err := n.s.Lock(Request{
		Name: []byte(c.names[res]), Mode: mode, Flags: f, Notify: true, Client: n.id, Begin: p.begin, End: p.end,
	})
	if err != nil {
		return
	}
	k.id = id
	c.clients = append(c.clients, k)
	c.log("%d lock %x: %s %v %v %#x", n.id, id, c.names[res], p, mode, f)
	c.took(n)
}

func (c *cluster) convert(k *claim, mode Mode, f Flags) {
	if k.doing != idle || k.ends || !legal(k.held, mode, f|ConvertOp) || !k.part.valid(mode, f) {
		return
	}
	k.doing, k.wants, k.flags, k.told, k.cancels = converts, mode, f, false, false
	c.looks(k)
	v := c.value(k)
	if v != nil && valueMoves[k.held+1][mode] != writes {
		v, k.writes = nil, 0
	}
	c.log("%d convert %x: %v to %v %#x value %d", k.node.id, k.id, k.held, mode, f, k.writes)
	if err := k.node.s.Convert(k.id, Request{Mode: mode, Flags: f, Value: v, Notify: true}); err != nil {
		c.fail("convert %+v: %v", *k, err)
	}
	c.took(k.node)
}

func (c *cluster) unlock(k *claim, force bool) {
	if k.doing == unlocks || k.ends || !force && k.doing != idle {
		return
	}
	f := k.flags & ValBlk
	if force {
		f |= ForceUnlock
	}
	var v []byte
	if k.doing == idle {
		v = c.value(k)
		k.doing = unlocks
	} else { // the pending operation may have a value of its own
		f &^= ValBlk
		k.ends = true
	}
	c.log("%d unlock %x: force %v value %d", k.node.id, k.id, force, k.writes)
	if err := k.node.s.Unlock(k.id, f, v); err != nil {
		c.fail("unlock %+v: %v", *k, err)
	}
	c.forgotten()
	c.took(k.node)
}

func (c *cluster) cancel(k *claim) {
	if k.doing == asks || k.doing == converts {
		k.cancels = true
		c.log("%d cancel %x", k.node.id, k.id)
		if err := k.node.s.Unlock(k.id, CancelOp, nil); err != nil {
			c.fail("cancel %+v: %v", *k, err)
		}
		c.took(k.node)
	}
}

// told handles and validates a callback to a client.
func (c *cluster) told(n *node, call Call) {
	at := slices.IndexFunc(c.clients, func(k *claim) bool { return k.node == n && k.id == call.Lock && !k.gone })
	if at < 0 {
		// The callback may arrive before Lock returns.
		at = slices.IndexFunc(c.clients, func(k *claim) bool { return k.node == n && k.id == 0 })
	}
	if at < 0 {
		c.fail("node %d: %+v is about a lock that has ended", n.id, call)
		return
	}
	k := c.clients[at]
	r := &c.res[k.res]
	c.log("   %d lock %x: %v %v marks %d value %x", n.id, call.Lock, call.Status, call.Mode, call.Marks, call.Value)
	if call.Status == 0 {
		k.told = true
		return
	}
	if k.doing == idle {
		c.fail("node %d: a second outcome: %+v", n.id, call)
		return
	}
	c.seen[call.Status.String()]++

	before, did := k.held, k.doing
	k.doing, k.cancels = idle, false
	if call.Marks&Demoted != 0 {
		before, k.held = NL, NL
	}
	switch {
	case call.Status == Granted:
		k.held = call.Mode
		for i := range r.tokens {
			if k.part.disjoint(byteRange{uint64(i), uint64(i + 1)}) {
				continue
			}
			t := &r.tokens[i]
			for m := NL; m <= EX; m++ {
				if !m.Compatible(call.Mode) && t[m] >= call.Token {
					c.fail("%s: %v has token %x, and %v had %x", c.names[k.res], call.Mode, call.Token, m, t[m])
				}
			}
			t[call.Mode] = max(t[call.Mode], call.Token)
		}
		if k.part != (byteRange{}) {
			c.seen["parts"]++
		}
		c.read(k, before, did, call)
	case call.Status == Unlocked:
		k.held, k.gone = None, true
		if k.writes != 0 && before >= PW && did == unlocks && !k.ends {
			r.written, r.lost = max(r.written, k.writes), 0
		}
	default:
		k.gone = k.held == None
	}
	if k.ends && !k.gone {
		c.fail("node %d: %+v, and the lock was to be unlocked", n.id, call)
	}
	if k.gone {
		c.clients = slices.Delete(c.clients, at, at+1)
		c.forgotten()
	}
	c.compatible(k.res)
}

// read validates the value block of a grant.
func (c *cluster) read(k *claim, before Mode, did operation, call Call) {
	r := &c.res[k.res]
	if did == converts && k.writes != 0 && valueMoves[before+1][call.Mode] == writes {
		r.written, r.lost = max(r.written, k.writes), 0
		return
	}
	if k.flags&ValBlk == 0 || valueMoves[before+1][call.Mode] != reads || call.Marks&ValNotValid != 0 {
		return
	}
	got := uint64(0)
	if call.Value != nil {
		got = binary.LittleEndian.Uint64(call.Value)
	}
	c.seen["valid value blocks"]++
	switch {
	case got < k.floor:
		c.fail("%s: a value block has %d, and %d was written", c.names[k.res], got, k.floor)
	case k.doubts && r.lost != 0 && call.Value != nil && got <= r.old:
		c.fail("%s: a value block is valid, and who was to write it has died", c.names[k.res])
	}
}

// looks records the oldest value that a request made now may return.
func (c *cluster) looks(k *claim) {
	r := &c.res[k.res]
	k.floor, k.doubts = r.written, r.lost != 0 && k.node.started >= r.lost
}

// compatible checks that the modes that clients rely on do not conflict.
func (c *cluster) compatible(res int) {
	for i, a := range c.clients {
		for _, b := range c.clients[:i] {
			if a.res == res && b.res == res && !a.part.disjoint(b.part) && !a.sure().Compatible(b.sure()) {
				c.fail("%s: node %d has %v, and node %d has %v", c.names[res], a.node.id, a.sure(), b.node.id, b.sure())
			}
		}
	}
}

// quiet reports whether no message is in flight and all members are running.
func (c *cluster) quiet() bool {
	for _, n := range c.nodes {
		if n.dead || n.member && (n.started < c.gen || !n.s.Running()) {
			return false
		}
	}
	return !slices.ContainsFunc(c.net, func(q []Message) bool { return len(q) > 0 })
}

// agree checks that the nodes' states are consistent. No message may be in flight.
func (c *cluster) agree() {
	for _, name := range c.names {
		master, dir := uint32(0), uint32(0)
		for _, n := range c.nodes {
			if !n.member {
				continue
			}
			ri := n.s.lookup([]byte(name), Hash([]byte(name)))
			if ri == 0 {
				continue
			}
			r := n.s.resources.at(ri)
			if r.master == n.id {
				if master != 0 {
					c.fail("%s has two masters, %d and %d", name, master, n.id)
				}
				master = n.id
			}
			if r.dir != 0 {
				dir = r.dir
				if n.s.directory(r.hash) != n.id {
					c.fail("%s has a directory node that is none, %d", name, n.id)
				}
			}
		}
		if master != dir {
			c.fail("%s: the master is %d, and the directory says %d", name, master, dir)
		}
	}

	for _, n := range c.nodes {
		if !n.member {
			continue
		}
		for i := uint32(1); i <= n.s.locks.used; i++ {
			l := n.s.locks.at(i)
			if l.res == 0 {
				continue
			}
			r := n.s.resources.at(l.res)
			other := l.peer
			if other == 0 {
				other = r.master
			}
			if other == n.id {
				continue
			}
			if other == 0 {
				c.fail("node %d: lock %x has no master", n.id, n.s.id(i, l))
				continue
			}
			if !c.nodes[other-1].member {
				c.fail("node %d: lock %x is shared with node %d, which is gone", n.id, n.s.id(i, l), other)
				continue
			}
			_, o := c.nodes[other-1].s.find(l.remote)
			// A waiting conversion may be demoted, and its owner learns that only on completion.
			late := o != nil && l.queue == converting && l.flags&ConvDeadlk != 0
			if o == nil || o.remote != n.s.id(i, l) || o.granted != l.granted && !late || o.queue != l.queue {
				c.fail("node %d: lock %x is %+v, and node %d knows %+v", n.id, n.s.id(i, l), *l, other, o)
			}
		}
	}
}

// settle runs the cluster to completion without further faults. Clients release their locks until
// no lock is held or requested.
func (c *cluster) settle() {
	run := func() {
		for steps := 0; !c.quiet() && c.broken == ""; steps++ {
			if steps > 100_000 {
				c.fail("it does not come to rest")
			}
			for _, n := range c.nodes {
				switch {
				case n.dead:
					c.fence(n)
				case n.member && n.stopped < c.gen:
					c.stop(n)
				}
			}
			for _, n := range c.nodes {
				if n.member && n.started < c.gen && c.mayStart() {
					c.start(n)
				}
			}
			for at := range c.net {
				if len(c.net[at]) > 0 && c.broken == "" {
					c.deliver(at)
				}
			}
		}
		if c.broken == "" {
			c.agree()
		}
	}

	for run(); len(c.clients) > 0 && c.broken == ""; run() {
		idle := slices.IndexFunc(c.clients, func(k *claim) bool { return !k.gone && k.doing == idle })
		if idle < 0 { // a conversion that waits despite a deadlock must yield
			stuck := slices.IndexFunc(c.clients, func(k *claim) bool {
				return !k.gone && k.doing == converts && k.flags&NoDlckWt != 0
			})
			if stuck >= 0 {
				c.unlock(c.clients[stuck], true)
				continue
			}
			for _, k := range c.clients {
				if !k.gone {
					c.fail("node %d: lock %x waits for ever: %+v", k.node.id, k.id, *k)
					return
				}
			}
			break
		}
		c.unlock(c.clients[idle], false)
	}
	for range 4 {
		if c.broken != "" {
			return
		}
		for _, n := range c.nodes {
			if n.member {
				n.s.Sweep()
				c.took(n)
			}
		}
		run()
	}
	for _, n := range c.nodes {
		if n.member {
			if locks, resources := n.s.Len(); locks+resources > 0 {
				c.fail("node %d: %d locks and %d resources stay behind", n.id, locks, resources)
			}
		}
	}
}

// dump returns a description of each node's state.
func (c *cluster) dump() (out []string) {
	for _, n := range c.nodes {
		if n.s == nil {
			continue
		}
		out = append(out, fmt.Sprintf("node %d: member %v stage %d gen %d missing %d",
			n.id, n.member, n.s.stage, n.s.gen, n.s.missing))
		n.s.eachResource(func(_ uint32, r *resource) {
			out = append(out, fmt.Sprintf("  %s: master %d dir %d born %d seq %d state %b",
				n.s.name(r), r.master, r.dir, r.born, r.seq, r.state))
			for q, at := range r.queues {
				for i := at.head; i != 0; i = n.s.locks.at(i).next {
					l := n.s.locks.at(i)
					out = append(out, fmt.Sprintf("    %s lock %x of %d, there %x: %v wants %v %#x op %d doing %d state %b",
						[]string{"granted", "converting", "waiting", "unanswered"}[q], n.s.id(i, l), l.peer, l.remote,
						l.granted, l.requested, l.flags, l.op, l.doing, l.state)+fmt.Sprintf(" place %x seq %d", l.place, l.seq))
				}
			}
		})
	}
	return out
}
