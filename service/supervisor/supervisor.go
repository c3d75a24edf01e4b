package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// These are the files of a supervisor, in the directory of its service.
const (
	socketName = "hold"
	endedName  = "ended"  // marks that no process of this supervisor is left
	leaseName  = ".lease" // the node's lease, in the parent directory; not a valid service name
)

const (
	// leasePollInterval is the interval at which the supervisor polls the lease.
	leasePollInterval = 50 * time.Millisecond
	// grace is the time between SIGTERM and SIGKILL for an action that has timed out.
	grace = 5 * time.Second
	// killTime is how long the supervisor waits for killed processes to exit.
	killTime = 3 * time.Second
	// maxOutput is how many bytes are kept from the end of an action's output.
	maxOutput = 4096
)

// request is a request to a supervisor, sent as one line of JSON.
type request struct {
	Do        string        `json:"do"` // run, end, hello or answer; serve, await or quit
	Args      []string      `json:"args,omitempty"`
	Env       []string      `json:"env,omitempty"`
	Timeout   time.Duration `json:"timeout_ns,omitempty"`
	Addresses []netip.Addr  `json:"addresses,omitempty"` // for hello: removed when the lease expires
	Name      string        `json:"name,omitempty"`      // name of a server
	Log       string        `json:"log,omitempty"`       // file to which a server writes
}

// reply is the response to a request, sent as one line of JSON.
type reply struct {
	Result
	Left  []int  `json:"left,omitempty"`
	Error string `json:"error,omitempty"`
}

// Result is the outcome of an action.
type Result struct {
	Exit     int    `json:"exit"` // exit code, or 128 + the fatal signal
	TimedOut bool   `json:"timed_out,omitempty"`
	Output   string `json:"output,omitempty"` // tail of stdout and stderr
}

type supervisor struct {
	dir    string
	root   *os.Root // the original dir; another supervisor may have recreated that path
	tree   *tree
	cgroup *cgroup // the service's cgroup, or nil
	drop   func(netip.Addr) error

	journal *journal

	mu        sync.Mutex // guards the fields below and the start of each action
	addresses []netip.Addr
	stopping  bool // the service is being killed, so no process may start
	servers   map[string]*server
}

// Run is the main function of the supervisor process, for a service that was started in the given
// incarnation of the node. It returns when the service has been stopped, either on request or
// because the lease expired.
func Run(ctx context.Context, dir string, incarnation uint64) error {
	// Only the worker or lease expiry may stop the supervisor, because the service must not run
	// unsupervised. The signals are caught instead of ignored, because children inherit ignored
	// signals, and an init script could then not stop its daemon.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGPIPE)
	t, err := newTree()
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("start the service supervisor in %s: %w", dir, err)
	}
	defer root.Close()
	lease, err := leasefile.Open(filepath.Join(filepath.Dir(dir), leaseName))
	if err != nil {
		return err
	}
	defer func() { _ = lease.Close() }() // the process is about to exit
	in, err := newCgroup(root, filepath.Base(dir))
	if err != nil {
		return err
	}
	ln, err := sockname.Listen(filepath.Join(dir, socketName), sockname.Private)
	if err != nil {
		return fmt.Errorf("start the service supervisor in %s: %w", dir, err)
	}
	ln.SetUnlinkOnClose(false) // by then the path may belong to the next supervisor

	h := &supervisor{dir: dir, root: root, tree: t, cgroup: in, drop: dropAddress,
		journal: newJournal(filepath.Base(dir), os.Stderr),
		servers: map[string]*server{}}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { t.reap(done) })
	ended := make(chan struct{})
	wg.Go(func() { h.serve(ln, ended) })
	err = h.watch(ctx, lease, incarnation, ended)
	if err == nil { // otherwise the socket remains as the sign of a lost supervisor
		_ = root.Remove(socketName) // fails if the directory is gone
	}
	_ = ln.Close()
	close(done)
	wg.Wait()
	return err
}

// dropAddress removes an address from this node, also if it is in the namespace of a NAS service.
// nfsd runs in the kernel, so it would go on answering after the service's processes are killed.
func dropAddress(a netip.Addr) error {
	return errors.Join(nashost.At(a).Disconnect(), floatingip.Drop(a))
}

// watch kills the service when the lease expires. It returns when the service has been killed,
// either for that reason or on request.
func (h *supervisor) watch(ctx context.Context, lease *leasefile.Lease, incarnation uint64, ended <-chan struct{}) error {
	tick := time.NewTicker(leasePollInterval)
	defer tick.Stop()
	for {
		select {
		case <-ended:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if (env.Real{}).Now() < lease.End(incarnation) || mutation.Off(mutation.ServiceEndsWithLease) {
			continue
		}
		if left, err := h.end(); err == nil && len(left) == 0 {
			return nil
		} // otherwise retry, because no other process will
	}
}

// end removes the service's addresses, kills all its processes, and records that none is left. It
// returns the PIDs of any survivors.
func (h *supervisor) end() ([]int, error) {
	h.mu.Lock()
	h.stopping = true
	addresses := h.addresses
	h.mu.Unlock()
	var errs []error
	for _, a := range addresses { // first, so that clients reach the service's next node
		errs = append(errs, h.drop(a))
	}

	left, err := h.tree.end(killTime)
	if err == nil && len(left) == 0 && h.cgroup != nil { // processes that left the tree but not the cgroup
		left, err = endCgroup(context.Background(), h.cgroup.dir, killTime)
	}
	if err := errors.Join(append(errs, err)...); err != nil || len(left) > 0 {
		return left, err
	}
	err = h.root.WriteFile(endedName, nil, 0o600)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a removed directory needs no marker
		return nil, fmt.Errorf("record that all processes of the service have exited: %w", err)
	}
	return nil, nil
}

func (h *supervisor) serve(ln *net.UnixListener, ended chan<- struct{}) {
	var once sync.Once
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go func() { // runs at most until the process exits
			defer c.Close()
			var q request
			if json.NewDecoder(c).Decode(&q) != nil {
				return
			}
			left := make(chan struct{}) // closed when the client disconnects
			go func() {
				defer close(left)
				_, _ = io.Copy(io.Discard, c) // the client sends nothing more
			}()
			var r reply
			var err error
			switch q.Do {
			case "hello":
				h.mu.Lock()
				h.addresses = q.Addresses
				h.mu.Unlock()
			case "answer":
			case "run":
				r.Result, err = h.run(q, left)
			case "serve":
				err = h.startServer(q)
			case "await", "quit":
				r.Result, err = h.await(q, left)
			case "end":
				r.Left, err = h.end()
			default:
				err = fmt.Errorf("unknown request %q", q.Do)
			}
			if err != nil {
				r.Error = err.Error()
			}
			_ = json.NewEncoder(c).Encode(r) // the client may be gone
			if q.Do == "end" && err == nil && len(r.Left) == 0 {
				once.Do(func() { close(ended) })
			}
		}()
	}
}

// resetWrapper is a shell wrapper that resets the process attributes which a service must not
// inherit from the cluster's daemons.
const resetWrapper = `umask 022; ulimit -Sn 1024; { echo 0 >/proc/self/oom_score_adj; } 2>/dev/null; exec "$@"`

// run executes one action, for as long as the client waits for it.
func (h *supervisor) run(q request, left <-chan struct{}) (Result, error) {
	if len(q.Args) == 0 {
		return Result{}, errors.New("run action: the command is empty")
	}
	var masker Masker
	q.Env, masker = SplitSecrets(q.Env)
	out, w, err := newOutput(h.journal, masker)
	if err != nil {
		return Result{}, fmt.Errorf("run %s: %w", q.Args[0], err)
	}
	h.mu.Lock()
	pid, ended, err := h.start(q, w)
	h.mu.Unlock()
	_ = w.Close() // the action has its own descriptor, and nothing was written through this one
	if err != nil {
		return Result{}, err
	}
	ws, late := await(pid, ended, q.Timeout, left)
	r := resultOf(ws)
	r.TimedOut, r.Output = late, out.finish()
	return r, nil
}

// start starts a process of the service. The caller holds h.mu.
func (h *supervisor) start(q request, out *os.File) (int, <-chan syscall.WaitStatus, error) {
	pid, ended, err := h.startOnce(q, out)
	if h.cgroup != nil && (errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ENODEV)) { // systemd has just removed the cgroup
		return h.startOnce(q, out)
	}
	return pid, ended, err
}

func (h *supervisor) startOnce(q request, out *os.File) (int, <-chan syscall.WaitStatus, error) {
	if h.stopping {
		return 0, nil, errors.New("cannot start a process: the service is being stopped")
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return 0, nil, err
	}
	defer null.Close()

	sys := &syscall.SysProcAttr{Setsid: true}
	if h.cgroup != nil {
		f, err := h.cgroup.open()
		if err != nil {
			return 0, nil, err
		}
		defer f.Close()
		sys.UseCgroupFD, sys.CgroupFD = true, int(f.Fd())
	}
	argv := append([]string{"/bin/sh", "-c", resetWrapper, "sh"}, q.Args...)
	return h.tree.start(argv, &syscall.ProcAttr{Dir: "/", Env: q.Env,
		Files: []uintptr{null.Fd(), out.Fd(), out.Fd()}, Sys: sys})
}

func resultOf(ws syscall.WaitStatus) Result {
	if ws.Signaled() {
		return Result{Exit: 128 + int(ws.Signal())}
	}
	return Result{Exit: ws.ExitStatus()}
}

// await waits for an action to exit. It terminates the action's process group if the limit expires
// or the client disconnects.
func await(pid int, ended <-chan syscall.WaitStatus, limit time.Duration, left <-chan struct{}) (
	ws syscall.WaitStatus, late bool) {
	for _, next := range []struct {
		wait time.Duration
		sig  syscall.Signal
	}{{limit, syscall.SIGTERM}, {grace, syscall.SIGKILL}} {
		t := time.NewTimer(next.wait)
		select {
		case ws := <-ended:
			t.Stop()
			return ws, late
		case <-left:
			t.Stop()
			left = nil // wait the full grace period before SIGKILL
		case <-t.C:
		}
		late = true
		_ = syscall.Kill(-pid, next.sig) // the group leader is not reaped yet, or has just exited
	}
	return <-ended, late
}
