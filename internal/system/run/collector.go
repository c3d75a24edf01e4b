package run

import (
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// collector keeps the beginning of one output stream. It has its own pipe, because os/exec either
// waits for every descendant that inherited the pipe, or drops output that it has not read in time.
type collector struct {
	limit    int
	overflow func() // overflow, if not nil, is called when the stream exceeds the limit.

	r, w      *os.File
	done      chan struct{}
	text      []byte
	truncated bool
	leftOpen  bool // leftOpen is set if a writer still had the pipe at the deadline.
}

// open starts to collect, and returns the end of the pipe that the program writes to.
func (c *collector) open() (_ io.Writer, err error) {
	if c.r, c.w, err = os.Pipe(); err != nil {
		return nil, err
	}
	c.done = make(chan struct{})
	go func() {
		defer close(c.done)
		if _, err := io.Copy(c, c.r); errors.Is(err, os.ErrDeadlineExceeded) {
			c.drain()
		}
	}()
	return c.w, nil
}

// Write implements io.Writer.
func (c *collector) Write(b []byte) (int, error) {
	keep := min(len(b), c.limit-len(c.text))
	c.text = append(c.text, b[:keep]...)
	if keep < len(b) {
		c.truncated = true
		if c.overflow != nil {
			c.overflow()
		}
	}
	return len(b), nil
}

// drain reads what the pipe holds now, so that no output is lost if this process was stalled.
func (c *collector) drain() {
	raw, err := c.r.SyscallConn()
	if err != nil || c.r.SetReadDeadline(time.Time{}) != nil {
		return
	}
	var n int
	inspect := func(fd uintptr) {
		state := []unix.PollFd{{Fd: int32(fd)}}
		_, _ = unix.Poll(state, 0) // after a failure, the pipe counts as open
		c.leftOpen = state[0].Revents&unix.POLLHUP == 0
		n, err = unix.IoctlGetInt(int(fd), unix.TIOCINQ)
	}
	if raw.Control(inspect) == nil && err == nil {
		_, _ = io.CopyN(c, c.r, int64(n)) // the bytes are in the pipe, and it has no other reader
	}
}

// finish returns the output when all writers have closed the pipe, or at the deadline.
func (c *collector) finish(deadline time.Time) string {
	if c.done == nil {
		return ""
	}
	_, _ = c.w.Close(), c.r.SetReadDeadline(deadline) // neither fails on an open pipe
	<-c.done
	_ = c.r.Close()
	return string(c.text)
}
