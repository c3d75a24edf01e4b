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

// taskState is the stage of a task. It only increases.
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
	wave      *wave // position in the task set, nil = none; set on delivery
	turn      taskTurn

	ent *entry       // nil: no such LUN
	lu  *logicalUnit // of ent
	cdb scsi.CDB
	bad error // of CDB decoding
	h   *handler

	st    *ioStats // its counters
	since int64    // ns since the server's start, when it was read off the connection

	// Data-Out. buf holds the first want bytes of what the initiator sends; the
	// rest up to edtl is received and dropped.
	buf     *block.Buf
	want    int
	full    bool         // no buffer was available: TASK SET FULL
	held    int64        // bytes of the server's budget
	heldBy  *logicalUnit // unit whose share they count against
	arrived int          // bytes of [0, edtl) received in order, lost ones included
	next    int          // where the next unsolicited data belong
	unsolSN uint32
	r2ts    []r2t // outstanding
	holes   []r2t // lost to a digest error and not yet requested again
	again   int   // outstanding recovery R2Ts
	r2tSN   uint32
	asked   int  // bytes up to which R2Ts were sent
	due     bool // the command has had its turn (deliver ran)
	missing bool // data was still outstanding on delivery
	// recoveries counts the losses.
	recoveries int
	verdict    *outcome

	x       exec // of run
	lock    rangeLock
	locked  bool
	counted bool          // charged to its volume's rate limits
	pooled  bool          // runs on a worker of the pool
	entered bool          // it has passed the gate, so it may have had an effect
	alone   bool          // runs synchronously although it could be started; see runsOnReader
	begun   block.Starter // device that reports its completion, or nil
	now     env.Boot      // time for Gate.Enter; 0: read the clock in run
	left    env.Boot      // when it left the gate, if the reader did it

	// The following fields are guarded by s.mu. So are the Data-Out fields from full to verdict
	// above, because another connection's reader may deliver the command.
	state    taskState
	seen     int64        // when Server.Oldest first found it running, in ns since the start; 0: not yet
	inPieces bool         // it reports its calls to a backend with waitFor
	calling  *logicalUnit // whose backend it is in, if inPieces
	aborted  bool         // it must not start; also set for a dismissed task that has all its data
	// dismissed is set if the task gets a response although it was stopped (abort.go).
	dismissed bool
	forgone   bool // aborted by its initiator, which will not resend it
	reading   bool // the connection's reader copies into buf
	ends      []func()
	onAbort   func()
}

// outcome is how a command ends.
type outcome struct {
	status scsi.Status
	sense  *scsi.Sense
	data   []byte     // data-in
	buf    *block.Buf // buffer that holds data, or nil
	moved  uint64     // bytes that the CDB asks for, when more than data holds
	hold   bool       // the command is held instead, if it can be (held.go)
}

// maxTransfer is the maximum transfer size of one command in bytes, as advertised in VPD page B0.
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
		return perr("immediate data exceeds the expected data transfer length")
	case imm > 0 && !s.params.ImmediateData:
		return perr("immediate data is not allowed because ImmediateData=No")
	case imm > s.params.FirstBurstLength:
		return perr("immediate data exceeds FirstBurstLength")
	case !p.Final && s.params.InitialR2T:
		return perr("unsolicited data is not allowed because InitialR2T=Yes")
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

	// The LUN map may have changed since prepare read it. Any later change finds the task in its
	// session and aborts it.
	if t.ent != nil && s.tgt.entry(t.ent.num) != t.ent {
		t.ent, t.lu, t.want = nil, nil, 0
	}
	if imm > 0 {
		s.mu.Lock()
		if err := t.receive(0, imm); err != nil {
			// The initiator resends the whole command (RFC 7143 7.8), so further data for this task
			// is useless.
			if c.dataLost(err) {
				c.discardDataOut(t.itt)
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

// newTask returns a zero task. Tasks are allocated in batches and left to the garbage collector.
// Reuse would be risky, because a reader or an abort may still access an ended task.
func (c *conn) newTask() *task {
	if len(c.tasks) == 0 {
		c.tasks = make([]task, 16)
	}
	t := &c.tasks[0]
	c.tasks = c.tasks[1:]
	return t
}

// prepare looks up the logical unit and decodes the CDB. These steps do not depend on command
// order.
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

// gone reports whether the task was aborted or has ended.
func (t *task) gone() bool {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	return t.aborted || t.state == stateDone
}

// deliver passes the command to the device server, in CmdSN order. own means that the caller is the
// reader of the command's connection. deliver may then return the task for the caller to run.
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
	} else if t.lu != nil && !t.aborted && !t.dismissed && t.state != stateDone {
		t.lu.order.join(t)
	}
	if t.reading { // the reader will advance the task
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

// lockRange is the part of ready that follows task attribute ordering.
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
		// This command waits for ranges while it runs. On a pool worker, it could deadlock with a
		// command that waits for a free worker.
		t.pooled = true
		t.lu.background(t.run)
		return nil
	}
	if t.delayed() {
		return nil
	}
	if own && t.starter() != nil {
		t.alone = t.runsOnReader()
		return t
	}

	// Run inline if the backend does not block, or blocks only briefly and nothing else is waiting
	// for this goroutine. Otherwise use the pool, which keeps the reader free and the disk busy.
	wait := t.lu.wait.Load()
	if t.h.memory && own { // only the gate can delay it
		return t
	}
	if t.h.flush && own && t.flushesOnReader() {
		return t
	}
	if !t.h.slow && !t.h.memory && own && (wait < latency.Quick ||
		wait < latency.Short && t.c.src.Buffered() < iscsi.BHSLen && !t.lu.pool.busy()) {
		return t
	}

	t.lu.pool.submit(t)
	return nil
}

// span returns the range of blocks that the command locks.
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
	if t.cdb.Cmd.Op == scsi.OpUnmap {
		lo, hi = t.unmapSpan()
		return lo, hi, excl, true
	}
	if t.h.whole || !t.cdb.Cmd.Has(scsi.FLBA) {
		return 0, wholeUnit, excl, true
	}
	lo = t.cdb.LBA()
	n := t.cdb.Blocks()
	if n == 0 {
		return lo, wholeUnit, excl, true // for some commands, 0 means to the end
	}
	return lo, lo + n, excl, true
}

var errAborted = errors.New("task was aborted")

// gateOp returns the gate class of a command.
func gateOp(c *scsi.Command) Op {
	switch {
	case isReadCapacity(c):
		return OpInquire // answered in every access state
	case c.Op == scsi.OpPreventAllow:
		return OpRead // the ejection that it prevents runs on the serving node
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

// holdLimit is how long a command is held while the gate returns ErrUnsure. After that, the command
// fails with "in transition", so that the initiator retries.
const holdLimit = 500 * time.Millisecond

// enterUnit enters the gate, and holds the command while the gate returns ErrUnsure.
func (t *task) enterUnit(u *logicalUnit, in Incarnation, op Op, now env.Boot) error {
	err := u.gate.Enter(in, op, now)
	for end := time.Now().Add(holdLimit); errors.Is(err, ErrUnsure); {
		if t.gone() {
			return errAborted
		}
		if time.Now().After(end) || t.followsHeld() {
			return ErrNotReady
		}
		time.Sleep(5 * time.Millisecond)
		err = u.gate.Enter(in, op, u.gate.Now())
	}
	return err
}

// run executes the command and responds. It is called once, after the range was granted.
func (t *task) run(ctx context.Context) {
	s := t.s
	s.mu.Lock()
	if t.aborted {
		s.mu.Unlock()
		t.cancel()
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
	if err := t.enterUnit(t.lu, x.in, gateOp(t.cdb.Cmd), t.now); errors.Is(err, errAborted) {
		t.cancel()
		return
	} else if err != nil {
		t.conclude(err)
		return
	}

	t.entered = true
	// Check again, because a reservation or the write protection may have changed while the command
	// waited for its data or its range (SAFETY §4).
	var err error
	if t.lu.res.Conflicts(s.nexus, t.cdb.Conflict()) {
		err = errConflict
	} else if bad := t.mediumReady(t.cdb.Cmd); bad != nil {
		err = bad
	} else if t.cdb.Cmd.Effect == scsi.EffectWrite && t.lu.mode.writeProtected() {
		err = scsi.Check(scsi.DataProtect, scsi.ASCWriteProtected)
	} else if lost := t.lostWrites(); lost != nil {
		err = lost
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
		if t.alone { // commands that arrive meanwhile are not alone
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
		} else if t.h.flush && !t.cdb.Is(scsi.FImmed) {
			t.lu.flushWait.Add(t.c.srv.now() - begin)
		}
	}

	t.left = t.lu.gate.Now()
	t.conclude(t.exit(err, t.left))
}

// starter returns the device if it can run the command asynchronously, or else nil.
func (t *task) starter() block.Starter {
	if t.lu == nil || t.h == nil || t.h.start == nil || t.alone {
		return nil
	}
	if t.h.flush {
		if d, ok := t.lu.dev.(block.FlushStarter); ok && d.Waits() && !t.cdb.Is(scsi.FImmed) {
			return d
		}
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

// maxOnReader is the longest transfer that the reader runs synchronously. The reader does not read
// ahead behind a longer data segment, so such a command would always appear to be alone, and the
// network and the disk would take turns.
const maxOnReader = 32 << 10

// runsOnReader reports whether the reader should run the command synchronously. That is the case if
// the command is short and depends only on the backing store, no other command of the unit is
// running, and no further PDU has arrived.
func (t *task) runsOnReader() bool {
	d, ok := t.lu.dev.(block.ReadStarter)
	return ok && d.StartsReads() && (t.cdb.Cmd.Effect == scsi.EffectRead || !d.Waits()) && t.c.started == nil &&
		t.edtl <= maxOnReader && t.lu.begun.Load() == 0 && !t.c.src.Whole(t.c.r.HeaderDigest, t.c.r.DataDigest)
}

// flushesOnReader reports whether the reader should run a flush itself. That is the case if flushes
// are quick and no other command is running or has arrived, as when a database commits.
func (t *task) flushesOnReader() bool {
	wait := t.lu.flushWait.Load()
	return wait > 0 && wait < latency.QuickSync && t.c.src.Buffered() == 0 && t.lu.begun.Load() == 0 && !t.lu.pool.busy()
}

// Ended completes an asynchronous command (block.Ender). Work that may take long is left to another
// goroutine.
func (t *task) Ended(err error, now env.Boot) {
	t.lu.begun.Add(-1)
	op := "read"
	if t.cdb.Cmd.Effect == scsi.EffectWrite {
		t.lu.wrote(t.s)
		op = "write"
	} else if t.h.flush {
		op = "flush"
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

// Told sends the responses of the completed commands.
func (t *task) Told() { t.c.flushNow() }

// exit leaves the gate after a command that ended with err, and returns the command's final result.
func (t *task) exit(err error, now env.Boot) error {
	if e := t.lu.gate.Leave(t.x.in, gateOp(t.cdb.Cmd), now); e != nil {
		return withheldStatusError(err, e)
	}
	return err
}

// conclude responds to a command that has run, or resets its session.
func (t *task) conclude(err error) {
	x, s := &t.x, t.s
	switch {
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

// withheldStatusError returns the result of a command that ended with err when the gate forbids its
// status with e. A command that had no effect keeps its error, unless the session is reset anyway.
// A command that may have had an effect is never reported as "not ready".
func withheldStatusError(err, e error) error {
	switch {
	case errors.Is(err, ErrReset):
		return err
	case !errors.Is(e, ErrUnsure):
		return e
	case errors.Is(err, ErrNotReady), errors.Is(err, ErrStandby), errors.Is(err, ErrUnavailable):
		return err
	}
	return fmt.Errorf("%w: the command's status is withheld: %w", ErrReset, e)
}

// finish removes the task from its session once, and queues its response if that may be sent. It
// returns whether this was the first call, whether the response was queued, and the callbacks to
// run afterward.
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
	answer = o != nil && (!t.aborted || t.dismissed) && !s.ended
	// Count the command before the session can end, because its counters are summed then.
	if answer && o.hold && t.hold(now) {
		answer = false
		t.account(&outcome{status: scsi.StatusBusy}, now)
	} else if answer {
		t.c.queue(*r) // under the lock, so that it precedes any reply that reports the task as ended
		t.account(o, now)
	} else if t.st != nil {
		t.st.aborted.Add(1)
	}
	return true, answer, t.ends
}

// unlock releases the task's range and submits the tasks that waited for it.
func (t *task) unlock() {
	if t.locked {
		if ready := t.lu.ranges.release(&t.lock); len(ready) > 0 {
			t.lu.pool.submit(ready...)
		}
	}
}

// leave resumes the tasks that wait for this one in taskOrder. It is called after the response is
// queued, because the initiator must not see a later response first (SAM-5 8.6.2).
func (t *task) leave() {
	if t.wave != nil {
		t.lu.leaveWave(t.wave)
	}
}

func (u *logicalUnit) leaveWave(w *wave) {
	for _, r := range u.order.leave(w) {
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
	t.runCallbacks(ends)
}

// runCallbacks runs the callbacks that waited for the task to end.
func (t *task) runCallbacks(ends []func()) {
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
	if o.hold = o.isLate() && t.s.waitsFor(t.lu); o.hold && t.entered {
		t.end()
		t.s.end(errNotServedYet)
		return
	}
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
		if t.pooled { // otherwise the reader flushes when idle, or the device calls Told
			t.c.kick()
		}
		if o.status == scsi.StatusCheckCondition && t.lu != nil {
			t.queueError()
		}
	}
	t.leave()
	t.runCallbacks(ends)
}

// response builds the iSCSI response for o.
func (t *task) response(o *outcome) response {
	r := response{scsi: true, itt: t.itt, lun: t.wireLUN, status: uint8(o.status), dataSN: t.r2tSN}
	if o.sense != nil {
		desc := t.lu != nil && t.lu.mode.descriptorSense()
		r.data = iscsi.AppendSense(nil, o.sense.Bytes(desc), nil)
	}

	// The residual (§11.4.5) compares what the command would transfer with what the initiator
	// expects to transfer in that direction.
	var moved uint64
	switch t.dataDirection() {
	case scsi.DirIn:
		n := min(uint64(len(o.data)), uint64(t.edtl))
		moved = max(uint64(len(o.data)), o.moved)
		if !t.read {
			n = 0
			if t.edtl > 0 { // the length refers to the other, unused direction
				moved = 0
			}
		}
		r.in = o.data[:n]
		if n > 0 {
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
