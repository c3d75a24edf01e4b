package target

import (
	"math"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// response is a queued outgoing message. It gets its sequence numbers when it is encoded.
type response struct {
	pdu     iscsi.PDU   // anything but the kinds below
	data    []byte      // its data segment, owned by the response
	last    bool        // close after it
	barrier *ackBarrier // armed when this is sent

	// snack is a SNACK to serve from the retained responses, and header is its BHS.
	snack  *iscsi.SNACK
	header *iscsi.BHS

	// The following fields describe a SCSI response, preceded by its Data-In.
	scsi        bool
	itt         uint32
	lun         iscsi.LUN
	status      uint8
	failed      bool // service response: target failure
	in          []byte
	buf         *block.Buf // of in; freed after the write
	over, under bool
	residual    uint32
	dataSN      uint32 // R2Ts sent, for ExpDataSN
}

func (o *response) size() int { return iscsi.BHSLen + len(o.data) + len(o.in) }

// slow reports whether the response needs a writer that may block. size cannot predict how much a
// SNACK requests, and the last response must be fully written before the connection is closed.
func (o *response) slow() bool { return o.snack != nil || o.last }

// queue appends a response. The reader flushes automatically, and any other caller must call kick.
func (c *conn) queue(o response) {
	c.out.Lock()
	c.out.q = append(c.out.q, o)
	c.out.pending += o.size()
	c.out.slow = c.out.slow || o.slow()
	c.out.Unlock()
}

// kick wakes the writer.
func (c *conn) kick() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// announce sends a SCSI asynchronous event (RFC 7143 11.9.1) without waiting for
// a command to carry it.
func (c *conn) announce(s *scsi.Sense) {
	c.queue(response{pdu: &iscsi.Async{Event: iscsi.AsyncSCSI}, data: iscsi.AppendSense(nil, s.Bytes(false), nil)})
	c.kick()
}

func (c *conn) writer() {
	defer c.srv.wg.Done()
	for {
		select {
		case <-c.wake:
			runtime.Gosched() // lets other imminent responses join this write
			// Unlike the reader, the writer blocks on the lock. Retrying would spin for as long as
			// another goroutine is writing.
			c.flushing.Lock()
			c.flushLocked()
			c.flushing.Unlock()
		case <-c.closed:
			c.flushing.Lock()
			c.flushLocked() // returns the buffers
			c.failed = true
			c.releaseRetained(len(c.kept))
			c.flushing.Unlock()
			return
		}
	}
}

// flush writes everything queued. If another goroutine is already flushing, that goroutine or the
// writer does it instead.
func (c *conn) flush() {
	if !c.flushing.TryLock() {
		c.kick()
		return
	}
	c.flushLocked()
	c.flushing.Unlock()
}

// flushNow is like flush, for callers that must not block on the initiator. The writer sends
// whatever remains.
func (c *conn) flushNow() {
	c.out.Lock()
	none := len(c.out.q) == 0
	c.out.Unlock()
	if none {
		return
	}
	done := false
	if c.flushing.TryLock() {
		if n := c.sendCapacity(); n > 0 && len(c.outlet.rest) == 0 {
			c.outlet.hurried = true
			done = c.flushSome(n) >= 0 && len(c.outlet.rest) == 0
			c.outlet.hurried = false
		}
		c.flushing.Unlock()
	}
	if !done {
		c.kick()
	}
}

// sendCapacity estimates how many bytes the kernel will accept now without blocking. It returns
// half of the reported free space, because the kernel also counts the overhead of each segment.
func (c *conn) sendCapacity() (n int) {
	if c.tcp == nil {
		return 0
	}
	err := c.tcp.Control(func(fd uintptr) {
		var m [9]uint32 // SK_MEMINFO_VARS
		size := uint32(unsafe.Sizeof(m))
		const sndbuf, queued = 3, 5
		_, _, e := unix.RawSyscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&m)), uintptr(unsafe.Pointer(&size)), 0)
		if e == 0 && size > queued*4 {
			n = (int(m[sndbuf]) - int(m[queued])) / 2
		}
	})
	if err != nil {
		return 0
	}
	return n
}

// flushLocked writes everything queued; the caller holds flushing.
func (c *conn) flushLocked() {
	if len(c.outlet.rest) > 0 {
		c.send()
	}
	for c.flushSome(math.MaxInt) > 0 {
	}
}

// flushSome writes the queued responses and returns their number. It writes nothing and returns -1
// if they exceed most bytes, or if a hurried write meets a slow response. The caller holds
// flushing.
func (c *conn) flushSome(most int) int {
	if len(c.kept) > 0 {
		c.trim()
	}

	c.out.Lock()
	if c.out.pending > most || c.out.slow && c.outlet.hurried {
		c.out.Unlock()
		return -1
	}

	q := c.out.q
	c.out.q, c.out.slow = c.spare[:0], false
	c.out.Unlock()
	done := 0
	for i := range q {
		o := &q[i]
		if !c.failed {
			if err := c.encode(o); err != nil {
				c.fail(err)
			}
		}
		last := o.last
		if c.w.Pending() >= 1<<20 || last || i == len(q)-1 {
			c.send()
			c.release(q[done : i+1]) // clears them
			done = i + 1
		}
		if last {
			c.fail(errLoggedOut)
		}
	}

	c.spare = q
	return len(q)
}

func (c *conn) fail(err error) {
	if !c.failed {
		c.failed = true
		c.shut(err)
	}
}

func (c *conn) send() {
	if c.failed {
		return
	}
	if now := time.Now(); c.deadline.Sub(now) < c.srv.opt.SendTimeout/2 {
		c.deadline = now.Add(c.srv.opt.SendTimeout)
		if err := c.nc.SetWriteDeadline(c.deadline); err != nil {
			c.fail(err)
			return
		}
	}
	if err := c.outlet.catchUp(); err != nil {
		c.fail(err)
		return
	}
	if err := c.w.Flush(); err != nil {
		c.fail(err)
	}
}

// release frees what was written.
func (c *conn) release(q []response) {
	n := 0
	for i := range q {
		n += q[i].size()
		q[i].buf.Free()
		q[i] = response{}
	}
	c.out.Lock()
	c.out.pending -= n
	c.out.Unlock()
	select {
	case c.out.room <- struct{}{}:
	default:
	}
}

// encode assigns a response's sequence numbers and queues its PDUs.
func (c *conn) encode(o *response) error {
	exp, mx := c.s.window()
	switch {
	case o.snack != nil:
		return c.resend(o, exp, mx)
	case o.scsi && c.keeps:
		return c.encodeKept(o, exp, mx)
	case o.scsi:
		return c.encodeSCSI(o, exp, mx)
	}

	sn := c.statSN
	numbered := true
	switch p := o.pdu.(type) {
	case *iscsi.R2T:
		numbered = false
	case *iscsi.NopIn:
		numbered = p.ITT != iscsi.ReservedTag
	}
	if numbered {
		c.statSN++
	}

	h := c.w.Begin()
	renumber(o.pdu, sn, exp, mx)
	o.pdu.Encode(h)
	if o.barrier != nil {
		c.arm(o.barrier, c.statSN)
	}
	if err := c.w.End(nil, o.data); err != nil {
		return err
	}
	if numbered && c.keeps {
		c.retain(sn, o, retainedResponse{})
	}
	return nil
}

func (c *conn) stat() iscsi.Serial {
	n := c.statSN
	c.statSN++
	return n
}

// encodeSCSI makes the Data-In sequences and the response, with the status in
// the last Data-In where it is GOOD (§11.7.3).
func (c *conn) encodeSCSI(o *response, exp, mx iscsi.Serial) error {
	p := &c.s.params
	var sn uint32
	off, burst := 0, 0
	collapse := o.status == 0 && !o.failed && len(o.data) == 0
	for off < len(o.in) {
		n := min(len(o.in)-off, c.w.MaxData, p.MaxBurstLength-burst)
		d := iscsi.DataIn{ITT: o.itt, TTT: iscsi.ReservedTag, ExpCmdSN: exp, MaxCmdSN: mx, DataSN: sn,
			Offset: uint32(off)}
		burst += n
		end := off+n == len(o.in)
		if end || burst == p.MaxBurstLength {
			d.Final, burst = true, 0
		}
		if end && collapse {
			d.HasStatus, d.Status, d.StatSN = true, o.status, c.stat()
			d.Overflow, d.Underflow, d.Residual = o.over, o.under, o.residual
		}
		d.Encode(c.w.Begin())
		if err := c.w.End(nil, o.in[off:off+n]); err != nil {
			return err
		}
		off += n
		sn++
	}
	if off > 0 && collapse {
		return nil
	}
	return c.encodeStatus(o, c.stat(), sn, 0, exp, mx)
}
