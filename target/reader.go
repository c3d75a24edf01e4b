package target

import (
	"context"
	"errors"
	"io"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// read is the reader's loop. It returns when the connection closes, or when an inline command
// blocked and another goroutine became the reader.
func (c *conn) read() {
	for {
		err := c.step()
		if errors.Is(err, errReaderReplaced) {
			return
		}
		if err == nil {
			continue
		}
		if c.started != nil {
			c.started.Push()
		}
		select {
		case <-c.closed:
			err = c.cause
		default:
			if errors.Is(err, io.EOF) {
				err = errPeerGone
			}
		}
		c.flush()
		c.role.Stop()
		c.s.detach(c, err, nil)
		c.srv.dropConn(c)
		return
	}
}

var errReaderReplaced = errors.New("another goroutine has taken over reading")

// step handles one PDU.
func (c *conn) step() error {
	if d := c.started; d != nil && (c.queueFull() || !c.nextPDUReady()) {
		c.started = nil // the next steps may block
		if err := c.inline(d.Push); err != nil {
			return err
		}
	}
	if c.src.Buffered() < iscsi.BHSLen {
		c.flush()
	}
	if !c.src.Whole(c.r.HeaderDigest, c.r.DataDigest) {
		c.began = 0 // the next PDU may take long to arrive
	}
	if err := c.waitForQueueSpace(); err != nil {
		return err
	}
	c.settleIfBusy()
	b, err := c.r.Next()
	c.lastRead.Store(c.srv.now())
	if err != nil {
		return c.rejectOrFail(b, err)
	}
	if c.track {
		c.acknowledge(b.ExpStatSN())
	}
	return c.rejectOrFail(b, c.dispatch(b))
}

// A connection is busy if busyPDUs arrive within busyTime.
const (
	busyPDUs = 64
	busyTime = 100 * time.Millisecond
)

// settleIfBusy switches a busy connection to blocking reads. Only a few connections can use them,
// so the idle paths of a multipath host must not.
func (c *conn) settleIfBusy() {
	if c.counted++; c.counted < busyPDUs {
		return
	}
	now := c.lastRead.Load()
	busy := now-c.countedFrom < int64(busyTime)
	c.counted, c.countedFrom = 0, now
	if !busy || c.tcp == nil || c.s.tgt == nil || !c.flushing.TryLock() {
		return
	}
	if c.tcp.Settle() {
		c.deadline = time.Time{} // the next send sets it again
	}
	c.flushing.Unlock()
}

// mostStarted is the maximum number of commands started in one batch. The backing store works on
// one batch while the reader parses the next. Compared with 64, a value of 8 gives a tenth more
// reads and a quarter more writes of 4 KiB at depth 32 (make bench-volumes). A value of 4 costs
// more CPU.
const mostStarted = 8

// mostReplicated replaces mostStarted for a volume with several replicas, on which each batch also costs
// a message to every other node.
const mostReplicated = 32

// replicates reports whether the writes of a device wait for other nodes.
func replicates(d block.Starter) bool {
	r, ok := d.(block.ReadStarter)
	return ok && r.Waits()
}

// nextPDUReady reports whether another PDU has arrived that can join the current batch. It polls
// the socket for initiators that send each command separately, because starting commands one by one
// costs more.
func (c *conn) nextPDUReady() bool {
	if c.inBatch >= mostReplicated || c.inBatch >= mostStarted && !replicates(c.started) {
		return false
	}
	for !c.src.Whole(c.r.HeaderDigest, c.r.DataDigest) {
		if !c.src.Poll() {
			return false
		}
	}
	return true
}

// rejectOrFail turns a protocol error into a Reject if the stream can still be parsed. If the
// session has ended, only a data digest error causes a Reject. rejectOrFail returns every other error,
// which closes the connection.
func (c *conn) rejectOrFail(b *iscsi.BHS, err error) error {
	if err == nil {
		return nil
	}
	var pe *iscsi.ProtocolError // on the heap
	c.s.countProtocol(err)
	if c.dataLost(err) && b != nil { // fully read, and its CmdSN is not consumed
		c.reject(b, iscsi.RejectDataDigest)
		return nil
	}
	if !errors.As(err, &pe) || pe.Fatal || b == nil {
		return err
	}
	h := *b // the next read overwrites it
	if err := c.r.DiscardData(); c.dataLost(err) {
		c.s.countProtocol(err)
	} else if err != nil {
		return err
	}
	// The end of the session may be the cause of the error. QEMU fails a rejected command, but
	// retries a command after its connection is lost.
	if c.s.hasEnded() {
		return nil
	}
	c.reject(&h, pe.Reason)
	c.consume(&h, pe.Reason)
	return nil
}

// consume consumes the CmdSN of a rejected PDU that must not be resent (the table in §11.17.1).
// Otherwise later commands would wait for it indefinitely.
func (c *conn) consume(h *iscsi.BHS, why iscsi.RejectReason) {
	switch why {
	case iscsi.RejectProtocolError, iscsi.RejectUnsupported, iscsi.RejectInvalidField:
	default:
		return
	}
	switch h.Opcode() {
	case iscsi.OpNopOut, iscsi.OpScsiCommand, iscsi.OpTaskMgmtReq, iscsi.OpTextReq, iscsi.OpLogoutReq:
		if !h.Immediate() {
			c.s.skipCmdSN(h.CmdSN())
		}
	}
}

func (c *conn) reject(b *iscsi.BHS, why iscsi.RejectReason) { c.rejectPDU(b, c.r.AHS(), why) }

// rejectPDU is like reject, for a PDU that is no longer the reader's current one.
func (c *conn) rejectPDU(b *iscsi.BHS, ahs []byte, why iscsi.RejectReason) {
	c.s.stats.rejects.Add(1)
	h := make([]byte, iscsi.BHSLen, iscsi.BHSLen+iscsi.MaxAHS)
	copy(h, b[:])
	h = append(h, ahs...)
	c.log.Debug("PDU rejected", zap.Stringer("opcode", b.Opcode()), zap.Stringer("reason", why))
	c.queue(response{pdu: &iscsi.Reject{Reason: why}, data: h})
}

// waitForQueueSpace blocks while too many responses are queued for a peer that does not read them.
func (c *conn) waitForQueueSpace() error {
	for c.queueFull() {
		c.began = 0 // this may take long
		c.flush()
		if !c.queueFull() {
			return nil
		}
		select {
		case <-c.out.room:
		case <-c.closed:
			return c.cause
		}
	}
	return nil
}

func (c *conn) queueFull() bool {
	c.out.Lock()
	defer c.out.Unlock()
	return c.out.pending > maxPending
}

func (c *conn) dispatch(b *iscsi.BHS) error {
	if c.s.tgt == nil { // discovery
		switch b.Opcode() {
		case iscsi.OpTextReq:
			c.s.asked.Store(c.srv.now())
		case iscsi.OpNopOut, iscsi.OpLogoutReq:
		default:
			return &iscsi.ProtocolError{Reason: iscsi.RejectProtocolError, Opcode: b.Opcode(),
				Why: "not allowed in a discovery session"}
		}
	}

	switch b.Opcode() {
	case iscsi.OpScsiCommand:
		return c.onCommand(b)
	case iscsi.OpDataOut:
		return c.onDataOut(b)
	case iscsi.OpNopOut:
		return c.onNop(b)
	case iscsi.OpTaskMgmtReq:
		return c.onTaskMgmt(b)
	case iscsi.OpTextReq:
		return c.onText(b)
	case iscsi.OpLogoutReq:
		return c.onLogout(b)
	case iscsi.OpSNACK:
		return c.onSNACK(b)
	case iscsi.OpLoginReq:
		return &iscsi.ProtocolError{Reason: iscsi.RejectProtocolError, Opcode: b.Opcode(),
			Why: "login is not allowed in full feature phase"}
	}
	if b.Opcode().Known() {
		return &iscsi.ProtocolError{Reason: iscsi.RejectProtocolError, Opcode: b.Opcode(),
			Why: "only a target may send this opcode"}
	}
	return &iscsi.ProtocolError{Reason: iscsi.RejectUnsupported, Opcode: b.Opcode(), Why: "opcode is not defined"}
}

func (c *conn) onNop(b *iscsi.BHS) error {
	var p iscsi.NopOut
	if err := p.Decode(b); err != nil {
		return err
	}
	if p.TTT != iscsi.ReservedTag { // the answer to our ping; any LUN is fine
		c.pinged.Store(0)
	}
	if p.ITT == iscsi.ReservedTag {
		return c.r.DiscardData()
	}
	if !p.Immediate && !c.s.inWindow(p.CmdSN) {
		return c.r.DiscardData()
	}
	data, err := c.r.AppendData(nil)
	if err != nil {
		return err
	}
	data = data[:min(len(data), c.w.MaxData)]
	c.s.order(turn{c: c, f: func() {
		c.queue(response{pdu: &iscsi.NopIn{LUN: 0, ITT: p.ITT, TTT: iscsi.ReservedTag}, data: data})
	}}, p.CmdSN, p.Immediate)
	return nil
}

// inlineLimit is how long a command may run on the reader before another goroutine takes over
// reading. A command that follows other inline commands may take twice as long.
const inlineLimit = 2 * time.Millisecond

// execute runs a task on the reader. On a device with asynchronous I/O, consecutive commands are
// batched, and step pushes the batch.
func (c *conn) carryOut(t *task) error {
	before := c.started
	if before == nil || before == t.starter() {
		before, t.now = nil, c.began
	} else {
		c.started = nil
	}
	if c.started == nil {
		c.inBatch = 0
	}
	err := c.inline(func() {
		if before != nil {
			before.Push()
		}
		t.run(context.Background())
	})
	switch {
	case t.begun == nil && err == nil:
		c.began = t.left
	case t.begun == nil:
	case err == nil:
		c.started, c.began = t.begun, t.now
		c.inBatch++
	default:
		t.begun.Push()
	}
	return err
}

// inline calls f on the reader. If f takes long, another goroutine becomes the reader, so that a
// stalled disk never delays a NOP response. The original goroutine then finishes its command and
// exits.
func (c *conn) inline(f func()) error {
	if c.role.Run(f) {
		return nil
	}
	c.kick()
	return errReaderReplaced
}

// newReader returns the function of a goroutine that takes over reading. It increments the WaitGroup
// while the blocked reader still holds its own count.
func (c *conn) newReader() func() {
	c.srv.wg.Add(1)
	return func() {
		defer c.srv.wg.Done()
		c.began = 0 // the cached time is stale
		c.read()
	}
}
