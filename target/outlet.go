package target

import (
	"net"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/kernelwait"
)

// outlet is the way out of a TCP connection, also for who must not wait for the initiator. The
// kernel may take less than conn.takes says: under tcp_notsent_lowat, when it is short of memory,
// in segments for a tiny window. It is guarded by conn.flushing.
type outlet struct {
	tcp     *kernelwait.Conn
	hurried bool   // a write does not wait
	rest    []byte // what hurried writes have left; it goes out before anything else

	// Of offer, and kept here so that a write allocates nothing.
	call func(fd uintptr) // sendmsg
	iov  []unix.Iovec
	took int
	err  error
}

// mostPieces is how many the kernel takes at a time (IOV_MAX).
const mostPieces = 1024

func (o *outlet) init(tcp *kernelwait.Conn) { o.tcp, o.call = tcp, o.sendmsg }

// Write implements io.Writer.
func (o *outlet) Write(p []byte) (int, error) {
	n, err := o.WriteBuffers(&net.Buffers{p})
	return int(n), err
}

// WriteBuffers implements iscsi.BuffersWriter. What a hurried write leaves is copied, for the
// buffers are given back behind it.
func (o *outlet) WriteBuffers(b *net.Buffers) (n int64, err error) {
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

// catchUp writes the rest, unless it may not wait.
func (o *outlet) catchUp() error {
	if o.hurried || len(o.rest) == 0 {
		return nil
	}
	_, err := o.tcp.Write(o.rest)
	o.rest = nil
	return err
}

// offer writes as much of b as the kernel takes at once, and tells how many bytes that were.
func (o *outlet) offer(b net.Buffers) (int, error) {
	for _, p := range b {
		v := unix.Iovec{Base: unsafe.SliceData(p)}
		v.SetLen(len(p))
		o.iov = append(o.iov, v)
	}
	o.took, o.err = 0, nil
	err := o.tcp.Control(o.call)
	clear(o.iov) // lets go of the data
	o.iov = o.iov[:0]
	if err != nil {
		return 0, err
	}
	return o.took, o.err
}

func (o *outlet) sendmsg(fd uintptr) {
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
