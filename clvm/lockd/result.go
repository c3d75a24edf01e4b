package lockd

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/blockhouse-san/blockhouse/dlm"
)

// result is the outcome of an operation as LVM2 expects it: a negative errno, or one of lvmlockd's
// own codes.
type result int

const (
	done       = result(0)
	notStarted = result(-210) // the group is not started on this host
	starting   = result(-211) // the group is being started
	badArgs    = result(-212) // the group belongs to another cluster
	failed     = result(-216) // internal error of lvmlockd

	notFound    = result(-int(syscall.ENOENT))
	busy        = result(-int(syscall.EAGAIN)) // another client holds the lock
	inUse       = result(-int(syscall.EBUSY))
	exists      = result(-int(syscall.EEXIST))
	invalid     = result(-int(syscall.EINVAL))
	unsupported = result(-int(syscall.EPROTONOSUPPORT))
	cannot      = result(-int(syscall.EOPNOTSUPP))
	already     = result(-int(syscall.EALREADY))
)

// Error implements error, so that functions can return a result in place of an error.
func (r result) Error() string {
	switch r {
	case notStarted:
		return "the lockspace of the volume group is not started on this host"
	case starting:
		return "the lockspace of the volume group is still starting"
	case badArgs:
		return "the volume group belongs to another cluster"
	case failed:
		return "the lock manager failed"
	}
	if r < 0 && r > -200 {
		return syscall.Errno(-r).Error()
	}
	return fmt.Sprintf("lvmlockd result code %d", int(r))
}

// resultOf converts an error to the result that is sent to LVM2.
func resultOf(err error) result {
	var r result
	switch {
	case err == nil:
		return done
	case errors.As(err, &r):
		return r
	case errors.Is(err, dlm.ErrWouldWait), errors.Is(err, dlm.ErrDeadlock), errors.Is(err, context.DeadlineExceeded):
		return busy
	case errors.Is(err, dlm.ErrLost):
		return starting
	}
	return failed
}
