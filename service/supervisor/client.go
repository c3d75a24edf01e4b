package supervisor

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

// Holder is the worker's handle to a service supervisor. Dir is the directory of the service, below
// the directory that contains the lease file.
type Holder struct{ Dir string }

// ErrLost means that a supervisor is gone without having recorded that no process is left. The
// supervisor was killed, and the processes of its service may still run untracked.
var ErrLost = errors.New("the service supervisor was killed, so processes of the service may still be running")

// errExpired is the reason why a supervisor exits without a request from the worker.
var errExpired = errors.New("the node's lease expired, so the service supervisor killed the service")

// LeasePath returns the path of the node's lease file for the supervisors in subdirectories of dir.
func LeasePath(dir string) string { return filepath.Join(dir, leaseName) }

// Begin starts a supervisor with cmd, which must call Run with the same directory. Begin removes
// the previous contents of the directory, which belong to a service that has stopped.
func (h Holder) Begin(ctx context.Context, cmd *exec.Cmd, addresses []netip.Addr) error {
	if err := errors.Join(os.RemoveAll(h.Dir), os.MkdirAll(h.Dir, 0o700)); err != nil {
		return fmt.Errorf("start the service supervisor: %w", err)
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setsid = true // the supervisor outlives its parent
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the service supervisor: %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }() // runs until the service stops, possibly long after Begin
	for {
		_, err := h.send(ctx, request{Do: "hello", Addresses: addresses})
		if err == nil {
			return nil
		}
		select {
		case err := <-ended:
			return fmt.Errorf("start the service supervisor: it exited immediately: %w",
				errors.Join(err, ctx.Err(), h.removeSocket()))
		case <-ctx.Done():
			_ = cmd.Process.Kill() // it supervises nothing yet
			killed := <-ended
			return fmt.Errorf("start the service supervisor: %w", errors.Join(err, ctx.Err(), killed, h.removeSocket()))
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// removeSocket removes the socket of a supervisor that exited before it ran anything. Otherwise End
// would interpret the socket as a lost supervisor, and the service would be stuck until the node is
// fenced.
func (h Holder) removeSocket() error {
	if err := os.Remove(filepath.Join(h.Dir, socketName)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// SetAddresses replaces the addresses that the supervisor removes when the lease expires.
func (h Holder) SetAddresses(ctx context.Context, addresses []netip.Addr) error {
	_, err := h.send(ctx, request{Do: "hello", Addresses: addresses})
	return err
}

// Holds returns nil if the supervisor responds. Without a supervisor, nothing stops the service
// when the lease expires.
func (h Holder) Holds(ctx context.Context) error {
	_, err := h.send(ctx, request{Do: "answer"})
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return ErrLost
	case err != nil && h.Ended():
		return errExpired
	}
	return err
}

// Run makes the supervisor execute an action. args is the program with its arguments, and env is
// its complete environment. The action is terminated when the timeout expires or ctx is done.
func (h Holder) Run(ctx context.Context, timeout time.Duration, env []string, args ...string) (Result, error) {
	r, err := h.send(ctx, request{Do: "run", Args: args, Env: env, Timeout: timeout})
	if errors.Is(err, errNoReply) { // for example, the program waits in the kernel and ignores SIGKILL
		return Result{Exit: 128 + int(syscall.SIGKILL), TimedOut: true}, nil
	}
	_, masker := SplitSecrets(env) // a supervisor of release 0.2.0 does not mask
	r.Output = masker.Mask(r.Output)
	return r.Result, err
}

// Server is a process that keeps running for as long as its service runs.
type Server struct {
	Name string // unique within the service
	Args []string
	Env  []string // the complete environment
	Log  string   // file to which its output is appended
}

// Serve starts a server. The supervisor does not restart the server when it exits.
func (h Holder) Serve(ctx context.Context, s Server) error {
	_, err := h.send(ctx, request{Do: "serve", Name: s.Name, Args: s.Args, Env: s.Env, Log: s.Log})
	return err
}

// Await waits up to limit for a server to exit and returns its exit status. Result.TimedOut means
// that the server is still running.
func (h Holder) Await(ctx context.Context, name string, limit time.Duration) (Result, error) {
	r, err := h.send(ctx, request{Do: "await", Name: name, Timeout: limit})
	return r.Result, err
}

// Quit is like Await, but first sends SIGTERM to the server.
func (h Holder) Quit(ctx context.Context, name string, limit time.Duration) (Result, error) {
	r, err := h.send(ctx, request{Do: "quit", Name: name, Timeout: limit})
	return r.Result, err
}

// End kills all processes of the service and returns the PIDs of those that survive. The supervisor
// exits after the last process. End returns ErrLost if the supervisor is gone and did not exit
// cleanly.
func (h Holder) End(ctx context.Context) (left []int, err error) {
	if h.Ended() {
		return nil, nil
	}
	r, err := h.send(ctx, request{Do: "end"})
	switch {
	case err == nil:
		return r.Left, nil
	case h.Ended(): // the lease expired at the same moment
		return nil, nil
	case errors.Is(err, os.ErrNotExist): // a supervisor listens before it runs anything
		return nil, nil
	case errors.Is(err, syscall.ECONNREFUSED):
		return nil, ErrLost
	}
	return nil, err
}

// Sweep uses the service's cgroup to kill the processes that a killed supervisor left behind. It
// returns ErrLost if the service had no cgroup. A process that was moved out of the cgroup, as
// su(1) does with its children, survives. Sweep is therefore only for services that never move
// processes.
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

// Ended reports whether the last supervisor recorded that no process of the service is left.
func (h Holder) Ended() bool {
	_, err := os.Stat(filepath.Join(h.Dir, endedName))
	return err == nil
}

// replyTime is how long a supervisor may take to reply, in addition to the timeout of the request.
var replyTime = grace + 30*time.Second

// errNoReply is the error of a request that has exceeded its timeout and replyTime.
var errNoReply = errors.New("timed out waiting for a reply")

func (h Holder) send(ctx context.Context, q request) (r reply, err error) {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(h.Dir, socketName))
	if err != nil {
		return r, fmt.Errorf("send a request to the service supervisor: %w", err)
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
		return r, fmt.Errorf("send a request to the service supervisor: %w", errors.Join(err, context.Cause(ctx)))
	}
	if r.Error != "" {
		return r, errors.New(r.Error)
	}
	return r, nil
}
