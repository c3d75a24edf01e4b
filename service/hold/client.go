package hold

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// Holder is one as its worker sees it: the folder of a service, below that of the lease.
type Holder struct{ Dir string }

// ErrLost tells that a holder is gone, and has not said that nothing is left: it was killed, and
// what it held lives on, nobody knows where.
var ErrLost = errors.New("the process that held the service was killed: nobody knows what still runs")

// LeasePath is where holders below a folder look for the node's lease.
func LeasePath(dir string) string { return filepath.Join(dir, leaseName) }

// Begin starts a holder by a command that calls Run with the same folder. What lay in the folder
// is of a service that has ended.
func (h Holder) Begin(ctx context.Context, cmd *exec.Cmd, addresses []netip.Addr) error {
	if err := errors.Join(os.RemoveAll(h.Dir), os.MkdirAll(h.Dir, 0o700)); err != nil {
		return fmt.Errorf("begin to hold a service: %w", err)
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setsid = true // it outlives who starts it
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("begin to hold a service: %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }() // until the service ends: nobody waits for that here
	for {
		_, err := h.ask(ctx, request{Do: "hello", Addresses: addresses})
		if err == nil {
			return nil
		}
		select {
		case err := <-ended:
			return fmt.Errorf("begin to hold a service: it ended at once: %w", errors.Join(err, ctx.Err(), h.removeSocket()))
		case <-ctx.Done():
			_ = cmd.Process.Kill() // it holds nothing yet
			killed := <-ended
			return fmt.Errorf("begin to hold a service: %w", errors.Join(err, ctx.Err(), killed, h.removeSocket()))
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// removeSocket removes the socket of a holder that exited before it ran anything. End would take
// that socket for the sign of a lost holder, and the service would be stuck until the node is fenced.
func (h Holder) removeSocket() error {
	if err := os.Remove(filepath.Join(h.Dir, socketName)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// SetAddresses replaces the addresses that the holder removes when the lease expires.
func (h Holder) SetAddresses(ctx context.Context, addresses []netip.Addr) error {
	_, err := h.ask(ctx, request{Do: "hello", Addresses: addresses})
	return err
}

// Holds is nil if the holder answers. Without it nobody ends the service with the lease.
func (h Holder) Holds(ctx context.Context) error {
	_, err := h.ask(ctx, request{Do: "answer"})
	if errors.Is(err, syscall.ECONNREFUSED) {
		return ErrLost
	}
	return err
}

// Run has an action done: a program, its arguments and all of its environment. It is ended when
// the timeout is over, or ctx.
func (h Holder) Run(ctx context.Context, timeout time.Duration, env []string, args ...string) (Result, error) {
	r, err := h.ask(ctx, request{Do: "run", Args: args, Env: env, Timeout: timeout})
	if errors.Is(err, errNoReply) { // for example, the program waits in the kernel and ignores SIGKILL
		return Result{Exit: 128 + int(syscall.SIGKILL), TimedOut: true}, nil
	}
	_, masker := SplitSecrets(env) // a holder of release 0.2.0 does not mask
	r.Output = masker.Mask(r.Output)
	return r.Result, err
}

// Server is a program that stays for as long as its service runs.
type Server struct {
	Name string // in the service
	Args []string
	Env  []string // all of it
	Log  string   // file to which its output is added
}

// Serve starts a server. Nobody starts it again when it ends.
func (h Holder) Serve(ctx context.Context, s Server) error {
	_, err := h.ask(ctx, request{Do: "serve", Name: s.Name, Args: s.Args, Env: s.Env, Log: s.Log})
	return err
}

// Await waits for the end of a server, and says how it ended; TimedOut: it still runs.
func (h Holder) Await(ctx context.Context, name string, limit time.Duration) (Result, error) {
	r, err := h.ask(ctx, request{Do: "await", Name: name, Timeout: limit})
	return r.Result, err
}

// Quit is Await that asks the server to end before, by SIGTERM.
func (h Holder) Quit(ctx context.Context, name string, limit time.Duration) (Result, error) {
	r, err := h.ask(ctx, request{Do: "quit", Name: name, Timeout: limit})
	return r.Result, err
}

// End kills everything, and gives the pids of what does not end. The holder ends with the last of
// it. ErrLost: there is no holder, and it has not ended in order.
func (h Holder) End(ctx context.Context) (left []int, err error) {
	if h.Ended() {
		return nil, nil
	}
	r, err := h.ask(ctx, request{Do: "end"})
	switch {
	case err == nil:
		return r.Left, nil
	case h.Ended(): // with the lease, at the same moment
		return nil, nil
	case errors.Is(err, os.ErrNotExist): // it listens before it runs anything
		return nil, nil
	case errors.Is(err, syscall.ECONNREFUSED):
		return nil, ErrLost
	}
	return nil, err
}

// Sweep ends what a holder has left that was killed, by its cgroup; ErrLost: it had none. Whoever was moved
// out of that, as su(1) does with whom it starts, lives on: it is for services that do no such thing.
func (h Holder) Sweep(ctx context.Context) (left []int, err error) {
	dir, err := os.ReadFile(filepath.Join(h.Dir, cgroupName))
	if errors.Is(err, os.ErrNotExist) {
		return nil, ErrLost
	}
	if err == nil {
		left, err = endCgroup(ctx, string(dir), killTime)
	}
	if err != nil || len(left) > 0 {
		return left, err
	}
	return nil, os.WriteFile(filepath.Join(h.Dir, endedName), nil, 0o600)
}

// Ended tells whether the last holder has said that nothing is left.
func (h Holder) Ended() bool {
	_, err := os.Stat(filepath.Join(h.Dir, endedName))
	return err == nil
}

// replyTime is how long a holder may take to reply, in addition to the timeout of the request.
var replyTime = grace + 30*time.Second

// errNoReply is the error of a request that has exceeded its timeout and replyTime.
var errNoReply = errors.New("it did not reply in time")

func (h Holder) ask(ctx context.Context, q request) (r reply, err error) {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(h.Dir, socketName))
	if err != nil {
		return r, fmt.Errorf("ask the holder of a service: %w", err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeoutCause(ctx, q.Timeout+replyTime, errNoReply)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	if err = json.NewEncoder(c).Encode(q); err == nil {
		err = json.NewDecoder(c).Decode(&r)
	}
	if err != nil {
		return r, fmt.Errorf("ask the holder of a service: %w", errors.Join(err, context.Cause(ctx)))
	}
	if r.Error != "" {
		return r, errors.New(r.Error)
	}
	return r, nil
}
