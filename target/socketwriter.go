package target

import (
	"net"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/blockingconn"
)

// socketWriter writes to a TCP connection, and supports callers that must not block on the
// initiator. The kernel may accept less than conn.sendCapacity estimates: under tcp_notsent_lowat,
// under memory pressure, or when a tiny window forces small segments. socketWriter is guarded by
// conn.flushing.
type socketWriter struct {
	tcp     *blockingconn.Conn
	hurried bool   // writes must not block
	rest    []byte // unsent data of hurried writes; sent before anything else

	// The following fields belong to offer. They are stored here so that a write does not allocate.
	call func(fd uintptr) // sendmsg
	iov  []unix.Iovec
	took int
	err  error
}

// mostPieces is the maximum number of buffers per system call (IOV_MAX).
const mostPieces = 1024

func (o *socketWriter) init(tcp *blockingconn.Conn) { o.tcp, o.call = tcp, o.sendmsg }

// Write implements io.Writer.
func (o *socketWriter) Write(p []byte) (int, error) {
	n, err := o.WriteBuffers(&net.Buffers{p})
	return int(n), err
}

// WriteBuffers implements iscsi.BuffersWriter. It copies the data that a hurried write leaves
// unsent, because the buffers are freed afterward.
func (o *socketWriter) WriteBuffers(b *net.Buffers) (n int64, err error) {
	if !o.hurried {
		return o.tcp.WriteBuffers(b)
	}
	took := 0
	if len(o.rest) == 0 {
		if took, err = o.offer(*b); err != nil {
			return 0, err
		}
	}
	for _, p := range *b {
		sent := min(took, len(p))
		took -= sent
		o.rest = append(o.rest, p[sent:]...)
		n += int64(len(p))
	}
	*b = nil
	return n, nil
}

// catchUp writes the unsent data, unless writes must not block.
func (o *socketWriter) catchUp() error {
	if o.hurried || len(o.rest) == 0 {
		return nil
	}
	_, err := o.tcp.Write(o.rest)
	o.rest = nil
	return err
}

// offer writes as much of b as the kernel accepts without blocking, and returns the byte count.
func (o *socketWriter) offer(b net.Buffers) (int, error) {
	for _, p := range b {
		v := unix.Iovec{Base: unsafe.SliceData(p)}
		v.SetLen(len(p))
		o.iov = append(o.iov, v)
	}
	o.took, o.err = 0, nil
	err := o.tcp.Control(o.call)
	clear(o.iov) // drop the references to the data
	o.iov = o.iov[:0]
	if err != nil {
		return 0, err
	}
	return o.took, o.err
}

func (o *socketWriter) sendmsg(fd uintptr) {
	for iov := o.iov; len(iov) > 0; {
		part := iov[:min(len(iov), mostPieces)]
		iov = iov[len(part):]
		m := unix.Msghdr{Iov: &part[0]}
		m.SetIovlen(len(part))
		n, _, e := unix.Syscall(unix.SYS_SENDMSG, fd, uintptr(unsafe.Pointer(&m)), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		if e != 0 {
			if e != unix.EAGAIN && e != unix.EINTR {
				o.err = os.NewSyscallError("sendmsg", e)
			}
			return
		}
		o.took += int(n)
		size := 0
		for _, v := range part {
			size += int(v.Len)
		}
		if int(n) < size {
			return
		}
	}
}
