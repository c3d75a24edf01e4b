package initiator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Result is the outcome of a command for which the target returned a status.
type Result struct {
	Status scsi.Status
	Sense  []byte // as received, empty unless the target sent some
	// Residual is the difference between the buffer size and the amount of data that the command
	// tried to transfer (§11.4.5). A positive value is the number of unused buffer bytes
	// (underflow). A negative value counts the bytes that did not fit (overflow). For a
	// bidirectional command, Residual refers to the write.
	Residual int64
	N        int // bytes read into dataIn, or else bytes consumed from dataOut
}

// Err returns nil for GOOD and CONDITION MET, else a *StatusError.
func (r *Result) Err() error {
	if r.Status == scsi.StatusGood || r.Status == scsi.StatusConditionMet {
		return nil
	}
	e := &StatusError{Status: r.Status}
	if len(r.Sense) > 0 {
		e.Sense, _ = scsi.ParseSense(r.Sense)
	}
	return e
}

// StatusError is a SCSI status other than GOOD.
type StatusError struct {
	Status scsi.Status
	Sense  *scsi.Sense // nil if absent or unparsable
}

func (e *StatusError) Error() string {
	if e.Sense != nil {
		return e.Status.String() + ": " + e.Sense.Error()
	}
	return e.Status.String()
}

// Unwrap makes the sense data, and ErrReservation, visible to errors.As and Is.
func (e *StatusError) Unwrap() error {
	switch {
	case e.Status == scsi.StatusReservationConflict:
		return ErrReservation
	case e.Sense != nil:
		return e.Sense
	}
	return nil
}

type taskState uint8

const (
	taskFree taskState = iota
	taskQueued
	taskSent
	taskDone
)

// task is a command in flight. The fields in mu are guarded by Session.mu. The other fields are
// written by Exec before the task is queued, and only by the reader while the task is in state
// taskSent.
type task struct {
	slot    uint16
	done    chan struct{} // receives a token when the task is done and its buffers are free
	lun     iscsi.LUN
	cmd     iscsi.ScsiCommand // without CmdSN and ExpStatSN
	out, in []byte
	ahs     []byte

	// used by the reader
	got    int    // bytes of Data-In so far
	next   int    // expected offset of the next Data-In
	dataSN uint32 // next DataSN of Data-In
	r2tSN  uint32 // next R2TSN
	recovery

	mu struct {
		link    *link  // the connection that the command is on
		gen     uint16 // counts uses of the slot: the upper half of the task tag
		state   taskState
		writing bool // the writer references parts of out
		reading bool // the reader is filling the in buffer
		r2ts    int  // R2Ts not yet served
		cmdSN   iscsi.Serial
		res     Result
		err     error
	}
}

// control is a request other than a SCSI command: NOP-Out, task management, logout or text.
type control struct {
	done   chan struct{}
	link   *link
	pdu    iscsi.PDU
	out    []byte
	err    error
	resp   iscsi.TaskResp // response to a task management request
	logout iscsi.LogoutResult
	text   iscsi.TextResponse
	data   []byte
	apply  func() // run by the reader, with mu held, when the response arrives
}

// work is an item to send that is not subject to the command window.
type work struct {
	pdu  iscsi.PDU // nil for R2T data or a retransmitted command
	cmd  bool
	data []byte
	t    *task
	gen  uint16
	lun  iscsi.LUN
	ttt  uint32
	off  int
	n    int
}

const (
	controlSlot = 0xfffe // lower half of the tags of control requests
	flushAt     = 1 << 20
)

// fifo is a queue that reuses its backing array.
type fifo[T any] struct {
	q    []T
	head int
}

func (f *fifo[T]) len() int { return len(f.q) - f.head }

func (f *fifo[T]) push(v T) {
	if f.head > 0 && len(f.q) == cap(f.q) {
		n := copy(f.q, f.q[f.head:])
		clear(f.q[n:])
		f.q, f.head = f.q[:n], 0
	}
	f.q = append(f.q, v)
}

func (f *fifo[T]) pop() T {
	var zero T
	v := f.q[f.head]
	f.q[f.head] = zero
	if f.head++; f.head == len(f.q) {
		f.q, f.head = f.q[:0], 0
	}
	return v
}

// drop removes the first element for which match returns true.
func (f *fifo[T]) drop(match func(T) bool) {
	for i := f.head; i < len(f.q); i++ {
		if match(f.q[i]) {
			f.q = slices.Delete(f.q, i, i+1)
			return
		}
	}
}

// Session is a normal session with one or more connections. Commands are distributed round robin
// over the live connections. All methods may be called concurrently.
type Session struct {
	cfg    Config
	target string
	portal iscsi.Portal
	p      iscsi.Params
	tsih   uint16
	tpgt   uint16
	isid   iscsi.ISID

	slots []*task
	free  chan *task
	dead  chan struct{} // closed by fail
	over  chan struct{} // closed when all readers and writers have exited and all tasks failed

	start time.Time
	legs  sync.WaitGroup // connections
	side  sync.WaitGroup // goroutines that handle async messages and lost connections

	mu struct {
		sync.Mutex
		err     error          // why the session ended
		closing error          // if set, new commands fail with this error
		leaving bool           // logout in progress; connections may close in any order
		links   []*link        // live connections
		turn    int            // round-robin position in links
		adding  map[uint16]int // CIDs logging in; their old connections need no logout
		// buried holds the CIDs of lost connections that are being logged out over another
		// connection. The channel is closed when that has finished.
		buried   map[uint16]chan struct{}
		ctl      map[uint32]*control
		ctlSeq   uint16
		inFlight int // tasks not free
		drained  chan struct{}
		cmdSN    iscsi.Serial
		expCmdSN iscsi.Serial
		maxCmdSN iscsi.Serial
	}
}

// Login opens a normal session with the target iqn at portal, which has the form
// ADDRESS[:PORT][,TAG]. It follows redirections. If the target refuses the login, the error wraps
// *iscsi.LoginError. The caller must close the session.
func Login(ctx context.Context, portal, iqn string, cfg Config) (*Session, error) {
	p, err := iscsi.ParsePortal(portal)
	if err != nil {
		return nil, err
	}
	if err := iscsi.CheckName(iqn); err != nil {
		return nil, err
	}
	if cfg, err = cfg.withDefaults(); err != nil {
		return nil, err
	}
	w, p, err := dial(ctx, p, iqn, &cfg)
	if err != nil {
		return nil, err
	}
	s := newSession(w, p, iqn, cfg)
	for cid := 1; cid < min(cfg.Connections, s.p.MaxConnections); cid++ {
		if err := s.AddConnection(ctx, uint16(cid)); err != nil {
			_ = s.Close()
			return nil, err
		}
	}
	return s, nil
}

func newSession(w *wire, portal iscsi.Portal, target string, cfg Config) *Session {
	s := &Session{cfg: cfg, target: target, portal: portal, p: w.p, tsih: w.login.TSIH(), tpgt: w.login.TPGT(),
		isid: cfg.isid(target), free: make(chan *task, cfg.QueueDepth), dead: make(chan struct{}),
		over: make(chan struct{}), start: time.Now()}
	for i := range cfg.QueueDepth {
		t := &task{slot: uint16(i), done: make(chan struct{}, 1)}
		s.slots = append(s.slots, t)
		s.free <- t
	}
	s.mu.ctl = map[uint32]*control{}
	s.mu.adding = map[uint16]int{}
	s.mu.buried = map[uint16]chan struct{}{}
	s.mu.cmdSN = w.cmdSN
	s.mu.expCmdSN, s.mu.maxCmdSN = w.login.Window()
	s.attach(newLink(s, w, 0))
	go s.supervise()
	return s
}

// attach adds a connection to the session and starts it.
func (s *Session) attach(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.err != nil {
		l.failLocked(s.mu.err)
	}
	s.mu.links = append(s.mu.links, l)
	s.legs.Go(l.run)
}

// AddConnection adds the connection cid to the session (RFC 7143 6.3), at the same portal as the
// first connection. Config.Connections must be greater than 1, and the target must allow multiple
// connections. If cid is in use, the connection is reinstated, and the commands on the old
// connection fail with ErrDropped.
func (s *Session) AddConnection(ctx context.Context, cid uint16) error {
	s.mu.Lock()
	for s.mu.buried[cid] != nil && s.refusedLocked() == nil {
		wait := s.mu.buried[cid]
		s.mu.Unlock()
		select { // otherwise the old connection's logout would close the new one
		case <-wait:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		s.mu.Lock()
	}
	if err := s.refusedLocked(); err != nil {
		s.mu.Unlock()
		return err
	}
	cmdSN := s.mu.cmdSN
	s.mu.adding[cid]++
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		s.mu.adding[cid]--
		s.mu.Unlock()
	}()
	w, err := dialJoin(ctx, s, cid, cmdSN)
	if err != nil {
		return fmt.Errorf("add connection %d to the session with %s: %w", cid, s.target, err)
	}
	s.mu.Lock()
	for _, o := range s.mu.links {
		if o.cid == cid {
			o.mu.replaced = true
			o.failLocked(fmt.Errorf("%w: connection %d was reinstated", ErrDropped, cid))
		}
	}
	s.mu.Unlock()
	s.attach(newLink(s, w, cid))
	return nil
}

// Connections returns the CIDs of the live connections.
func (s *Session) Connections() (cids []uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.mu.links {
		if l.mu.err == nil {
			cids = append(cids, l.cid)
		}
	}
	return cids
}

// pickLocked returns the next live connection in round-robin order, or nil if there is none.
func (s *Session) pickLocked() *link {
	for range s.mu.links {
		s.mu.turn++
		if l := s.mu.links[s.mu.turn%len(s.mu.links)]; l.mu.err == nil {
			return l
		}
	}
	return nil
}

// Target returns the target's name.
func (s *Session) Target() string { return s.target }

// Portal returns the portal that the session is connected to, after redirections.
func (s *Session) Portal() iscsi.Portal { return s.portal }

// Params returns the negotiated parameters.
func (s *Session) Params() iscsi.Params { return s.p }

// ISID returns the initiator's part of the session identifier. ISID and TSIH together identify the
// session.
func (s *Session) ISID() iscsi.ISID { return s.isid }

// TSIH returns the target's handle for the session.
func (s *Session) TSIH() uint16 { return s.tsih }

// TPGT returns the target portal group tag.
func (s *Session) TPGT() uint16 { return s.tpgt }

// Done returns a channel that is closed when the session has ended. Err returns the reason.
func (s *Session) Done() <-chan struct{} { return s.over }

// Err returns nil while the session is alive, and afterward the reason why it ended. After a logout
// it returns ErrClosed.
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.err
}

// fail terminates the session. Only the first error is kept.
func (s *Session) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failLocked(err)
}

func (s *Session) failLocked(err error) {
	if s.mu.err != nil {
		return
	}
	s.mu.err = err
	close(s.dead)
	for _, l := range s.mu.links {
		l.failLocked(err)
	}
}

// supervise closes s.over when all connections and helper goroutines have finished.
func (s *Session) supervise() {
	s.legs.Wait()
	s.side.Wait()
	close(s.over)
}

// controlLocked queues a control request on c.link, or on any connection if c.link is nil. c.done
// is closed when the response arrives.
func (s *Session) controlLocked(p iscsi.PDU, data []byte, c *control) (itt uint32) {
	c.done = make(chan struct{})
	c.pdu, c.out = p, data
	if c.link == nil {
		c.link = s.pickLocked()
	}
	if c.link == nil || c.link.mu.err != nil {
		c.err = errLinkLost
		close(c.done)
		return 0
	}
	for {
		s.mu.ctlSeq++
		itt = uint32(s.mu.ctlSeq)<<16 | controlSlot
		if s.mu.ctl[itt] == nil {
			break
		}
	}
	switch p := p.(type) {
	case *iscsi.NopOut:
		p.ITT = itt
	case *iscsi.TaskMgmtRequest:
		p.ITT = itt
	case *iscsi.LogoutRequest:
		p.ITT = itt
	case *iscsi.TextRequest:
		p.ITT = itt
	}
	s.mu.ctl[itt] = c
	c.link.mu.urgent.push(work{pdu: p, data: data})
	c.link.kick()
	return itt
}

// control sends a request and waits for the response. If none arrives within limit, the session is
// dropped. If ctx is done first, control returns and the request stays outstanding.
func (s *Session) control(ctx context.Context, p iscsi.PDU, data []byte, c *control, limit time.Duration) error {
	s.mu.Lock()
	if s.mu.err != nil {
		defer s.mu.Unlock()
		return s.mu.err
	}
	s.controlLocked(p, data, c)
	s.mu.Unlock()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-c.done:
		return c.err
	case <-timer.C:
		s.fail(fmt.Errorf("%w: %s, after %v", ErrNoAnswer, p.Opcode(), limit))
	case <-ctx.Done():
		return context.Cause(ctx) // c.apply still handles the response
	}
	<-c.done
	return c.err
}

// Exec runs one command and returns when the target has responded. Depending on dir, it sends
// dataOut and fills dataIn, whose lengths are the expected data transfer lengths. Both buffers
// belong to the session until Exec returns.
//
// A status such as CHECK CONDITION is not an error; see Result.Err. An error means that the command
// has no status, because the session ended or ctx is done. In the latter case the command was
// aborted and may or may not have executed.
func (s *Session) Exec(ctx context.Context, lun scsi.LUN, cdb []byte, dir scsi.Direction, dataOut,
	dataIn []byte) (Result, error) {
	if err := ctx.Err(); err != nil {
		return Result{}, context.Cause(ctx)
	}
	if lun > scsi.MaxLUN {
		return Result{}, fmt.Errorf("invalid LUN %d: must be 0 to %d", lun, scsi.MaxLUN)
	}
	if int64(len(dataOut)) > 1<<32-1 || int64(len(dataIn)) > 1<<32-1 {
		return Result{}, errors.New("one command must transfer less than 4 GiB")
	}
	var t *task
	select {
	case t = <-s.free:
	default:
		select {
		case t = <-s.free:
		case <-ctx.Done():
			return Result{}, context.Cause(ctx)
		case <-s.over:
			return Result{}, s.Err()
		}
	}
	if err := t.prepare(lun, cdb, dir, dataOut, dataIn); err != nil {
		s.free <- t
		return Result{}, err
	}
	s.mu.Lock()
	if err := s.refusedLocked(); err != nil {
		s.mu.Unlock()
		s.free <- t
		return Result{}, err
	}
	t.mu.gen++
	t.cmd.ITT = uint32(t.mu.gen)<<16 | uint32(t.slot)
	t.mu.state = taskQueued
	s.mu.inFlight++
	l := s.pickLocked()
	if l == nil { // the last connection is about to fail the session and this task
		l = s.mu.links[0]
	}
	t.mu.link = l
	l.mu.cmds.push(t)
	s.mu.Unlock()
	l.kick()

	select {
	case <-t.done:
	case <-ctx.Done():
		s.abort(t, context.Cause(ctx))
		<-t.done
	}
	res, err := t.mu.res, t.mu.err // no other goroutine accesses a finished task
	s.release(t)
	return res, err
}

func (s *Session) refusedLocked() error {
	if s.mu.err != nil {
		return s.mu.err
	}
	return s.mu.closing
}

func (t *task) prepare(lun scsi.LUN, cdb []byte, dir scsi.Direction, out, in []byte) error {
	t.out, t.in, t.ahs = nil, nil, t.ahs[:0]
	t.got, t.next, t.dataSN, t.r2tSN, t.recovery = 0, 0, 0, 0, recovery{}
	t.mu.res, t.mu.err, t.mu.r2ts = Result{}, nil, 0
	t.lun = iscsi.LUNOf(uint16(lun))
	t.cmd = iscsi.ScsiCommand{Attr: iscsi.AttrSimple, LUN: t.lun}
	if err := t.cmd.SetCDB(cdb); err != nil {
		return err
	}
	switch dir {
	case scsi.DirNone:
	case scsi.DirIn:
		t.in, t.cmd.Read, t.cmd.EDTL = in, true, uint32(len(in))
	case scsi.DirOut:
		t.out, t.cmd.Write, t.cmd.EDTL = out, true, uint32(len(out))
	case scsi.DirBidi:
		t.out, t.in, t.cmd.Read, t.cmd.Write, t.cmd.EDTL = out, in, true, true, uint32(len(out))
		t.cmd.Bidi, t.cmd.BidiEDTL = true, uint32(len(in))
	default:
		return fmt.Errorf("invalid data direction %d", dir)
	}
	t.ahs = t.cmd.AppendAHS(t.ahs)
	t.cmd.ExtCDB = nil // the caller's bytes have been copied to ahs
	return nil
}

func (s *Session) release(t *task) {
	t.out, t.in = nil, nil
	s.mu.Lock()
	t.mu.state = taskFree
	s.mu.inFlight--
	if s.mu.inFlight == 0 && s.mu.drained != nil {
		close(s.mu.drained)
		s.mu.drained = nil
	}
	s.mu.Unlock()
	s.free <- t
}

// finishLocked marks a task as done. The task's owner is woken only when the writer and the reader
// have released its buffers.
func (s *Session) finishLocked(t *task) {
	t.mu.state = taskDone
	if !t.mu.writing && !t.mu.reading {
		s.tokenLocked(t)
	}
}

func (s *Session) tokenLocked(t *task) {
	select {
	case t.done <- struct{}{}:
	default: // already signaled
	}
}

// abort cancels a task whose context is done, by removing it from the queue or by sending ABORT
// TASK. If the target does not confirm the abort, the session is dropped, because the task could
// otherwise use its buffers later.
func (s *Session) abort(t *task, cause error) {
	s.mu.Lock()
	switch t.mu.state {
	case taskQueued:
		t.mu.link.mu.cmds.drop(func(q *task) bool { return q == t })
		t.mu.err = cause
		s.finishLocked(t)
		s.mu.Unlock()
		return
	case taskSent:
	default:
		s.mu.Unlock()
		return
	}
	gen, cmdSN := t.mu.gen, t.mu.cmdSN
	s.mu.Unlock()
	c := &control{}
	end := func() {
		if t.mu.gen == gen && t.mu.state == taskSent {
			t.mu.err = fmt.Errorf("%w: %w", ErrAborted, cause)
			s.finishLocked(t)
		}
	}
	c.apply = func() {
		// "Task does not exist" means that the command has already completed or never arrived. If
		// it completed, the reader has seen the response, because the abort uses the same
		// connection.
		if c.resp == iscsi.TaskComplete || c.resp == iscsi.TaskNotFound {
			end()
		}
	}
	req := &iscsi.TaskMgmtRequest{Immediate: true, Function: iscsi.FuncAbortTask, LUN: t.lun, RefTag: t.cmd.ITT,
		RefCmdSN: cmdSN}
	s.mu.Lock()
	c.link = t.mu.link // the command's connection (RFC 7143 11.5)
	s.mu.Unlock()
	err := s.control(context.Background(), req, nil, c, s.cfg.AbortTimeout)
	if errors.Is(err, errLinkLost) {
		return // the loss of the connection fails the task
	}
	if err == nil && c.resp != iscsi.TaskComplete && c.resp != iscsi.TaskNotFound {
		s.mu.Lock()
		if t.mu.gen == gen && t.mu.state == taskSent {
			s.failLocked(fmt.Errorf("%w: ABORT TASK: %s", ErrTaskManagement, c.resp))
		}
		s.mu.Unlock()
	}
}

// TaskManagement sends a task management function other than ABORT TASK and TASK REASSIGN, and
// waits for the response. If none arrives within Config.AbortTimeout, the session is dropped. On
// success, every outstanding command that the function covers and that was sent before it fails
// with ErrAborted. If the target refuses the function, the error wraps ErrTaskManagement.
func (s *Session) TaskManagement(ctx context.Context, fn iscsi.TaskFunc, lun scsi.LUN) error {
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	req := &iscsi.TaskMgmtRequest{Immediate: true, Function: fn, RefTag: iscsi.ReservedTag}
	all := false
	switch fn {
	case iscsi.FuncAbortTaskSet, iscsi.FuncClearTaskSet, iscsi.FuncLUReset, iscsi.FuncClearACA:
		req.LUN = iscsi.LUNOf(uint16(lun))
	case iscsi.FuncTargetWarmReset, iscsi.FuncTargetColdReset:
		all = true
	default:
		return fmt.Errorf("%w: %s cannot be requested through this method", ErrTaskManagement, fn)
	}
	c := &control{}
	c.apply = func() {
		if c.resp != iscsi.TaskComplete || fn == iscsi.FuncClearACA {
			return
		}
		for _, t := range s.slots {
			if t.mu.state == taskSent && t.mu.cmdSN.Less(req.CmdSN) && (all || t.lun == req.LUN) {
				t.mu.err = fmt.Errorf("%w: %s", ErrAborted, fn)
				s.finishLocked(t)
			}
		}
	}
	if err := s.control(ctx, req, nil, c, s.cfg.AbortTimeout); err != nil {
		return fmt.Errorf("%s: %w", fn, err)
	}
	if c.resp != iscsi.TaskComplete {
		return fmt.Errorf("%w: %s: %s", ErrTaskManagement, fn, c.resp)
	}
	return nil
}

// LUReset resets a logical unit.
func (s *Session) LUReset(ctx context.Context, lun scsi.LUN) error {
	return s.TaskManagement(ctx, iscsi.FuncLUReset, lun)
}

// Ping sends a NOP-Out with data, waits for the echo and verifies it.
func (s *Session) Ping(ctx context.Context, data []byte) error {
	c := &control{}
	if err := s.control(ctx, &iscsi.NopOut{Immediate: true, TTT: iscsi.ReservedTag}, data, c,
		s.cfg.NopTimeout); err != nil {
		return fmt.Errorf("ping: %w", err)
	}
	n := min(len(data), s.p.MaxRecv) // the target truncates the echo to our receive limit (§11.19)
	if len(c.data) < n || string(c.data[:n]) != string(data[:n]) {
		return fmt.Errorf("ping: %w: echo of %d bytes differs from the %d sent", ErrProtocol, len(c.data), len(data))
	}
	return nil
}

// SendTargets queries the session's own target for its portals (§13.3).
func (s *Session) SendTargets(ctx context.Context) ([]TargetInfo, error) {
	list := targetList{at: s.portal}
	req := &iscsi.TextRequest{Immediate: true, Final: true, TTT: iscsi.ReservedTag}
	data := iscsi.AppendPair(nil, iscsi.KeySendTargets, "")
	for n := 0; ; n++ {
		c := &control{}
		if err := s.control(ctx, req, data, c, s.cfg.LoginTimeout); err != nil {
			return nil, fmt.Errorf("send targets: %w", err)
		}
		if err := list.add(c.data); err != nil {
			return nil, fmt.Errorf("send targets: %w", err)
		}
		if c.text.Final {
			return list.done()
		}
		if c.text.TTT == iscsi.ReservedTag || n == maxDiscovery {
			return nil, fmt.Errorf("send targets: %w: the text response does not end", ErrProtocol)
		}
		// The same tag is kept during an exchange (§11.10.3); it is free again.
		req = &iscsi.TextRequest{Immediate: true, Final: true, TTT: c.text.TTT, LUN: c.text.LUN}
		data = nil
	}
}

// Logout rejects new commands, waits for the commands in flight, logs out and closes the session.
// If ctx is done first, it drops the connections and returns an error. It returns nil if the
// session has already ended.
func (s *Session) Logout(ctx context.Context) error {
	s.mu.Lock()
	if s.mu.err != nil {
		s.mu.Unlock()
		<-s.over
		return nil
	}
	if s.mu.closing == nil {
		s.mu.closing = ErrClosed
	}
	drained := s.drainedLocked()
	s.mu.Unlock()
	if drained != nil {
		select {
		case <-drained:
		case <-s.dead:
		case <-ctx.Done():
			s.fail(fmt.Errorf("%w: commands were in flight: %w", ErrClosed, context.Cause(ctx)))
			<-s.over
			return fmt.Errorf("log out of %s: %w", s.target, context.Cause(ctx))
		}
	}
	err := s.logout(ctx)
	s.fail(ErrClosed)
	<-s.over
	return err
}

func (s *Session) logout(ctx context.Context) error {
	// From here on, losing a connection is expected. A target closes multiple connections in any
	// order, and the logout response arrives on only one of them.
	s.mu.Lock()
	s.mu.leaving = true
	s.mu.Unlock()
	var err error
	for {
		c := &control{}
		// The response ends the session for the reader too, so anything that follows on the
		// connection is ignored.
		c.apply = func() { s.failLocked(ErrClosed) }
		err = s.control(ctx, &iscsi.LogoutRequest{Immediate: true, Reason: iscsi.LogoutSession}, nil, c,
			s.cfg.LogoutTimeout)
		if !errors.Is(err, errLinkLost) || s.Err() != nil || len(s.Connections()) == 0 {
			break
		}
	}
	if err != nil && !errors.Is(err, ErrClosed) {
		return fmt.Errorf("log out of %s: %w", s.target, err)
	}
	return nil
}

// Close logs out within Config.LogoutTimeout and returns when all goroutines of the session have
// exited.
func (s *Session) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.LogoutTimeout)
	defer cancel()
	return s.Logout(ctx)
}

// drainedLocked returns a channel that is closed when no more commands are in flight. It returns
// nil if none is in flight now.
func (s *Session) drainedLocked() chan struct{} {
	if s.mu.inFlight == 0 {
		return nil
	}
	if s.mu.drained == nil {
		s.mu.drained = make(chan struct{})
	}
	return s.mu.drained
}
