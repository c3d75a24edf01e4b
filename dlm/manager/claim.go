package manager

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
)

// key identifies a lock in dlm/core by its client and by the client's number for the lock.
// Persistent locks belong to client 0.
type key struct {
	client uint32
	number uint64
}

// owned identifies a persistent lock.
type owned struct{ resource, owner string }

// claim is a lock that this node holds or has requested.
type claim struct {
	key
	at       key      // the client's key for the lock; differs from key if persistent
	se       *session // nil if the client has disconnected
	id       core.LockID
	resource string
	owner    string
	job      jobRef
	note     string
	begin    uint64 // byte range of the lock
	end      uint64
	held     core.Mode
	wants    core.Mode // requested mode, or None
	token    uint64
	since    time.Time
	op       uint64    // number of the pending request, or 0
	wanted   core.Mode // mode of a request that this lock blocks
	notify   bool
	ends     bool // an unlock is in progress
	adopted  bool // being adopted; the client gets the lock only with the reply
}

// guaranteedMode returns the mode that the lock holds regardless of the result of its pending
// operation.
func (c *claim) guaranteedMode() core.Mode {
	switch {
	case c.ends:
		return core.None
	case c.wants == core.None || c.wants.Covers(c.held):
		return c.held
	case c.held.Covers(c.wants):
		return c.wants
	}
	return core.CR // converting between PR and CW
}

// allowed contains the flags that clients may use.
const allowed = core.NoQueue | core.ValBlk | core.QueCvt | core.IvValBlk | core.ConvDeadlk | core.NoDlckWt | core.NoDlckBlk |
	core.Expedite | core.NoQueueBast | core.HeadQue | core.NoOrder | core.AltPR | core.AltCW

// request executes a client's request.
func (s *space) request(se *session, f *local.Frame) {
	at := key{se.id, f.Lock}
	c := s.claims[at]
	var err error
	switch {
	case f.Type == local.Cancel:
		if c != nil && c.op == f.Number {
			s.cancel(c)
		}
		return
	case f.Flags&^uint64(allowed) != 0 || f.Mode > uint64(core.EX)+1,
		c != nil && c.owner != "" && f.Flags&uint64(core.ConvDeadlk) != 0: // the held mode could not be saved
		err = core.ErrInvalid
	case f.Type == local.Resume && c == nil:
		err = s.resume(se, f)
	case f.Type == local.Lock && c == nil:
		err = s.lock(se, at, f)
	case f.Type == local.Lock:
		err = fmt.Errorf("lock %d already exists", f.Lock)
	case c == nil:
		err = core.ErrNotFound
	case c.op != 0:
		err = core.ErrBusy
	case f.Type == local.Convert:
		err = s.convert(c, f)
	case f.Type == local.Unlock:
		err = s.unlock(c, f)
	default:
		err = fmt.Errorf("unknown request type %d: restart this node's locks worker with the new release", f.Type)
	}
	if err != nil {
		se.refuse(f.Seq, err)
	}
}

func (s *space) lock(se *session, at key, f *local.Frame) error {
	if f.Job != 0 {
		if f.Owner != "" || s.m.jobFile == "" {
			return core.ErrInvalid
		}
		f.Owner = jobOwner(f.Job)
	}
	who := owned{f.Name, f.Owner}
	c := s.newClaim()
	*c = claim{key: at, at: at, se: se, resource: f.Name, owner: f.Owner, note: f.Note, held: core.None, wanted: core.None,
		begin: f.Begin, end: f.End, job: jobRef{f.Job, s.m.incarnation.Load()}}
	if c.note == "" {
		c.note = se.note
	}
	if f.Owner != "" {
		if f.Begin != 0 || f.End != 0 {
			return errors.New("a byte-range lock cannot be persistent")
		}
		if old := s.owned[who]; old != nil {
			return s.adopt(old, c, f)
		}
		s.last++
		c.key = key{0, s.last}
	}
	q := s.recordRequest(c, f)
	s.asks = append(s.asks[:0], f.Name...)
	q.Name, q.Begin, q.End = s.asks, f.Begin, f.End
	id, err := s.core.Lock(q)
	if err != nil {
		return err
	}
	c.id = id
	s.claims[c.key], s.claims[c.at] = c, c
	if f.Owner != "" {
		s.owned[who] = c
	}
	return nil
}

// newClaim returns memory for a claim. It reuses a released claim if one is available.
func (s *space) newClaim() *claim {
	n := len(s.spare)
	if n == 0 {
		return new(claim)
	}
	c := s.spare[n-1]
	s.spare = s.spare[:n-1]
	return c
}

// maxSpare is the maximum number of released claims that are kept for reuse.
const maxSpare = 1024

// recordRequest records a client's request in the claim and converts it to a core.Request.
func (s *space) recordRequest(c *claim, f *local.Frame) core.Request {
	c.op, c.wants, c.since, c.notify = f.Seq, core.Mode(f.Mode)-1, s.m.o.Clock.Wall(), f.Number != 0
	q := core.Request{Mode: c.wants, Flags: core.Flags(f.Flags), Client: c.client, Cookie: c.number, Notify: true}
	if f.Has {
		q.Value = f.Value
	}
	return q
}

// adopt transfers a persistent lock to another client with the same owner name.
func (s *space) adopt(old, c *claim, f *local.Frame) error {
	switch {
	case old.se == c.se:
		return fmt.Errorf("owner %s already holds this lock through the same client", old.owner)
	case old.op != 0 || old.held == core.None:
		return errors.New("an earlier client of this owner is still waiting for the lock")
	}
	if old.at != old.key {
		delete(s.claims, old.at)
	}
	old.at, old.se, old.note = c.at, c.se, c.note
	s.claims[old.at] = old
	if err := s.convert(old, f); err != nil {
		s.orphan(old)
		return err
	}
	old.adopted = true
	if old.wanted != core.None {
		s.blocking(old, old.wanted)
	}
	return nil
}

// orphan detaches a persistent lock from its client, so that the owner's next client can adopt it.
func (s *space) orphan(c *claim) {
	if c.at != c.key {
		delete(s.claims, c.at)
	}
	c.se, c.op, c.at, c.adopted = nil, 0, c.key, false
}

func (s *space) convert(c *claim, f *local.Frame) error {
	was := *c
	q := s.recordRequest(c, f)
	err := s.save(c)
	if err == nil {
		err = s.core.Convert(c.id, q)
	}
	if err != nil {
		*c = was
		return err
	}
	if f.Note != "" {
		c.note = f.Note
	}
	return nil
}

func (s *space) unlock(c *claim, f *local.Frame) error {
	flags := core.Flags(0)
	if f.Has {
		flags = core.ValBlk
	}
	// Save the release first, so that the next manager process cannot restore a lock that has since
	// been granted to others.
	was := *c
	c.op, c.ends = f.Seq, true
	err := s.save(c)
	if err == nil {
		if err = s.core.Unlock(c.id, flags, f.Value); err == nil {
			return nil
		}
	}
	*c = was
	return errors.Join(err, s.save(c))
}

// cancel cancels the pending request of a lock. A request for a new lock is answered immediately.
// If another node grants that lock concurrently, it is released.
func (s *space) cancel(c *claim) {
	if c.held != core.None {
		_ = s.core.Unlock(c.id, core.CancelOp, nil) // the result of the conversion is the reply
		return
	}
	s.queueReply(c.se, &local.Frame{Type: local.Reply, Seq: c.op, Status: uint64(core.Cancelled)})
	s.drop(c, 0)
}

// drop releases a lock that is no longer wanted.
func (s *space) drop(c *claim, f core.Flags) {
	c.op = 0
	if s.owned[owned{c.resource, c.owner}] == c {
		delete(s.owned, owned{c.resource, c.owner})
	}
	if err := s.core.Unlock(c.id, core.ForceUnlock|f, nil); err != nil {
		s.forget(c)
	}
}

func (s *space) forget(c *claim) {
	delete(s.claims, c.key)
	delete(s.claims, c.at)
	if s.owned[owned{c.resource, c.owner}] == c {
		delete(s.owned, owned{c.resource, c.owner})
	}
}

// handleCallback handles a callback from dlm/core and passes it on to the lock's client.
func (s *space) handleCallback(x core.Call) {
	c := s.claims[key{x.Client, x.Cookie}]
	switch {
	case c == nil:
		return
	case x.Status == 0:
		c.wanted = x.Mode
		s.blocking(c, x.Mode)
		return
	}

	seq, was := c.op, c.held
	c.op, c.held, c.wants, c.since = 0, x.Mode, core.None, s.m.o.Clock.Wall()
	if x.Status == core.Granted {
		c.token, c.wanted = x.Token, core.None
	}
	if x.Mode == core.None {
		s.forget(c)
	}
	err, unsaved := s.save(c), ""
	if err != nil && x.Status == core.Granted && c.job.id != 0 && was == core.None {
		// The reply makes the keeper kill the job when the connection ends.
		s.m.o.Log.Warn("cannot save the lock of a job; it will not survive a restart",
			zap.String("resource", c.resource), zap.Error(err))
		err, unsaved = nil, err.Error()
	}
	if err != nil && x.Status == core.Granted && seq != 0 && !was.Covers(x.Mode) {
		// The unsaved lock would be lost when this process exits, but its owner relies on it to
		// persist.
		s.m.o.Log.Error("cannot save a persistent lock; refusing the request", zap.String("resource", c.resource),
			zap.Error(err))
		if c.se != nil {
			c.se.refuse(seq, err)
		}
		if was == core.None {
			s.drop(c, 0)
			return
		}
		c.wants = was
		_ = s.core.Convert(c.id, core.Request{Mode: was, Client: c.client, Cookie: c.number, Notify: true})
		if c.adopted {
			s.orphan(c)
		}
		return
	}
	if c.se != nil && seq != 0 {
		f := local.Frame{
			Type: local.Reply, Seq: seq, Lock: c.at.number, Status: uint64(x.Status), Mode: uint64(x.Mode + 1),
			Marks: uint64(x.Marks), Token: x.Token, Value: x.Value, Has: x.Value != nil, Text: unsaved,
		}
		if x.Later {
			c.se.put(&f)
			c.se.late.schedule()
		} else {
			s.queueReply(c.se, &f)
		}
	}
	if c.adopted && x.Status != core.Granted && x.Mode != core.None {
		s.orphan(c) // the client was just notified that it did not get the lock
	}
	c.adopted = false
	if x.Mode == core.None && c.owner == "" && len(s.spare) < maxSpare {
		s.spare = append(s.spare, c) // removed above, so nothing else refers to it
	}
}

func (s *space) blocking(c *claim, wanted core.Mode) {
	if c.se != nil && c.notify {
		s.queueReply(c.se, &local.Frame{Type: local.Blocking, Lock: c.at.number, Mode: uint64(wanted + 1)})
	}
}

// handleDisconnect handles the disconnection of a client. If the client sent Bye, its locks are
// released immediately. Otherwise they are released after Grace, because work that the client
// started may continue for a moment. Persistent locks remain, and job locks are supervised by
// watchJob.
func (s *space) handleDisconnect(se *session, bye bool) {
	s.use(-1)
	s.do(func() {
		held := false
		s.each(se, func(c *claim) {
			switch {
			case c.held == core.None:
				s.drop(c, 0)
			case c.owner != "":
				if c.op != 0 {
					_ = s.core.Unlock(c.id, core.CancelOp, nil) // the lock keeps its granted mode
				}
				s.orphan(c)
				if c.job.id != 0 {
					s.watchJob(c)
				}
			case bye:
				s.drop(c, 0)
			default:
				held = true
				if c.op != 0 { // no client is left to receive the grant
					_ = s.core.Unlock(c.id, core.CancelOp, nil)
				}
			}
		})
		if held {
			s.m.start(func() {
				if s.m.o.Clock.Sleep(s.m.ctx, local.Grace) == nil {
					s.do(func() { s.each(se, func(c *claim) { s.drop(c, core.IvValBlk) }) })
				}
			})
		}
	})
}

// each calls f for each lock of a client.
func (s *space) each(se *session, f func(*claim)) {
	for k, c := range s.claims {
		if c.se == se && k == c.at {
			f(c)
		}
	}
}

// list returns this node's locks on a resource, or on all resources if resource is "".
func (s *space) list(resource string) (out []local.Holder) {
	for k, c := range s.claims {
		if k != c.key || resource != "" && c.resource != resource || c.held == core.None && c.op == 0 {
			continue // an alias key, another resource, or being released
		}
		h := local.Holder{
			Resource: c.resource, Node: s.m.o.Node, Note: c.note, Owner: c.owner,
			Held: c.held, Wants: c.wants, Since: c.since, Token: c.token, Client: c.client,
			Begin: c.begin, End: c.end,
		}
		if c.job.id != 0 {
			h.Owner = "" // no other program can adopt the lock
		}
		if c.se != nil {
			h.PID = c.se.pid
			h.Client = c.se.id
		}
		out = append(out, h)
	}
	return out
}

// inOrder orders locks by resource. Within a resource, holders come before waiters, and older
// entries come first.
func inOrder(a, b local.Holder) int {
	waits := func(h *local.Holder) int {
		if h.Held == core.None {
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(a.Resource, b.Resource), waits(&a)-waits(&b), a.Since.Compare(b.Since))
}
