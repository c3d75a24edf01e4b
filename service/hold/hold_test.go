package hold

import (
	"context"
	"errors"
	"net/netip"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/service/resource"
)

// This file fails to compile if a part of the API of release 0.2.0 disappears or changes its type.
// tools/api/check cannot detect that here, because apidiff does not follow an alias into another
// package.

var (
	_ = Holder{Dir: *new(string)}
	_ = Result{Exit: *new(int), TimedOut: *new(bool), Output: *new(string)}
	_ = Server{Name: *new(string), Args: []string{}, Env: []string{}, Log: *new(string)}

	_ = map[Holder]Result{}
	_ = map[Result]Holder{} // both types are comparable
)

var _ interface {
	Begin(context.Context, *exec.Cmd, []netip.Addr) error
	Holds(context.Context) error
	Run(context.Context, time.Duration, []string, ...string) (Result, error)
	Serve(context.Context, Server) error
	Await(context.Context, string, time.Duration) (Result, error)
	Quit(context.Context, string, time.Duration) (Result, error)
	End(context.Context) ([]int, error)
	Sweep(context.Context) ([]int, error)
	Ended() bool
} = Holder{}

var _ interface {
	Close()
	Ended() <-chan syscall.WaitStatus
	Alone() <-chan struct{}
	Left() []int
	Signal(syscall.Signal)
	End(time.Duration) ([]int, error)
} = (*Family)(nil)

var (
	_ func(string, []string, *syscall.ProcAttr) (*Family, error) = StartFamily
	_ func(context.Context, string, uint64) error                = Run
	_ func(string) string                                        = LeasePath
)

// releasedHolder is resource.Holder as a program written against release 0.2.0 implements it.
type releasedHolder interface {
	Run(context.Context, time.Duration, []string, ...string) (Result, error)
	Serve(context.Context, Server) error
	Await(context.Context, string, time.Duration) (Result, error)
	Quit(context.Context, string, time.Duration) (Result, error)
}

var (
	_ resource.Holder = releasedHolder(nil)
	_ releasedHolder  = resource.Holder(nil)
)

func TestErrLostMatchesTheErrorOfTheSupervisor(t *testing.T) {
	if _, err := (Holder{Dir: t.TempDir()}).Sweep(t.Context()); !errors.Is(err, ErrLost) {
		t.Errorf("Sweep without a cgroup returned %v, want ErrLost", err)
	}
}
