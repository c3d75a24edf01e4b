// Package filelock takes advisory locks on files. A lock belongs to an open file, and is released
// when the last descriptor of that open file is closed.
//
// Linux has two kinds of locks, which do not see each other: flock(2) locks on whole files, and
// fcntl(2) locks on byte ranges. A file must keep its kind, because processes of earlier releases and
// other tools lock the same files.
package filelock

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Mode is the mode of a lock.
type Mode int

// Shared locks conflict only with exclusive ones.
const (
	Shared    Mode = unix.LOCK_SH
	Exclusive Mode = unix.LOCK_EX
)

// ErrHeld means that another open file has a conflicting lock.
var ErrHeld error = unix.EWOULDBLOCK

// Try locks a whole file, or returns ErrHeld.
func Try(f *os.File, m Mode) error { return flock(f, int(m)|unix.LOCK_NB) }

// Lock locks a whole file, and waits for that without a limit.
func Lock(f *os.File, m Mode) error { return flock(f, int(m)) }

// Unlock releases the lock on a whole file that stays open.
func Unlock(f *os.File) error { return flock(f, unix.LOCK_UN) }

func flock(f *os.File, how int) error {
	for {
		if err := unix.Flock(int(f.Fd()), how); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Open opens or creates a lock file and locks it, or returns ErrHeld. The holder of an exclusive
// lock may remove the file before closing it.
func Open(path string, m Mode) (*os.File, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		var current bool
		if err = Try(f, m); err == nil {
			current, err = IsAt(f, path)
		}
		if current {
			return f, nil
		}
		_ = f.Close() // nothing was written
		if err != nil {
			return nil, err
		}
		// The previous holder removed the file after it was opened here.
	}
}

// Await is like Open, but returns ErrHeld only when ctx is done. It tries at intervals of poll,
// because a blocking flock(2) cannot be canceled.
func Await(ctx context.Context, path string, m Mode, poll time.Duration) (*os.File, error) {
	for {
		f, err := Open(path, m)
		if !errors.Is(err, ErrHeld) {
			return f, err
		}
		select {
		case <-ctx.Done():
			return nil, err
		case <-time.After(poll):
		}
	}
}

// IsAt reports whether path still names the open file f.
func IsAt(f *os.File, path string) (bool, error) {
	opened, err := f.Stat()
	if err != nil {
		return false, err
	}
	named, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && os.SameFile(opened, named), err
}

// Range is a range of bytes for fcntl(2) locks. A Len of 0 has no end, so the zero Range is the whole
// file.
type Range struct{ Start, Len int64 }

// Try locks the range of f, or returns ErrHeld.
func (r Range) Try(f *os.File, m Mode) error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, r.request(m))
}

// Conflicts reports whether another open file has a lock that would make Try fail.
func (r Range) Conflicts(f *os.File, m Mode) (bool, error) {
	probe := r.request(m)
	err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, probe)
	return err == nil && probe.Type != unix.F_UNLCK, err
}

func (r Range) request(m Mode) *unix.Flock_t {
	l := &unix.Flock_t{Type: unix.F_RDLCK, Start: r.Start, Len: r.Len}
	if m == Exclusive {
		l.Type = unix.F_WRLCK
	}
	return l
}
