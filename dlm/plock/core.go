package plock

import (
	"maps"
	"slices"

	"golang.org/x/sys/unix"
)

// Kind is the kind of a Message.
type Kind uint8

// The message kinds, with their wire values. The list is append-only.
const (
	Begin   Kind = iota + 1 // member → master: discard my earlier state; my locks follow
	Claim                   // member → master: a lock that the member holds
	Claimed                 // member → master: all claims have been sent
	Request                 // member → master: a request from the member's kernel
	Answer                  // master → member
)

// Message is sent between a member and the master of a lockspace. Messages are delivered in order.
type Message struct {
	Kind Kind
	Seq  uint64 // the lockspace change in which the message is valid
	Info        // Begin and Claimed use only Space
}

// Epoch is a lockspace membership change that has been started.
type Epoch struct {
	Space uint32 // lockspace ID
	Seq   uint64
	Nodes []int32 // sorted; the first is the master
}

// Out is a message that the caller of a Core must deliver.
type Out struct {
	To      int32 // destination node, possibly this one; 0 sends Message.Info to the kernel
	Message Message
}

// Core tracks the POSIX locks of one node, and grants locks for the lockspaces that the node
// masters. Calls queue their output for Take. Core is not safe for concurrent use.
type Core struct {
	me     int32
	spaces map[uint32]*space
	out    []Out
}

type space struct {
	Epoch
	live bool // locks are being granted; false while the lockspace is stopped

	// State as a member.
	own  map[uint64]file // locks granted to this node, by inode
	asks []Info          // unanswered kernel requests, oldest first

	// State as the master.
	all     map[uint64]file
	waits   []Info              // blocked lock requests, oldest first
	claims  map[int32][]Info    // claims that are still being received, by node
	claimed map[int32]bool      // nodes whose claims are complete
	held    map[int32][]Message // received before all claims were complete, or for a later epoch
}

// NewCore returns the Core for the node whose DLM nodeid is me.
func NewCore(me int32) *Core { return &Core{me: me, spaces: map[uint32]*space{}} }

// Take returns the output that was queued since the last call, in order.
func (c *Core) Take() []Out {
	out := c.out
	c.out = nil
	return out
}

func (c *Core) space(id uint32) *space {
	s := c.spaces[id]
	if s == nil {
		s = &space{Epoch: Epoch{Space: id}, own: map[uint64]file{}, held: map[int32][]Message{}}
		c.spaces[id] = s
	}
	return s
}

func (s *space) master() int32 { return s.Nodes[0] }

func (c *Core) send(to int32, k Kind, s *space, i Info) {
	i.Space = s.Space
	c.out = append(c.out, Out{to, Message{k, s.Seq, i}})
}

// Halt stops a lockspace. No locks are granted until the next Start.
func (c *Core) Halt(id uint32) {
	if s := c.spaces[id]; s != nil {
		s.live = false
	}
}

// Record is a journal entry from which a new process restores the node's state. The journal is
// needed because the kernel neither repeats a request nor reports which locks are held.
type Record struct {
	Kind RecordKind
	Info
}

// RecordKind is the kind of a Record.
type RecordKind uint8

// The kinds.
const (
	Asked    RecordKind = 'a' // a request from the kernel
	Answered RecordKind = 'w'
	Owned    RecordKind = 'o' // a held lock, without its history
)

// Restore applies a record that the previous process wrote. Records must be restored in order,
// before the first Start.
func (c *Core) Restore(r Record) {
	s := c.space(r.Space)
	switch r.Kind {
	case Asked:
		c.ask(s, r.Info)
	case Answered:
		c.handleAnswer(s, r.Info)
	case Owned:
		s.own[r.Inode] = s.own[r.Inode].set(r.lock())
	}
	c.out = nil
}

// Records returns the records from which Restore can rebuild this node's state in an empty Core.
func (c *Core) Records() []Record {
	var out []Record
	for _, id := range slices.Sorted(maps.Keys(c.spaces)) {
		s := c.spaces[id]
		for _, i := range s.locks() {
			out = append(out, Record{Owned, i})
		}
		for _, i := range s.asks {
			out = append(out, Record{Asked, i})
		}
	}
	return out
}

// locks returns the locks that this node holds.
func (s *space) locks() (out []Info) {
	for _, inode := range slices.Sorted(maps.Keys(s.own)) {
		for _, r := range s.own[inode] {
			out = append(out, Info{Op: OpLock, Ex: r.Ex, PID: r.PID, Node: r.Owner.Node, Space: s.Space, Inode: inode,
				Start: r.Start, End: r.End, Owner: r.Owner.ID})
		}
	}
	return out
}

// List returns the locks and waiting requests of a lockspace that this node knows. The master knows
// those of all nodes, and other nodes know only their own.
func (c *Core) List(id uint32) (locks, waits []Info) {
	s := c.spaces[id]
	if s == nil {
		return nil, nil
	}
	locks = s.locks()
	if s.live && s.master() == c.me {
		locks = nil
		for _, inode := range slices.Sorted(maps.Keys(s.all)) {
			for _, r := range s.all[inode] {
				locks = append(locks, Info{Ex: r.Ex, PID: r.PID, Node: r.Owner.Node, Inode: inode, Start: r.Start,
					End: r.End, Owner: r.Owner.ID})
			}
		}
		return locks, slices.Clone(s.waits)
	}
	for _, i := range s.asks {
		if i.Op == OpLock && i.Wait {
			waits = append(waits, i)
		}
	}
	return locks, waits
}

// Forget discards a lockspace that this node has left.
func (c *Core) Forget(id uint32) { delete(c.spaces, id) }

// Start resumes a lockspace in a new epoch.
func (c *Core) Start(e Epoch) {
	s := c.space(e.Space)
	s.Epoch, s.live = e, true
	s.all, s.waits, s.claims, s.claimed = map[uint64]file{}, nil, map[int32][]Info{}, map[int32]bool{}
	c.sendClaims(s)
	early := s.held
	s.held = map[int32][]Message{}
	for _, from := range slices.Sorted(maps.Keys(early)) {
		for _, m := range early[from] {
			c.Receive(from, m)
		}
	}
}

// sendClaims sends this node's locks and pending requests to the master.
func (c *Core) sendClaims(s *space) {
	c.send(s.master(), Begin, s, Info{})
	for _, i := range s.locks() {
		c.send(s.master(), Claim, s, i)
	}
	c.send(s.master(), Claimed, s, Info{})
	for _, i := range s.asks {
		c.send(s.master(), Request, s, i)
	}
}

// Reconnected handles a new stream to a node. Messages that were in flight in either direction are
// lost, so the member resends its whole state. Answers to its earlier requests must no longer reach
// it, because its new claims do not include those grants.
func (c *Core) Reconnected(node int32) {
	for _, id := range slices.Sorted(maps.Keys(c.spaces)) {
		s := c.spaces[id]
		delete(s.held, node)
		delete(s.claims, node)
		s.waits = slices.DeleteFunc(s.waits, func(i Info) bool { return i.Node == node })
		if s.live && s.master() == node {
			c.sendClaims(s)
		}
	}
}

// Ask handles a request from this node's kernel.
func (c *Core) Ask(i Info) {
	i.Node = c.me
	s := c.space(i.Space)
	if !s.live && i.Op == OpCancel && c.cancelLocally(s, i) {
		return
	}
	c.ask(s, i)
}

// cancelLocally cancels a waiting lock request locally while the lockspace is stopped, and reports
// whether it did. A stop can last as long as a fence, and a waiting process must still exit when it
// is killed. This is safe because nothing can grant the lock before the next Start, which no longer
// requests it. The kernel expects the answers to non-waiting requests in the order in which it sent
// them, so the cancellation has to wait if an older such request is pending.
func (c *Core) cancelLocally(s *space, i Info) bool {
	at := slices.IndexFunc(s.asks, func(a Info) bool { return i.cancels(&a) })
	if at < 0 || slices.ContainsFunc(s.asks, func(a Info) bool { return !a.Wait }) {
		return false
	}
	s.asks = slices.Delete(s.asks, at, at+1)
	c.out = append(c.out, Out{Message: Message{Answer, s.Seq, i}})
	return true
}

func (c *Core) ask(s *space, i Info) {
	i.Node = c.me
	if i.Op == OpUnlock {
		// An unlock cannot fail, and this node must not claim the lock from now on.
		s.own[i.Inode] = s.own[i.Inode].clear(i.owner(), i.Start, i.End)
		if i.Close {
			s.asks = slices.DeleteFunc(s.asks,
				func(a Info) bool { return a.Wait && a.Op == OpLock && a.Inode == i.Inode && a.owner() == i.owner() })
		}
		if len(s.own[i.Inode]) == 0 {
			delete(s.own, i.Inode)
		}
	}
	if !i.Close {
		s.asks = append(s.asks, i)
	}
	if s.live {
		c.send(s.master(), Request, s, i)
	}
}

// Receive handles a message from a node, which may be this node.
func (c *Core) Receive(from int32, m Message) {
	s := c.space(m.Space)
	switch {
	case m.Kind == Answer:
		if s.live && m.Seq == s.Seq && from == s.master() {
			c.handleAnswer(s, m.Info)
		}
		return
	case m.Seq < s.Seq: // stale: the sender will resend it, or has left
		return
	case m.Seq > s.Seq: // this node has not started that epoch yet
		if m.Kind == Begin {
			delete(s.held, from)
		}
		s.held[from] = append(s.held[from], m)
		return
	case !slices.Contains(s.Nodes, from):
		return
	}
	switch m.Kind {
	case Begin:
		s.claims[from] = []Info{}
		delete(s.held, from)
	case Claim:
		s.claims[from] = append(s.claims[from], m.Info)
	case Claimed:
		c.handleClaims(s, from)
	case Request:
		if len(s.claimed) < len(s.Nodes) {
			s.held[from] = append(s.held[from], m)
			return
		}
		c.decide(s, from, m.Info)
	case Answer:
	}
}

// handleClaims replaces the locks recorded for a node with the node's claims. Within an epoch, the
// claims never exceed the recorded locks, because a node holds a lock only after the master has
// granted it.
func (c *Core) handleClaims(s *space, from int32) {
	for inode, f := range s.all {
		s.all[inode] = slices.DeleteFunc(f, func(r Range) bool { return r.Owner.Node == from })
	}
	s.waits = slices.DeleteFunc(s.waits, func(i Info) bool { return i.Node == from })
	for _, i := range s.claims[from] {
		i.Node = from
		s.all[i.Inode] = s.all[i.Inode].set(i.lock())
	}
	delete(s.claims, from)
	s.claimed[from] = true
	if len(s.claimed) < len(s.Nodes) {
		return
	}
	early := s.held
	s.held = map[int32][]Message{}
	for _, n := range slices.Sorted(maps.Keys(early)) {
		for _, m := range early[n] {
			c.Receive(n, m)
		}
	}
	c.grant(s)
}

// decide handles a request on the master.
func (c *Core) decide(s *space, from int32, i Info) {
	i.Node = from
	f := s.all[i.Inode]
	r := i.lock()
	switch i.Op {
	case OpUnlock:
		s.all[i.Inode] = f.clear(i.owner(), i.Start, i.End)
		if i.Close {
			s.waits = slices.DeleteFunc(s.waits, func(w Info) bool { return w.Inode == i.Inode && w.owner() == i.owner() })
		} else {
			c.send(from, Answer, s, i)
		}
		c.grant(s)
	case OpGet:
		if o := f.conflict(&r); o != nil {
			i.Result, i.Ex, i.Start, i.End, i.PID, i.Node = 1, o.Ex, o.Start, o.End, o.PID, o.Owner.Node
		}
		c.send(from, Answer, s, i)
	case OpLock:
		switch {
		case f.conflict(&r) == nil:
			s.all[i.Inode] = f.set(r)
			c.send(from, Answer, s, i)
			c.grant(s) // a downgrade may unblock waiters
		case i.Wait:
			s.waits = append(s.waits, i)
		default:
			i.Result = -int32(unix.EAGAIN)
			c.send(from, Answer, s, i)
		}
	case OpCancel:
		at := slices.IndexFunc(s.waits, func(w Info) bool { return i.cancels(&w) })
		if at < 0 {
			i.Result = -int32(unix.ENOENT)
		} else {
			s.waits = slices.Delete(s.waits, at, at+1)
		}
		c.send(from, Answer, s, i)
	default:
		i.Result = -int32(unix.EINVAL)
		c.send(from, Answer, s, i)
	}
	if len(s.all[i.Inode]) == 0 {
		delete(s.all, i.Inode)
	}
}

// grant grants the waiting requests that no longer conflict, oldest first. A granted read lock can
// downgrade a write lock of its owner and unblock an older request, so it causes another pass.
func (c *Core) grant(s *space) {
	for again := true; again; {
		again = false
		s.waits = slices.DeleteFunc(s.waits, func(i Info) bool {
			r := i.lock()
			if s.all[i.Inode].conflict(&r) != nil {
				return false
			}
			s.all[i.Inode] = s.all[i.Inode].set(r)
			c.send(i.Node, Answer, s, i)
			again = again || !i.Ex
			return true
		})
	}
}

// handleAnswer passes the master's answer to the kernel.
func (c *Core) handleAnswer(s *space, i Info) {
	at := slices.IndexFunc(s.asks, func(a Info) bool {
		if a.Op == OpGet && i.Op == OpGet { // the answer describes the conflicting lock
			return a.Inode == i.Inode && a.Owner == i.Owner
		}
		return a.same(i)
	})
	if at < 0 {
		return // the request was canceled meanwhile
	}
	s.asks = slices.Delete(s.asks, at, at+1)
	switch {
	case i.Result != 0:
	case i.Op == OpLock:
		s.own[i.Inode] = s.own[i.Inode].set(i.lock())
	case i.Op == OpCancel:
		s.asks = slices.DeleteFunc(s.asks, func(a Info) bool { return i.cancels(&a) })
	}
	c.out = append(c.out, Out{Message: Message{Answer, s.Seq, i}})
}
