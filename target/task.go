package target

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// taskState is where a task is. It only grows.
type taskState uint8

const (
	stateReceive taskState = iota // its Data-Out is not complete, or it waits for its turn
	stateQueue                    // complete, in the range queue
	stateRun                      // may be in the backend
	stateDone
)

// task is a SCSI command.
type task struct {
	s         *session
	c         *conn
	itt       uint32
	cmdSN     iscsi.Serial
	immediate bool
	final     bool // no unsolicited Data-Out follows
	read      bool
	write     bool
	edtl      uint32
	wireLUN   iscsi.LUN
	attr      iscsi.Attr
	wave      *wave // its place in the task set, nil = none; set once, at its turn
	turn      taskTurn

	ent *entry       // nil: no such LUN
	lu  *logicalUnit // of ent
	cdb scsi.CDB
	bad error // of CDB decoding
	h   *handler

	st    *ioStats // counts it
	since int64    // ns since the server's start, when it was read off the connection

	// Data-Out. buf holds the first want bytes of what the initiator sends; the
	// rest up to edtl is received and dropped.
	buf     *block.Buf
	want    int
	full    bool         // there was no room for its data: TASK SET FULL
	held    int64        // bytes of the server's budget
	heldBy  *logicalUnit // whose share they count against
	arrived int          // bytes of [0, edtl) received in order, lost ones included
	next    int          // where the next unsolicited data belong
	unsolSN uint32
	r2ts    []r2t // outstanding
	holes   []r2t // lost to a digest error and not asked for again yet
	again   int   // R2Ts outstanding that ask again
	r2tSN   uint32
	asked   int  // bytes up to which R2Ts were sent
	due     bool // the command has had its turn (deliver ran)
	missing bool // at its turn there were data to come
	// recoveries counts the losses.
	recoveries int
	verdict    *outcome

	x       exec // of run
	lock    rangeLock
	locked  bool
	counted bool          // by the limits of its volume
	pooled  bool          // runs on a worker of the pool
	alone   bool          // is not started although it could be, see lonely
	begun   block.Starter // tells how it ends; else nil
	now     env.Boot      // when it enters the gate; 0: when it runs
	left    env.Boot      // when it left the gate, if the reader did it

	// Guarded by s.mu, and so are the data phase above from full to verdict: the turn
	// of a command may come on the reader of another connection.
	state    taskState
	seen     int64        // when Server.Oldest first found it running, in ns since the start; 0: not yet
	inPieces bool         // it reports its calls to a backend with waitFor
	calling  *logicalUnit // whose backend it is in, if inPieces
	aborted  bool
	forgone  bool // its initiator has aborted it, and does not send it again
	reading  bool // the connection's reader copies into buf
	ends     []func()
	onAbort  func()
}

// outcome is how a command ends.
type outcome struct {
	status scsi.Status
	sense  *scsi.Sense
	data   []byte     // data-in
	buf    *block.Buf // that data lies in, or nil
	moved  uint64     // bytes that the CDB asks for, when more than data holds
}

// maxTransfer is the largest data phase of one command in bytes, as VPD page B0
// says it.
const maxTransfer = 32 << 20

func (c *conn) onCommand(b *iscsi.BHS) error {
	var p iscsi.ScsiCommand
	if err := p.Decode(b); err != nil {
		return err
	}
	if err := p.DecodeAHS(c.r.AHS()); err != nil {
		return err
	}

	s := c.s
	imm := c.r.DataLen()
	if !p.Immediate && !s.inWindow(p.CmdSN) {
		return c.r.DiscardData() // §4.2.2.1: silently
	}

	perr := func(why string) error {
		return &iscsi.ProtocolError{Reason: iscsi.RejectProtocolError, Opcode: iscsi.OpScsiCommand, Fatal: true,
			Why: why}
	}

	switch {
	case imm > 0 && !p.Write:
		return perr("data segment in a command that does not write")
	case uint32(imm) > p.EDTL:
		return perr("immediate data exceed the expected data transfer length")
	case imm > 0 && !s.params.ImmediateData:
		return perr("immediate data were negotiated off")
	case imm > s.params.FirstBurstLength:
		return perr("immediate data exceed FirstBurstLength")
	case !p.Final && s.params.InitialR2T:
		return perr("unsolicited data were negotiated off")
	}

	t := c.newTask()
	*t = task{
		s: s, c: c, itt: p.ITT, cmdSN: p.CmdSN, immediate: p.Immediate, final: p.Final, read: p.Read, write: p.Write,
		edtl: p.EDTL, wireLUN: p.LUN, attr: p.Attr,
		since: c.lastRead.Load(),
	}

	t.prepare(&p)
	if ok, tooMany := s.add(t); !ok {
		t.unreserve(t.held)
		t.buf.Free()
		if tooMany {
			return &iscsi.ProtocolError{Reason: iscsi.RejectTooManyImmediate, Opcode: iscsi.OpScsiCommand,
				Why: "too many immediate commands"}
		}
		return &iscsi.ProtocolError{Reason: iscsi.RejectTaskInProgress, Opcode: iscsi.OpScsiCommand,
			Why: "initiator task tag is in use"}
	}

	// The map may have changed since prepare looked. From here on a change finds the
	// task in its session and aborts it.
	if t.ent != nil && s.tgt.entry(t.ent.num) != t.ent {
		t.ent, t.lu, t.want = nil, nil, 0
	}
	if imm > 0 {
		s.mu.Lock()
		if err := t.receive(0, imm); err != nil {
			// The initiator sends the whole command again (RFC 7143 7.8); what follows
			// this one is of no use.
			if c.dataLost(err) {
				c.bury(t.itt)
			}
			s.mu.Unlock()
			if c.dataLost(err) {
				t.end()
			}
			return err
		}
		t.arrived, t.next = imm, imm
		s.mu.Unlock()
	}

	taken, run := s.order(turn{c: c, t: t}, p.CmdSN, p.Immediate)
	if !taken {
		t.end()
	}
	if run != nil {
		return c.carryOut(run)
	}
	return nil
}

// newTask returns a zero task. Tasks are allocated by the dozen and left to the
// collector: who may still look at one that has ended (a reader in its data, an abort)
// would make reuse a risk.
func (c *conn) newTask() *task {
	if len(c.tasks) == 0 {
		c.tasks = make([]task, 16)
	}
	t := &c.tasks[0]
	c.tasks = c.tasks[1:]
	return t
}

// prepare finds the logical unit and decodes the CDB: what does not depend on
// the order of commands.
func (t *task) prepare(p *iscsi.ScsiCommand) {
	if n, ok := p.LUN.Number(); ok {
		if t.ent = t.s.tgt.entry(scsi.LUN(n)); t.ent != nil {
			t.lu = t.ent.lu
		}
	}

	t.cdb, t.bad = scsi.Decode(p.CDB[:])
	if t.bad == nil {
		t.h = handlers[t.cdb.Cmd]
	}
	if t.bad != nil || t.h == nil || t.lu == nil || !t.write || t.cdb.Direction() != scsi.DirOut {
		return
	}

	n := min(t.cdb.TransferLength(t.lu.blockSize()), uint64(t.edtl))
	if t.cdb.Cmd.Xfer == scsi.XferFormat {
		n = uint64(t.edtl)
	}
	if n > maxTransfer {
		return // refused by deliver
	}
	if t.full = !t.reserve(int64(n)); t.full {
		return
	}

	t.want = int(n)
	if n > 0 {
		t.buf = block.Get(t.want)
	}
}

// gone tells whether the task was aborted or has ended.
func (t *task) gone() bool {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	return t.aborted || t.state == stateDone
}

// deliver gives the command to the device server, in order of CmdSN. own says that
// the caller is the reader of its connection and may run it: then it is returned.
func (t *task) deliver(own bool) (run *task) {
	s := t.s
	s.mu.Lock()
	if t.aborted || t.state == stateDone {
		s.mu.Unlock()
		return nil
	}

	t.missing = t.want > t.arrived || len(t.holes) > 0
	s.mu.Unlock()
	o := t.check()
	s.mu.Lock()
	t.due = true
	if t.verdict == nil {
		t.verdict = o
	}
	if t.verdict != nil {
		t.want = 0
	} else if t.lu != nil && !t.aborted && t.state != stateDone {
		t.lu.order.join(t)
	}
	if t.reading { // by the reader, which goes on with it
		s.mu.Unlock()
		return nil
	}
	return t.advance(own)
}

// ready queues a complete command behind those it overlaps, or runs it, or returns
// it to be run on the reader. s.mu is held at call and not at return.
func (t *task) ready(own bool) (run *task) {
	t.state = stateQueue
	if t.lu != nil && !t.lu.order.enter(t) {
		t.s.mu.Unlock()
		return nil
	}
	return t.lockRange(own)
}

// lockRange is ready behind the order of tasks.
func (t *task) lockRange(own bool) (run *task) {
	s := t.s
	granted := true
	if lo, hi, excl, need := t.span(); need {
		t.lock = rangeLock{lo: lo, hi: hi, excl: excl, t: t}
		t.locked = true
		granted = t.lu.ranges.add(&t.lock)
	} else {
		t.lock.granted = true
	}

	s.mu.Unlock()
	if !granted {
		return nil
	}
	if t.lu == nil {
		t.run(context.Background())
		return nil
	}
	if t.h.unlocked {
		// It waits for ranges while it runs: on a worker it could wait for a command
		// that waits for the worker.
		t.pooled = true
		t.lu.background(t.run)
		return nil
	}
	if t.delayed() {
		return nil
	}
	if own && t.starter() != nil {
		t.alone = t.lonely()
		return t
	}

	// In place when the backend does not wait, or hardly and nothing else waits for
	// this goroutine; else the pool keeps the reader free and the disk busy.
	wait := t.lu.wait.Load()
	if t.h.memory && own { // only its gate can hold it up
		return t
	}
	if !t.h.slow && !t.h.memory && own && (wait < latency.Quick ||
		wait < latency.Short && t.c.src.Buffered() < iscsi.BHSLen && !t.lu.pool.busy()) {
		return t
	}

	t.lu.pool.submit(t)
	return nil
}

// span is the range of blocks that the command locks.
func (t *task) span() (lo, hi uint64, excl, need bool) {
	if t.lu == nil || t.h.memory || t.h.unlocked {
		return 0, 0, false, false
	}
	switch t.cdb.Cmd.Effect {
	case scsi.EffectRead:
	case scsi.EffectWrite:
		excl = true
	default:
		return 0, 0, false, false
	}
	if t.h.whole || !t.cdb.Cmd.Has(scsi.FLBA) {
		return 0, wholeUnit, excl, true
	}
	lo = t.cdb.LBA()
	n := t.cdb.Blocks()
	if n == 0 {
		return lo, wholeUnit, excl, true // to the end, where 0 means that
	}
	return lo, lo + n, excl, true
}

var errAborted = errors.New("task was aborted")

// gateOp is the class of a command at the gate.
func gateOp(c *scsi.Command) Op {
	switch {
	case c.Op == scsi.OpReadCapacity10, c.Op == scsi.OpServiceActionIn16 && c.SA == scsi.SAReadCapacity16:
		return OpInquire // answered in every access state
	case c.Op == scsi.OpPreventAllow:
		return OpRead // what it prevents is done where the volume is served
	}
	switch c.Effect {
	case scsi.EffectRead, scsi.EffectState:
		return OpRead
	case scsi.EffectWrite:
		return OpWrite
	case scsi.EffectFlush:
		return OpFlush
	case scsi.EffectReserve:
		return OpReserve
	case scsi.EffectConfig:
		return OpConfig
	}
	return OpInquire
}

// holdLimit is how long a command is held by a gate without a verdict before it
// is told to come back (hold 500 ms, then in transition).
const holdLimit = 500 * time.Millisecond

// enterUnit asks the gate, holding the command while it is unsure.
func (t *task) enterUnit(u *logicalUnit, in Incarnation, op Op, now env.Boot) error {
	err := u.gate.Enter(in, op, now)
	for end := time.Now().Add(holdLimit); errors.Is(err, ErrUnsure); {
		if t.gone() {
			return errAborted
		}
		if time.Now().After(end) {
			return ErrNotReady
		}
		time.Sleep(5 * time.Millisecond)
		err = u.gate.Enter(in, op, u.gate.Now())
	}
	return err
}

// run executes the command and answers. It is called once, after the range was
// granted.
func (t *task) run(ctx context.Context) {
	s := t.s
	s.mu.Lock()
	if t.aborted {
		s.mu.Unlock()
		t.end()
		return
	}

	t.state = stateRun
	s.mu.Unlock()
	t.x = exec{task: t, ctx: ctx}
	x := &t.x
	if t.lu == nil {
		t.respond(x.outcome(t.h.run(x)))
		return
	}

	x.in = s.incarnation(t.lu)
	if t.now == 0 {
		t.now = t.lu.gate.Now()
	}
	if err := t.enterUnit(t.lu, x.in, gateOp(t.cdb.Cmd), t.now); err != nil {
		t.conclude(err)
		return
	}

	// Again, because a reservation or the write protection may have changed while the
	// command waited for its data or its range (SAFETY §4).
	var err error
	if t.lu.res.Conflicts(s.nexus, t.cdb.Conflict()) {
		err = errConflict
	} else if bad := t.mediumReady(t.cdb.Cmd); bad != nil {
		err = bad
	} else if t.cdb.Cmd.Effect == scsi.EffectWrite && t.lu.mode.writeProtected() {
		err = scsi.Check(scsi.DataProtect, scsi.ASCWriteProtected)
	} else if d := t.starter(); d != nil {
		pooled := t.pooled
		t.begun, t.pooled = d, false
		t.lu.begun.Add(1)
		t.h.start(x, d) // the task may have ended when it returns
		if pooled {
			d.Push()
		}
		return
	} else {
		begin := t.c.srv.now()
		if t.alone { // what comes meanwhile is not
			t.lu.begun.Add(1)
		}
		err = t.h.run(x)
		if t.alone {
			t.lu.begun.Add(-1)
		}
		if t.cdb.Cmd.Effect == scsi.EffectWrite {
			t.lu.wrote(s)
		}
		if !t.h.memory && !t.h.slow {
			t.lu.wait.Observe(t.c.srv.now()-begin, int64(max(len(x.data), t.want)))
		}
	}

	t.left = t.lu.gate.Now()
	t.conclude(t.exit(err, t.left))
}

// starter is the device if it can start the command and tell later how it ended.
func (t *task) starter() block.Starter {
	if t.lu == nil || t.h == nil || t.h.start == nil || t.alone {
		return nil
	}
	if t.cdb.Cmd.Effect == scsi.EffectRead {
		if d, ok := t.lu.dev.(block.ReadStarter); ok && t.read && t.edtl > 0 && d.StartsReads() {
			return d
		}
		return nil
	}
	if d, ok := t.lu.dev.(block.Starter); ok && t.want >= t.lu.blockSize() && d.Starts() {
		return d
	}
	return nil
}

// lonely tells whether the reader is better off waiting for the command itself: it needs nobody but
// the store, nothing else of the unit is under way and nothing more has arrived.
func (t *task) lonely() bool {
	d, ok := t.lu.dev.(block.ReadStarter)
	return ok && d.StartsReads() && (t.cdb.Cmd.Effect == scsi.EffectRead || !d.Waits()) && t.c.started == nil && t.lu.begun.Load() == 0 &&
		!t.c.src.Whole(t.c.r.HeaderDigest, t.c.r.DataDigest)
}

// Ended goes on with a command that was started (block.Ender). What may take long is
// left to another goroutine.
func (t *task) Ended(err error, now env.Boot) {
	t.lu.begun.Add(-1)
	op := "read"
	if t.cdb.Cmd.Effect == scsi.EffectWrite {
		t.lu.wrote(t.s)
		op = "write"
	}
	if err != nil {
		err = t.x.fail(op, err)
	}
	if err = t.exit(err, now); err == nil {
		t.conclude(nil)
		return
	}
	t.lu.background(func(context.Context) {
		t.pooled = true
		t.conclude(err)
	})
}

// Told sends the responses of what has ended.
func (t *task) Told() { t.c.flushNow() }

// exit leaves the gate after a command that ended with err, and tells what becomes of it.
func (t *task) exit(err error, now env.Boot) error {
	if e := t.lu.gate.Leave(t.x.in, gateOp(t.cdb.Cmd), now); e != nil {
		return unsaid(err, e)
	}
	return err
}

// conclude answers a command that has run, or resets its session.
func (t *task) conclude(err error) {
	x, s := &t.x, t.s
	switch {
	case errors.Is(err, errAborted):
		t.end()
	case errors.Is(err, ErrReset), errors.Is(err, block.ErrFenced):
		x.drop()
		t.end()
		s.end(fmt.Errorf("%s on lun %d: %w", t.cdb.Cmd, t.ent.num, err))
	default:
		o := x.outcome(err)
		if s := o.sense; err != nil && s != nil && (s.Key == scsi.MediumError || s.Key == scsi.HardwareError ||
			s.Code == scsi.ASCSpaceAllocationFailed) {
			t.storeFailed(err)
		}
		t.respond(o)
	}
}

// unsaid is what becomes of a command that ended with err when the gate says with e
// that its status may not be sent. What had no effect keeps its reason, unless the
// session is reset anyway; what may have had one is never "not ready".
func unsaid(err, e error) error {
	switch {
	case errors.Is(err, ErrReset):
		return err
	case !errors.Is(e, ErrUnsure):
		return e
	case errors.Is(err, ErrNotReady), errors.Is(err, ErrStandby), errors.Is(err, ErrUnavailable):
		return err
	}
	return fmt.Errorf("%w: its outcome may not be told: %w", ErrReset, e)
}

// finish takes the task out of its session once, with its response if that may be sent;
// it tells whether it may, and what to call afterwards.
//
// With a nil outcome the task ends without a status.
func (t *task) finish(o *outcome, r *response) (first, answer bool, ends []func()) {
	s := t.s
	now := s.srv.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.state == stateDone {
		return false, false, nil
	}

	t.state = stateDone
	if s.tasks[t.itt] == t {
		delete(s.tasks, t.itt)
	}
	if t.immediate {
		s.immediate--
	}

	s.running--
	t.unreserve(t.held)
	answer = o != nil && !t.aborted && !s.ended
	// Before the session can end: what it counted is added up then.
	if answer {
		t.c.queue(*r) // now: who finds the task gone may answer that it has ended, which must come behind
		t.account(o, now)
	} else if t.st != nil {
		t.st.aborted.Add(1)
	}
	return true, answer, t.ends
}

// unlock lets go on what waits for the task's range.
func (t *task) unlock() {
	if t.locked {
		if ready := t.lu.ranges.release(&t.lock); len(ready) > 0 {
			t.lu.pool.submit(ready...)
		}
	}
}

// leave lets go on what waits for the task to end (taskOrder). A task has ended when
// its response is on the way: the initiator must not see a later one first (SAM-5
// 8.6.2).
func (t *task) leave() {
	if t.wave == nil {
		return
	}
	for _, r := range t.lu.order.leave(t.wave) {
		r.resume()
	}
}

// end finishes a task without a response.
func (t *task) end() {
	first, _, ends := t.finish(nil, nil)
	if !first {
		return
	}
	t.unlock()
	t.buf.Free()
	t.buf = nil
	t.leave()
	t.call(ends)
}

// call calls who waited for the task to end.
func (t *task) call(ends []func()) {
	for _, f := range ends {
		if t.begun != nil { // the device must not wait for it
			t.lu.background(func(context.Context) { f() })
		} else {
			f()
		}
	}
}

// respond finishes a task with a response, unless it was aborted.
func (t *task) respond(o outcome) {
	r := t.response(&o)
	first, answer, ends := t.finish(&o, &r)
	if !first {
		return
	}
	t.unlock()
	if o.buf != t.buf {
		t.buf.Free()
	}
	t.buf = nil
	if r.buf == nil || !answer {
		o.buf.Free()
	}
	if answer {
		if t.pooled { // the reader flushes by itself when its input is drained, a device with Told
			t.c.kick()
		}
		if o.status == scsi.StatusCheckCondition && t.lu != nil {
			t.queueError()
		}
	}
	t.leave()
	t.call(ends)
}

// response is what tells the initiator of o.
func (t *task) response(o *outcome) response {
	r := response{scsi: true, itt: t.itt, lun: t.wireLUN, status: uint8(o.status), dataSN: t.r2tSN}
	if o.sense != nil {
		desc := t.lu != nil && t.lu.mode.descriptorSense()
		r.data = iscsi.AppendSense(nil, o.sense.Bytes(desc), nil)
	}

	// Residual (§11.4.5): what the command would move against what the initiator
	// expects to move in that direction.
	var moved uint64
	switch t.dataDirection() {
	case scsi.DirIn:
		n := min(uint64(len(o.data)), uint64(t.edtl))
		moved = max(uint64(len(o.data)), o.moved)
		if !t.read {
			n = 0
			if t.edtl > 0 { // then it is about the other direction, in which nothing moves
				moved = 0
			}
		}
		if r.in = o.data[:n]; n > 0 {
			r.buf = o.buf
		}
	case scsi.DirOut:
		moved = t.transferLength()
		if o.status != scsi.StatusGood && o.status != scsi.StatusConditionMet {
			moved = min(moved, uint64(t.edtl))
		}
	}
	if o.status == scsi.StatusCheckCondition && t.dataDirection() == scsi.DirIn {
		moved = min(moved, uint64(t.edtl))
	}

	switch {
	case moved > uint64(t.edtl):
		r.over, r.residual = true, uint32(min(moved-uint64(t.edtl), 0xFFFFFFFF))
	case moved < uint64(t.edtl):
		r.under, r.residual = true, t.edtl-uint32(moved)
	}
	return r
}

func (t *task) dataDirection() scsi.Direction {
	if t.bad != nil || t.h == nil {
		return scsi.DirNone
	}
	return t.cdb.Direction()
}

func (t *task) transferLength() uint64 {
	if t.lu == nil {
		return 0
	}
	if t.cdb.Cmd.Xfer == scsi.XferFormat {
		return uint64(t.want)
	}
	return t.cdb.TransferLength(t.lu.blockSize())
}
