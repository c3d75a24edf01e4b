package target

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// narrow shrinks the socket buffers between c and the target, using a socket option on the target's
// side. It returns the target's end.
func (b *bench) narrow(c *client, level, option, value int) *conn {
	b.t.Helper()
	conn := b.srv.list()[0].connections()[0]
	err := c.nc.(*net.TCPConn).SetReadBuffer(64 << 10)
	if err != nil {
		b.t.Fatal(err)
	}
	if gone := conn.tcp.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), level, option, value)
	}); gone != nil || err != nil {
		b.t.Fatal(gone, err)
	}
	return conn
}

// dataIn reads Data-In PDUs that have to carry want.
func (c *client) dataIn(want []byte) {
	c.t.Helper()
	for off := 0; off < len(want); {
		p, d := c.raw()
		if x, ok := p.(*iscsi.DataIn); !ok || int(x.Offset) != off || !bytes.HasPrefix(want[off:], d) {
			c.t.Fatalf("%+v with %d bytes, want the data from %d on", p, len(d), off)
		}
		off += len(d)
	}
}

// distinctBytes returns n bytes in which adjacent pieces always differ.
func distinctBytes(n int) []byte {
	data := make([]byte, n)
	for i := range data {
		data[i] = byte(i % 251)
	}
	return data
}

// A device's completion callback does not block on a SNACK response to an initiator that is not
// reading. All data arrives when the initiator reads again.
func TestSNACKDoesNotBlockDevice(t *testing.T) {
	t.Parallel()
	l0, s := startLUN(t, 0)
	l1 := lunOf(t, 1)
	data := distinctBytes(1 << 20)
	if err := l1.Device.WriteAt(t.Context(), data, 0, 0); err != nil {
		t.Fatal(err)
	}
	b := newBench(t, Options{}, l0, l1)
	c := b.ready(loginOpt{keys: kv("ErrorRecoveryLevel=1")})
	conn := b.narrow(c, unix.SOL_SOCKET, unix.SO_SNDBUF, 64<<10)

	hold, told := make(chan struct{}), make(chan struct{})
	s.set(starterHooks{remote: func() { <-hold }, told: func() { close(told) }})
	write := c.command(0, scsi.Write(0, 1, false), data[:512], 0)
	c.send(write, data[:512])
	read := c.command(1, scsi.Read(0, 2048), nil, 1<<20)
	c.send(read)
	c.dataIn(data)
	c.raw() // its status, which is not acknowledged

	// The reader waits for the last byte of the next PDU, so it leaves the SNACK in the queue.
	var wire bytes.Buffer
	w := iscsi.NewWriter(&wire, iscsi.MaxDataSegment)
	_ = w.Append(&iscsi.SNACK{Type: iscsi.SNACKData, LUN: read.LUN, ITT: read.ITT, TTT: iscsi.ReservedTag, ExpStatSN: c.expSN})
	_ = w.Append(&iscsi.NopOut{Immediate: true, ITT: iscsi.ReservedTag, TTT: iscsi.ReservedTag, CmdSN: c.cmdSN,
		ExpStatSN: c.expSN}, data[:4])
	_ = w.Flush()
	if _, err := c.nc.Write(wire.Next(wire.Len() - 1)); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the SNACK is received", patience, func() bool {
		conn.out.Lock()
		defer conn.out.Unlock()
		return slices.ContainsFunc(conn.out.q, func(o response) bool { return o.snack != nil }) ||
			conn.s.stats.retransmits.Load() > 0 // the writer was still at work
	})

	close(hold)
	select {
	case <-told:
	case <-time.After(time.Minute):
		t.Fatal("the device waits for an initiator that does not read")
	}
	c.dataIn(data)
	p, _ := c.raw()
	if r, ok := p.(*iscsi.ScsiResponse); !ok || r.ITT != write.ITT {
		t.Errorf("%+v, want the status of the write", p)
	}
}

// The kernel may accept less than its free space, as with net.ipv4.tcp_notsent_lowat. A
// non-blocking flush still does not block, and all data arrives in order, even if the connection is
// closed afterward.
func TestSocketAcceptsLessThanEstimated(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"alone", "more follows", "last"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBench(t, Options{}, lunOf(t, 0))
			c := b.ready(loginOpt{})
			conn := b.narrow(c, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 16<<10)
			data := distinctBytes(512 << 10)
			answer := func(o response) {
				done := make(chan struct{})
				go func() {
					defer close(done)
					conn.queue(o)
					conn.flushNow()
				}()
				select {
				case <-done:
				case <-time.After(time.Minute):
					t.Fatal("it waits for an initiator that does not read")
				}
			}
			answer(response{scsi: true, itt: 1, in: data, last: name == "last"})
			if name == "more follows" {
				answer(response{scsi: true, itt: 2, in: data[1:513]})
			}
			c.dataIn(data)
			switch name {
			case "more follows":
				c.dataIn(data[1:513])
			case "last":
				c.gone()
			}
		})
	}
}

// A hurried write with more buffers than one system call accepts arrives intact.
func TestSocketWriterWithManyBuffers(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	c := b.ready(loginOpt{})
	conn := b.srv.list()[0].connections()[0]
	data := distinctBytes(3*2*mostPieces + 1)
	pieces := net.Buffers(slices.Collect(slices.Chunk(data, 3)))
	conn.flushing.Lock()
	conn.outlet.hurried = true
	n, err := conn.outlet.WriteBuffers(&pieces)
	conn.outlet.hurried = false
	conn.flushLocked()
	conn.flushing.Unlock()
	if err != nil || int(n) != len(data) {
		t.Fatalf("%d of %d bytes were written: %v", n, len(data), err)
	}
	got := make([]byte, len(data))
	if _, err := io.ReadFull(c.nc, got); err != nil || !bytes.Equal(got, data) {
		t.Errorf("something else has arrived: %v", err)
	}
}
