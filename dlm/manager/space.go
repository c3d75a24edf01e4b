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
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// sweep is how often resources without locks are looked at: one lives for up to twice as long, and its
// value block with it.
const sweep = 10 * time.Second

// space is a lockspace of this node. Who has turning works on all that stands below it.
type space struct {
	m    *Manager
	name string
	kick chan struct{}
	// ended is closed when the lockspace is no more: nobody has it open then.
	ended chan struct{}

	mu    sync.Mutex // guards what stands until the empty line
	todo  []job
	in    []byte // messages of jobs
	shown shown

	turning sync.Mutex
	over    bool       // nothing is done any more
	done    []job      // memory for the next todo
	read    []byte     // and for the next in
	heard   []*session // in this turn
	posts   []byte     // memory for messages
	asks    []byte     // and for the name in a request
	spare   []*claim   // and for claims

	core    *core.Space
	members []core.Member
	links   map[uint32]*link // of this generation, by node
	claims  map[key]*claim   // persistent ones twice, while they have a program
	owned   map[owned]*claim
	last    uint64        // number of a persistent claim
	waits   []func(error) // who opens the lockspace
	opened  bool
	halted  bool
	known   bool   // it ran on this node before
	broken  string // why it stands still, if the log did not say so
	next    *start // to be made when all is calm
}

// shown is what others than its goroutine know of a lockspace.
type shown struct {
	status control.Status
	broken string
	locks  int      // of this node
	users  int      // programs that have it open
	idle   env.Boot // since when there is none of both
}

// start is a generation that the log allows.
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

// reset forgets everything: nobody has a lock here.
func (s *space) reset() {
	s.core = core.New(core.Config{Node: s.m.o.ID, ValueLen: local.ValueLen, Tokens: s.m.o.Tokens})
	s.members, s.links = nil, map[uint32]*link{}
	s.claims, s.owned = map[key]*claim{}, map[owned]*claim{}
	s.opened, s.halted, s.broken, s.next, s.known = false, true, "", nil, false
}

// job is something that a lockspace is to do: f, or what a program asks for, or what another node says.
type job struct {
	f    func()
	se   *session
	ask  local.Frame
	from uint32
	end  int // of the messages in space.in; they begin where those before end
}

// do has the lockspace's goroutine call f, after all that was to be done before.
func (s *space) do(f func()) {
	s.mu.Lock()
	s.todo = append(s.todo, job{f: f})
	s.mu.Unlock()
	s.wake()
}

// ask puts a request of a program into the queue. The caller sees to it with now, or wake.
func (s *space) ask(se *session, f *local.Frame) {
	s.mu.Lock()
	s.todo = append(s.todo, job{se: se, ask: *f})
	s.mu.Unlock()
}

// hear does the same with messages of another node.
func (s *space) hear(from uint32, b []byte) {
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

// call does f and waits for it. Once the manager is closed nothing is done. When it returns f has ended, or never
// begins: it writes to what is the caller's.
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

var errClosed = errors.New("the lock manager of this node ends")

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
		s.pass()
	}
}

func (s *space) finish() {
	s.turning.Lock()
	s.over = true
	s.turning.Unlock()
}

// now does what there is to do here and now, which spares the way over the lockspace's goroutine. If somebody
// else is at it, that one sees to what came meanwhile.
func (s *space) now() {
	if s.turning.TryLock() {
		s.turn()
		s.turning.Unlock()
	}
	s.pass()
}

// pass leaves to the lockspace's goroutine what came during a turn.
func (s *space) pass() {
	s.mu.Lock()
	left := len(s.todo) > 0
	s.mu.Unlock()
	if left {
		s.wake()
	}
}

// roomy is how many bytes of memory a turn leaves to the next one.
const roomy = 1 << 20

// work does the jobs that there are.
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

// turn does what there is to do, and tells everybody what came of it. The caller has turning.
func (s *space) turn() {
	if s.over {
		return
	}
	if !s.m.leased() {
		s.halt("stood still without a lease")
	}
	s.work()
	s.begin()
	if s.core.Spent() {
		s.halt("has given out many tokens")
	}

	for i := 0; i < len(s.core.Calls()); i++ { // told may cause more
		s.told(s.core.Calls()[i])
	}
	s.post()
	s.core.Clear()
	for i, se := range s.heard {
		se.flush()
		s.heard[i] = nil
	}
	s.heard = s.heard[:0]
	s.show()
}

// say has a program told at the end of this turn.
func (s *space) say(se *session, f *local.Frame) {
	se.put(f)
	if n := len(s.heard); n == 0 || s.heard[n-1] != se {
		s.heard = append(s.heard, se)
	}
}

// halt ends all decisions until the log allows another generation.
func (s *space) halt(why string) {
	if s.halted {
		return
	}
	s.core.Stop()
	s.halted, s.broken = true, why
	s.m.o.Log.Info("a lockspace stands still", zap.String("lockspace", s.name), zap.String("why", why))
}

// begin makes the start that the log allows, once whoever lost a lock has had its time.
func (s *space) begin() {
	if s.next == nil || !s.m.leased() {
		return
	}
	if !(s.m.calmed() && (s.known || s.m.quieted())) && !fault.Off(fault.LockLeavesTime) {
		return // Manager.disturb has it woken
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
		s.halt(fmt.Sprintf("could not start change %d: %v", next.gen, err))
	}
}

// maxPost is about how many bytes of messages go into one frame.
const maxPost = 1 << 20

// post gives the messages to the links.
func (s *space) post() {
	all := s.core.Messages()
	if len(all) == 0 {
		return
	}
	// Whose link is woken last writes first. Who gives a lock back is answered before the next one is granted it,
	// and that one is waited for.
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

// postTo gives a link what is for it.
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

// receive takes in messages of another node.
func (s *space) receive(from uint32, b []byte) {
	for len(b) > 0 {
		var m core.Message
		n, err := wire.Decode(b, &m)
		if err == nil {
			m.From, m.To = from, s.m.o.ID
			err = s.core.Receive(m)
		}
		if err != nil {
			s.halt(fmt.Sprintf("got a message of node %d that cannot be: %v", from, err))
			return
		}
		b = b[n:]
	}
}

// severed is that messages may be lost which were given to a link.
func (s *space) severed(l *link) {
	if s.links[l.id] == l {
		s.halt(fmt.Sprintf("lost its connection with node %d", l.id))
	}
}

// show lets others see how far the lockspace is.
func (s *space) show() {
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
		news = news || s.shown.users == 0 // it may be left now
	}
	s.shown.locks = len(s.claims)
	s.mu.Unlock()
	if news {
		s.m.news()
	}
}

func (s *space) look() shown {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shown
}

// await answers who opens the lockspace when this node shares it.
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

// open is that this node shares the lockspace.
func (s *space) open() {
	s.opened = true
	for _, f := range s.waits {
		f(nil)
	}
	s.waits = nil
}
