package supervisor

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// output drains the pipe to which an action writes. The end of the action's own output becomes
// its result. A daemon that the action started may keep the pipe open indefinitely, and whatever
// it writes later goes to the journal.
type output struct {
	pipe    syscall.RawConn
	journal *journal
	masker  Masker

	mu       sync.Mutex // guards the fields below and every read of the pipe
	buf      []byte
	text     []byte // the end of the action's output, and later an incomplete line
	finished bool
}

// newOutput returns an output and the write end of its pipe, which the caller must close.
func newOutput(j *journal, masker Masker) (*output, *os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	pipe, err := r.SyscallConn()
	if err != nil {
		return nil, nil, errors.Join(err, r.Close(), w.Close())
	}
	o := &output{pipe: pipe, journal: j, masker: masker, buf: make([]byte, 32<<10)}
	go func() { // exits after the last writer; the supervisor kills all writers before it exits
		defer r.Close()
		for eof := false; !eof; {
			err := pipe.Read(func(fd uintptr) bool {
				o.mu.Lock()
				defer o.mu.Unlock()
				n, err := o.read(fd)
				eof = n <= 0 && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR)
				return !errors.Is(err, unix.EAGAIN)
			})
			eof = eof || err != nil
		}
	}()
	return o, w, nil
}

// read consumes one chunk without blocking. The caller holds o.mu.
func (o *output) read(fd uintptr) (int, error) {
	n, err := unix.Read(int(fd), o.buf)
	o.text = append(o.text, o.buf[:max(n, 0)]...)
	if o.masker.longest > 0 {
		o.text = []byte(o.masker.Mask(string(o.text)))
	}
	// The text may end with the first part of a secret, which must stay whole until the rest arrives.
	limit := maxOutput + o.masker.longest
	if !o.finished {
		o.text = o.text[max(0, len(o.text)-limit):]
		return n, err
	}
	for {
		line, rest, complete := bytes.Cut(o.text, []byte("\n"))
		if len(line) > limit {
			line, rest = o.text[:maxOutput], o.text[maxOutput:]
		} else if !complete && (n != 0 || len(line) == 0) { // n is 0 at the end of the output
			return n, err
		}
		o.journal.add(line)
		o.text = rest
	}
}

// finish returns the end of what has been written so far. The caller has seen the action exit.
func (o *output) finish() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	_ = o.pipe.Control(func(fd uintptr) { // it fails if the pipe has been drained and closed
		// A daemon may keep writing, so only the bytes that are in the pipe now are read.
		pending, _ := unix.IoctlGetInt(int(fd), unix.TIOCINQ)
		for n := 1; pending > 0 && n > 0; pending -= n {
			n, _ = o.read(fd)
		}
	})
	text := string(o.text)
	o.text, o.finished = nil, true
	return text
}

// The journal of a service accepts burstLines lines and then one per lineEvery. journald limits the
// rate of the whole unit, so a noisy service would otherwise suppress the log of clusterd.
const (
	burstLines = 200
	lineEvery  = 50 * time.Millisecond
)

// journal writes the output of a service's daemons to the supervisor's log. It never blocks a
// daemon.
type journal struct {
	lines   chan string
	dropped atomic.Int64
}

// newJournal returns a journal that writes to w until the process exits.
func newJournal(service string, w io.Writer) *journal {
	j := &journal{lines: make(chan string, burstLines)}
	go func() {
		for line := range j.lines {
			// Quoting keeps the service from forging a log line of clusterd. Failed writes are lost.
			_, _ = fmt.Fprintf(w, "service %s: output: %q\n", service, line)
			if n := j.dropped.Swap(0); n > 0 {
				_, _ = fmt.Fprintf(w, "service %s: %d lines of output were dropped\n", service, n)
			}
			time.Sleep(lineEvery)
		}
	}()
	return j
}

func (j *journal) add(line []byte) {
	select {
	case j.lines <- string(line):
	default:
		j.dropped.Add(1)
	}
}
