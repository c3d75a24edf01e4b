package lockrun

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// The runner's own exit statuses, as opposed to the command's. They match those of timeout(1),
// except for ExitLost, which is specific to this command.
const (
	ExitLost        = 123 // the lock was lost, and the command was killed
	ExitTimeout     = 124 // the lock was not granted in time
	ExitFailed      = 125 // the lock could not be requested
	ExitNotRunnable = 126 // the command was found but cannot be run
	ExitNotFound    = 127 // the command was not found
)

// Environment variables that are set for the command. The token increases with each grant of a
// lock.
const (
	EnvName  = "BLOCKHOUSE_LOCK"
	EnvToken = "BLOCKHOUSE_LOCK_TOKEN"
)

// Forever is a Wait without a time limit.
const Forever = time.Duration(-1)

// Lock specifies the lock to acquire and how long to wait for it.
type Lock struct {
	Socket          string        `json:"socket"` // of the lock manager
	Space           string        `json:"space"`
	Name            string        `json:"name"`
	Mode            dlm.Mode      `json:"mode"`
	Wait            time.Duration `json:"wait_ns"`   // time to wait while others hold the lock, or Forever
	ResponseTimeout time.Duration `json:"answer_ns"` // time limit for the lock manager to respond
	Path            string        `json:"path"`      // of the command
	Group           int           `json:"group"`     // process group of the command

	Command [][]byte `json:"command"` // Command holds the arguments as bytes, because they need not be UTF-8.
}

// signalRequest is a message that the runner sends to the keeper after the Lock.
type signalRequest struct {
	Signal int `json:"signal"`
}

// Event is a progress notification for the user. Exactly one of its fields is set.
type Event struct {
	Waits []dlm.Holder `json:"waits,omitempty"` // the locks that block the request
	Stuck bool         `json:"stuck,omitempty"` // waiting, although no conflicting lock is known
	Left  []int        `json:"left,omitempty"`  // processes still running after the command has exited

	NoQuorum bool `json:"no_quorum,omitempty"` // waiting for this node to be in a quorate cluster
	NoSpace  bool `json:"no_space,omitempty"`  // waiting for the lockspace to open on this node

	Warning string `json:"warning,omitempty"` // Warning explains why the job has less protection than usual.

	End *End `json:"end,omitempty"` // used only by the runner
}

// End is the final result: the command's exit status, or an error.
type End struct {
	Status int        `json:"status"`
	Error  *api.Error `json:"error,omitempty"`
}

// MaxName is the maximum length of a lock name in bytes.
const MaxName = 64

// CheckName rejects names that another host might encode as different bytes. Such a name would
// refer to a different lock on that host, and two commands could run at once.
func CheckName(name string) error {
	bad := strings.IndexFunc(name, func(r rune) bool { return r <= ' ' || r > '~' })
	switch {
	case name == "":
		return errors.New("the lock name is empty")
	case len(name) > MaxName:
		return fmt.Errorf("lock name %q has %d characters: the maximum is %d", name, len(name), MaxName)
	case bad >= 0:
		r := []rune(name[bad:])[0]
		return fmt.Errorf("invalid lock name %q: must consist of printable ASCII characters without spaces, "+
			"because another host may encode %q differently and take a different lock", name, r)
	}
	return nil
}

// Explain converts a lock manager error to an error for the user.
func Explain(err error) *api.Error {
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		if dial, ok := errors.AsType[*net.OpError](err); ok {
			err = dial // the error of package dlm has its own hint
		}
		return api.Errorf(api.CodeUnreachable, "systemctl status clusterd",
			"no lock manager is running on this node: %v", err)
	case errors.Is(err, fs.ErrPermission):
		return api.Errorf(api.CodeDenied, "", "%v", err)
	case errors.Is(err, dlm.ErrNoLease):
		return api.Errorf(api.CodeNoQuorum, "clusteradm status", "cannot take locks on this node: %v", err)
	case errors.Is(err, context.DeadlineExceeded):
		return api.Errorf(api.CodeTimeout, "clusteradm status",
			"the lock manager on this node did not respond in time: %v", err)
	}
	return api.Errorf(api.CodeInternal, "", "%v", err)
}

// NotOpen returns the message that explains why a lock in a lockspace cannot be requested yet.
func NotOpen(space string) string {
	return "lockspace " + space + " is not open on this node yet, and may be waiting for a fence"
}

// refused returns the result for a command whose lock was not granted.
func refused(l Lock, err error) *End {
	name := l.Name
	if errors.Is(err, errNoSpace) {
		status := ExitTimeout
		if l.Wait == 0 { // a cron job must not conclude that another host is doing the work
			status = ExitFailed
		}
		return &End{status, api.Errorf(api.CodeTimeout, "clusteradm lock spaces",
			"timed out waiting for lock %s: %s", name, NotOpen(l.Space))}
	}
	if errors.Is(err, errHeld) {
		return &End{ExitTimeout,
			api.Errorf(api.CodeTimeout, advice.Run("lock show %s", name), "timed out waiting for lock %s", name)}
	}
	return &End{ExitFailed, Explain(err)}
}
