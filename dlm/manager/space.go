package manager

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/dlm/wire"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// sweep is the interval at which resources without locks are collected. Such a resource and its
// value block live for up to twice that long.
const sweep = 10 * time.Second

// space is a lockspace on this node. The mutex turning guards all fields that are declared after
// it.
type space struct {
	m    *Manager
	name string
	kick chan struct{}
	// ended is closed when the lockspace is discarded. No client has it open at that point.
	ended chan struct{}

	mu    sync.Mutex // guards the next three fields
	todo  []job
	in    []byte // message bytes of the jobs in todo
	shown publishedState

	turning sync.Mutex
	over    bool       // the lockspace has stopped permanently
	done    []job      // spare buffer for todo
	read    []byte     // spare buffer for in
	heard   []*session // sessions to flush at the end of this turn
	posts   []byte     // buffer for outgoing messages
	asks    []byte     // buffer for the resource name of a request
	spare   []*claim   // released claims, for reuse

	core    *core.Space
	members []core.Member
	links   map[uint32]*link // of this generation, by node ID
	claims  map[key]*claim   // an attached persistent lock has two keys
	owned   map[owned]*claim
	last    uint64        // last number given to a persistent claim
	waits   []func(error) // callbacks of clients that wait for the open
	opened  bool
	halted  bool
	known   bool   // the lockspace has run on this node before
	broken  string // reason for a halt that the Raft log did not order
	next    *start // pending start, delayed by the grace period
}

// publishedState is the part of a lockspace's state that other goroutines can read.
type publishedState struct {
	status control.Status
	broken string
	locks  int      // number of locks of this node
	users  int      // number of clients that have the lockspace open
	idle   env.Boot // time since which it has had no locks and no clients
}

// start is a generation that the Raft log has allowed to start.
type start struct {
	gen     uint64
	members []core.Member
}

func newSpace(m *Manager, name string) *space {
	s := &space{m: m, name: name, kick: make(chan struct{}, 1), ended: make(chan struct{})}
	s.shown.idle = m.o.Clock.Now()
	s.reset()
	s.restore()
	s.shown.locks = len(s.claims)
	return s
}

// reset discards all state of the lockspace, including its locks.
func (s *space) reset() {
	s.core = core.New(core.Config{Node: s.m.o.ID, ValueLen: local.ValueLen, Tokens: s.m.o.Tokens})
	s.members, s.links = nil, map[uint32]*link{}
	s.claims, s.owned = map[key]*claim{}, map[owned]*claim{}
	s.opened, s.halted, s.broken, s.next, s.known = false, true, "", nil, false
}

// job is a unit of work for a lockspace: the function f, a client's request, or messages from
// another node.
type job struct {
	f    func()
	se   *session
	ask  local.Frame
	from uint32
	end  int // end of its messages in space.in; they start where the previous ones end
}

// do queues f to run in the lockspace after all previously queued work.
func (s *space) do(f func()) {
	s.mu.Lock()
	s.todo = append(s.todo, job{f: f})
	s.mu.Unlock()
	s.wake()
}

// queueRequest queues a client's request. The caller must then call runInline or wake.
func (s *space) queueRequest(se *session, f *local.Frame) {
	s.mu.Lock()
	s.todo = append(s.todo, job{se: se, ask: *f})
	s.mu.Unlock()
}

// queueMessages queues messages from another node. The caller must then call runInline or wake.
func (s *space) queueMessages(from uint32, b []byte) {
	s.mu.Lock()
	s.in = append(s.in, b...)
	s.todo = append(s.todo, job{from: from, end: len(s.in)})
	s.mu.Unlock()
}

func (s *space) wake() {
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

// call runs f in the lockspace and waits for it. Nothing runs once the manager is closed. When call
// returns, f has either finished or will never start, so f may write to the caller's variables.
func (s *space) call(f func()) error {
	var once sync.Once
	defer once.Do(func() {})
	done := make(chan struct{})
	s.do(func() { once.Do(f); close(done) })
	select {
	case <-done:
		return nil
	case <-s.ended:
		return errClosed
	case <-s.m.ctx.Done():
		return errClosed
	}
}

var errClosed = errors.New("the lock manager on this node is shutting down")

func (s *space) run() {
	t := time.NewTicker(sweep)
	defer t.Stop()
	for {
		old := false
		select {
		case <-s.kick:
		case <-t.C:
			old = true
		case <-s.ended:
			s.finish()
			return
		case <-s.m.ctx.Done():
			s.finish()
			return
		}
		s.turning.Lock()
		if old {
			s.core.Sweep()
		}
		s.turn()
		s.turning.Unlock()
		s.wakeIfQueued()
	}
}

func (s *space) finish() {
	s.turning.Lock()
	s.over = true
	s.turning.Unlock()
}

// runInline processes the queued work in the calling goroutine, which avoids a switch to the
// lockspace's goroutine. If a turn is already in progress, the new work is processed after that
// turn.
func (s *space) runInline() {
	if s.turning.TryLock() {
		s.turn()
		s.turning.Unlock()
	}
	s.wakeIfQueued()
}

// wakeIfQueued wakes the lockspace's goroutine if more work was queued during a turn.
func (s *space) wakeIfQueued() {
	s.mu.Lock()
	left := len(s.todo) > 0
	s.mu.Unlock()
	if left {
		s.wake()
	}
}

// roomy is the maximum size, in bytes, of a buffer that is kept for the next turn.
const roomy = 1 << 20

// work runs the queued jobs.
func (s *space) work() {
	s.mu.Lock()
	todo, in := s.todo, s.in
	s.todo, s.in = s.done[:0], s.read[:0]
	s.mu.Unlock()
	s.done, s.read = nil, nil
	at := 0
	for i := range todo {
		switch j := &todo[i]; {
		case j.f != nil:
			j.f()
		case j.se != nil:
			s.request(j.se, &j.ask)
		default:
			s.receive(j.from, in[at:j.end])
			at = j.end
		}
	}
	clear(todo)
	if cap(todo) <= roomy/256 {
		s.done = todo
	}
	if cap(in) <= roomy {
		s.read = in
	}
}

// turn processes the queued work, and sends the results to clients and to other nodes. The caller
// must hold turning.
func (s *space) turn() {
	if s.over {
		return
	}
	if !s.m.leased() {
		s.halt("paused because it had no lease")
	}
	s.work()
	s.begin()
	if s.core.Spent() {
		s.halt("is running out of fencing tokens of this generation")
	}

	for i := 0; i < len(s.core.Calls()); i++ { // handleCallback may append more calls
		s.handleCallback(s.core.Calls()[i])
	}
	s.post()
	s.core.Clear()
	for i, se := range s.heard {
		se.flush()
		s.heard[i] = nil
	}
	s.heard = s.heard[:0]
	s.publish()
}

// queueReply queues a frame that is sent to a client at the end of this turn.
func (s *space) queueReply(se *session, f *local.Frame) {
	se.put(f)
	if n := len(s.heard); n == 0 || s.heard[n-1] != se {
		s.heard = append(s.heard, se)
	}
}

// halt suspends all lock decisions until the Raft log allows a new generation.
func (s *space) halt(why string) {
	if s.halted {
		return
	}
	s.core.Stop()
	s.halted, s.broken = true, why
	s.m.o.Log.Info("lockspace paused", zap.String("lockspace", s.name), zap.String("why", why))
}

// begin starts the generation that the Raft log has allowed, once the grace period for lost locks
// has passed.
func (s *space) begin() {
	if s.next == nil || !s.m.leased() {
		return
	}
	if !(s.m.calmed() && (s.known || s.m.quieted())) && !mutation.Off(mutation.LockLeavesTime) {
		return // Manager.startGrace wakes the lockspace later
	}
	next := s.next
	s.next, s.halted, s.broken, s.members, s.known = nil, false, "", next.members, true
	clear(s.links)
	for _, x := range next.members {
		if x.ID != s.m.o.ID {
			s.links[x.ID] = s.m.link(x.ID)
			s.links[x.ID].shared.Store(true)
		}
	}
	if err := s.core.Start(next.gen, next.members); err != nil {
		s.halt(fmt.Sprintf("could not start generation %d: %v", next.gen, err))
	}
}

// maxPost is the approximate maximum number of message bytes in one frame.
const maxPost = 1 << 20

// post passes the outgoing messages to the links.
func (s *space) post() {
	all := s.core.Messages()
	if len(all) == 0 {
		return
	}
	// The link that is woken last writes first, so wake the link of the last message last. The
	// reply to an unlock is queued before the grant to the next holder, but the grant is the urgent
	// message.
	last := all[len(all)-1].To
	for id, l := range s.links {
		if id != last {
			s.postTo(l, all)
		}
	}
	if l := s.links[last]; l != nil {
		s.postTo(l, all)
	}
}

// postTo passes to l the messages that are addressed to its node.
func (s *space) postTo(l *link, all []core.Message) {
	b, later := s.posts[:0], true
	for i := range all {
		if all[i].To != l.id {
			continue
		}
		later = later && all[i].Later
		if b = wire.Append(b, &all[i]); len(b) >= maxPost {
			l.post(s.name, b, false)
			b = b[:0]
		}
	}
	if len(b) > 0 {
		l.post(s.name, b, later)
	}
	if cap(b) <= roomy {
		s.posts = b
	}
}

// receive decodes and handles messages from another node.
func (s *space) receive(from uint32, b []byte) {
	for len(b) > 0 {
		var m core.Message
		n, err := wire.Decode(b, &m)
		if err == nil {
			m.From, m.To = from, s.m.o.ID
			err = s.core.Receive(m)
		}
		if err != nil {
			s.halt(fmt.Sprintf("received an invalid message from node %d: %v", from, err))
			return
		}
		b = b[n:]
	}
}

// handleLinkClosed halts the lockspace if it uses the closed link l, because messages may have been
// lost.
func (s *space) handleLinkClosed(l *link) {
	if s.links[l.id] == l {
		s.halt(fmt.Sprintf("lost its connection to node %d", l.id))
	}
}

// publish publishes the lockspace's status for other goroutines.
func (s *space) publish() {
	st := control.Recovering
	switch {
	case s.next != nil:
	case s.halted:
		st = control.Halted
	case s.core.Running():
		st = control.Granting
	}
	s.mu.Lock()
	news := st != s.shown.status || s.broken != s.shown.broken
	s.shown.status, s.shown.broken = st, s.broken
	if s.shown.locks > 0 && len(s.claims) == 0 {
		s.shown.idle = s.m.o.Clock.Now()
		news = news || s.shown.users == 0 // the node may now leave the lockspace
	}
	s.shown.locks = len(s.claims)
	s.mu.Unlock()
	if news {
		s.m.notifyChange()
	}
}

func (s *space) look() publishedState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shown
}

// await replies to a client's Open once this node has joined the lockspace.
func (s *space) await(se *session, seq uint64) {
	answer := func(err error) {
		if err != nil {
			se.refuse(seq, err)
			return
		}
		se.send(&local.Frame{Type: local.Reply, Seq: seq, Status: uint64(core.Granted)})
	}
	if s.opened {
		answer(nil)
		return
	}
	s.waits = append(s.waits, answer)
}

// open records that this node has joined the lockspace, and replies to the waiting clients.
func (s *space) open() {
	s.opened = true
	for _, f := range s.waits {
		f(nil)
	}
	s.waits = nil
}
