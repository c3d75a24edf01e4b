package lockrun

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
)

// Exit statuses of the runner that are not the command's, as timeout(1) has them. Lost is our own.
const (
	ExitLost        = 123 // the lock was lost, and the command was killed
	ExitTimeout     = 124 // the lock was not given in time
	ExitFailed      = 125 // the lock could not be asked for
	ExitNotRunnable = 126 // the command was found, and cannot be run
	ExitNotFound    = 127 // there is no such command
)

// The environment of the command. The token rises with each grant of a lock.
const (
	EnvName  = "BLOCKHOUSE_LOCK"
	EnvToken = "BLOCKHOUSE_LOCK_TOKEN"
)

// Forever is a Wait without an end.
const Forever = time.Duration(-1)

// Lock says which one, and how long to wait.
type Lock struct {
	Socket string        `json:"socket"` // of the lock manager
	Space  string        `json:"space"`
	Name   string        `json:"name"`
	Mode   dlm.Mode      `json:"mode"`
	Wait   time.Duration `json:"wait_ns"`   // while others have it; Forever
	Answer time.Duration `json:"answer_ns"` // how long the lock manager may take to answer at all
	Path   string        `json:"path"`      // of the command
	Group  int           `json:"group"`     // process group of the command

	Command [][]byte `json:"command"` // Command holds the arguments as bytes, because they need not be UTF-8.
}

// order is what the runner says after the Lock.
type order struct {
	Signal int `json:"signal"`
}

// Event is what a user may want to know while it lasts. One of its fields is set.
type Event struct {
	Waits []dlm.Holder `json:"waits,omitempty"` // for these
	Stuck bool         `json:"stuck,omitempty"` // it waits, and nobody is in the way
	Left  []int        `json:"left,omitempty"`  // the command has ended, and these live, which it has started

	NoQuorum bool `json:"no_quorum,omitempty"` // it waits until this node is a member of a cluster with a quorum
	NoSpace  bool `json:"no_space,omitempty"`  // it waits until the lockspace is open on this node

	Warning string `json:"warning,omitempty"` // Warning explains why the job has less protection than usual.

	End *End `json:"end,omitempty"` // for the runner alone
}

// End is how it ended: by the command, or by an error.
type End struct {
	Status int        `json:"status"`
	Error  *api.Error `json:"error,omitempty"`
}

// MaxName is the most that a lock's name may have, in bytes.
const MaxName = 64

// CheckName refuses names that another host may write in other bytes: there it would be another lock, and two
// commands would run.
func CheckName(name string) error {
	bad := strings.IndexFunc(name, func(r rune) bool { return r <= ' ' || r > '~' })
	switch {
	case name == "":
		return errors.New("the name of the lock is empty")
	case len(name) > MaxName:
		return fmt.Errorf("lock name %q has %d characters: at most %d are possible", name, len(name), MaxName)
	case bad >= 0:
		r := []rune(name[bad:])[0]
		return fmt.Errorf("lock name %q: use letters of ASCII, digits and signs without blanks; %q may be other bytes on the next host, and so another lock", name, r)
	}
	return nil
}

// Explain says what an error of the lock manager means to a user.
func Explain(err error) *api.Error {
	text, next, _ := strings.Cut(err.Error(), "\nnext: ")
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return api.Errorf(api.CodeUnreachable, next, "%s", text)
	case errors.Is(err, fs.ErrPermission):
		return api.Errorf(api.CodeDenied, next, "%s", text)
	case errors.Is(err, dlm.ErrNoLease):
		return api.Errorf(api.CodeNoQuorum, "clusteradm status", "the cluster gives no locks here: %s", text)
	case errors.Is(err, context.DeadlineExceeded):
		return api.Errorf(api.CodeTimeout, "clusteradm status", "the cluster gives no locks here at the moment: %s", text)
	}
	return api.Errorf(api.CodeInternal, next, "%s", text)
}

// NotOpen says why a lock of a lockspace cannot be asked for yet.
func NotOpen(space string) string {
	return "lockspace " + space + " is not open on this node yet, and may be waiting for a fence"
}

// refused is how it ends for a command whose lock was not given.
func refused(l Lock, err error) *End {
	name := l.Name
	if errors.Is(err, errNoSpace) {
		status := ExitTimeout
		if l.Wait == 0 { // a cron job must not take it for another host that does the work
			status = ExitFailed
		}
		return &End{status, api.Errorf(api.CodeTimeout, "clusteradm lock spaces",
			"lock %s was not given in time: %s", name, NotOpen(l.Space))}
	}
	if errors.Is(err, errTaken) {
		return &End{ExitTimeout, api.Errorf(api.CodeTimeout, "clusteradm lock show "+name, "lock %s was not given in time", name)}
	}
	return &End{ExitFailed, Explain(err)}
}
