package plockrelay

import (
	"io"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// monitorEvery is the number of system calls after which a raw file makes an ordinary one. That call wakes the runtime's
// monitor thread, which preempts a goroutine that never runs out of input.
const monitorEvery = 256

// File is an open file or a socket.
type File interface {
	io.ReadWriter
	syscall.Conn
}

// Raw returns a reader and writer for f that does not notify the Go scheduler of its system calls. Each notification
// can wake the runtime's monitor thread, which costs more than the transfer of a lock request. The calls must not block
// in the kernel, so f must be in nonblocking mode or on a tmpfs. Deadlines and Close work as they do for f.
func Raw(f File) io.ReadWriter {
	conn, err := f.SyscallConn()
	if err != nil {
		return f
	}
	return &rawFile{conn: conn}
}

type rawFile struct {
	conn          syscall.RawConn
	reads, writes uint // conn serializes the calls of each direction
}

// Read implements io.Reader.
func (f *rawFile) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	n, err := transfer(f.conn.Read, unix.SYS_READ, p, &f.reads)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// Write implements io.Writer. Concurrent writes stay separate only if the kernel accepts each of them in one call.
func (f *rawFile) Write(p []byte) (written int, _ error) {
	for written < len(p) {
		n, err := transfer(f.conn.Write, unix.SYS_WRITE, p[written:], &f.writes)
		if n == 0 && err == nil {
			err = io.ErrShortWrite
		}
		if err != nil {
			return written, err
		}
		written += n
	}
	return written, nil
}

// transfer makes one read or write system call for the nonempty p. It uses poll to wait until the file is ready.
func transfer(poll func(func(uintptr) bool) error, call uintptr, p []byte, calls *uint) (int, error) {
	var n uintptr
	var errno unix.Errno
	err := poll(func(fd uintptr) bool {
		for errno = unix.EINTR; errno == unix.EINTR; {
			if *calls++; *calls%monitorEvery == 0 {
				n, _, errno = unix.Syscall(call, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
			} else {
				n, _, errno = unix.RawSyscall(call, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
			}
		}
		return errno != unix.EAGAIN
	})
	switch {
	case err != nil:
		return 0, err
	case errno != 0:
		return 0, errno
	}
	return int(n), nil
}
