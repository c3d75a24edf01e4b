package hold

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

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/internal/floating"
	"github.com/blockhouse-san/blockhouse/internal/leasefile"
)

// The files of a holder, in the folder of its service.
const (
	socketName = "hold"
	endedName  = "ended"  // nothing is left of what this holder had
	leaseName  = ".lease" // of the node, in the folder above: no service is called so
)

const (
	// look is how often the lease is looked at.
	look = 50 * time.Millisecond
	// grace is what an action gets between SIGTERM and SIGKILL when its time is over.
	grace = 5 * time.Second
	// killTime is how long an end waits for the dead.
	killTime = 3 * time.Second
	// maxOutput of an action is kept, the last of it.
	maxOutput = 4096
)

// request is one line to a holder.
type request struct {
	Do        string        `json:"do"` // run, end, hello or answer; serve, await or quit
	Args      []string      `json:"args,omitempty"`
	Env       []string      `json:"env,omitempty"`
	Timeout   time.Duration `json:"timeout_ns,omitempty"`
	Addresses []netip.Addr  `json:"addresses,omitempty"` // of hello: that go with the lease
	Name      string        `json:"name,omitempty"`      // of a server
	Log       string        `json:"log,omitempty"`       // file to which a server writes
}

// reply is the line that answers it.
type reply struct {
	Result
	Left  []int  `json:"left,omitempty"`
	Error string `json:"error,omitempty"`
}

// Result is how an action ended.
type Result struct {
	Exit     int    `json:"exit"` // 128 + the signal that ended it
	TimedOut bool   `json:"timed_out,omitempty"`
	Output   string `json:"output,omitempty"` // its tail, of both streams
}

type holder struct {
	dir  string
	root *os.Root // dir as it was: another holder may have one of that name by now
	tree *tree
	in   *cgroup // of what it runs; nil: there is none
	drop func(netip.Addr) error

	journal *journal

	mu        sync.Mutex // guards all below, and the start of each action
	addresses []netip.Addr
	over      bool // everything is being ended: nothing may begin
	servers   map[string]*server
}

// Run is the holder's process, for a service that was begun in that incarnation of the node. It
// returns when the service has ended, by word or with the lease.
func Run(ctx context.Context, dir string, incarnation uint64) error {
	// Its worker ends it, or the lease: what it holds must not go on without it. Signals that were ignored
	// would be so in all that it starts, too, and no init script could end its daemon.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGPIPE)
	t, err := newTree()
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("hold %s: %w", dir, err)
	}
	defer root.Close()
	lease, err := leasefile.Open(filepath.Join(filepath.Dir(dir), leaseName))
	if err != nil {
		return err
	}
	defer func() { _ = lease.Close() }() // the process ends with it
	in, err := newCgroup(root, filepath.Base(dir))
	if err != nil {
		return err
	}
	if in != nil {
		defer in.f.Close()
	}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, socketName), Net: "unix"})
	if err != nil {
		return fmt.Errorf("hold %s: %w", dir, err)
	}
	ln.SetUnlinkOnClose(false) // by then the path may be the next holder's

	h := &holder{dir: dir, root: root, tree: t, in: in, drop: floating.Drop, journal: newJournal(filepath.Base(dir), os.Stderr),
		servers: map[string]*server{}}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { t.reap(done) })
	ended := make(chan struct{})
	wg.Go(func() { h.serve(ln, ended) })
	err = h.watch(ctx, lease, incarnation, ended)
	if err == nil { // else it stays, and says that a holder was lost
		_ = root.Remove(socketName) // or the folder is gone
	}
	_ = ln.Close()
	close(done)
	wg.Wait()
	return err
}

// watch ends the service with the lease, or waits until it was ended.
func (h *holder) watch(ctx context.Context, lease *leasefile.Lease, incarnation uint64, ended <-chan struct{}) error {
	tick := time.NewTicker(look)
	defer tick.Stop()
	for {
		select {
		case <-ended:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if (env.Real{}).Now() < lease.End(incarnation) || fault.Off(fault.ServiceEndsWithLease) {
			continue
		}
		if left, err := h.end(); err == nil && len(left) == 0 {
			return nil
		} // else again: nobody else does it
	}
}

// end takes the addresses away, kills everything, and notes that nothing is left.
func (h *holder) end() ([]int, error) {
	h.mu.Lock()
	h.over = true
	addresses := h.addresses
	h.mu.Unlock()
	var errs []error
	for _, a := range addresses { // first: clients go where the service will be
		errs = append(errs, h.drop(a))
	}

	left, err := h.tree.end(killTime)
	if err == nil && len(left) == 0 && h.in != nil { // who has left the tree, and not the cgroup
		left, err = endCgroup(context.Background(), h.in.dir, killTime)
	}
	if err := errors.Join(append(errs, err)...); err != nil || len(left) > 0 {
		return left, err
	}
	err = h.root.WriteFile(endedName, nil, 0o600)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // of a folder that is gone nobody asks
		return nil, fmt.Errorf("note that nothing is left: %w", err)
	}
	return nil, nil
}

func (h *holder) serve(ln *net.UnixListener, ended chan<- struct{}) {
	var once sync.Once
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go func() { // it ends with the process, which has nothing else to do then
			defer c.Close()
			var q request
			if json.NewDecoder(c).Decode(&q) != nil {
				return
			}
			left := make(chan struct{}) // who asked waits no more
			go func() {
				defer close(left)
				_, _ = io.Copy(io.Discard, c) // nothing more is said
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
				err = h.begin(q)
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
			_ = json.NewEncoder(c).Encode(r) // who asked may be gone
			if q.Do == "end" && err == nil && len(r.Left) == 0 {
				once.Do(func() { close(ended) })
			}
		}()
	}
}

// plain undoes what a daemon of the cluster has and a service must not inherit.
const plain = `umask 022; ulimit -Sn 1024; { echo 0 >/proc/self/oom_score_adj; } 2>/dev/null; exec "$@"`

// run executes one action, for as long as the client waits for it.
func (h *holder) run(q request, left <-chan struct{}) (Result, error) {
	if len(q.Args) == 0 {
		return Result{}, errors.New("nothing to run")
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

// start begins a program of the service. h.mu is held.
func (h *holder) start(q request, out *os.File) (int, <-chan syscall.WaitStatus, error) {
	if h.over {
		return 0, nil, errors.New("the service has ended")
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return 0, nil, err
	}
	defer null.Close()

	sys := &syscall.SysProcAttr{Setsid: true}
	if h.in != nil {
		sys.UseCgroupFD, sys.CgroupFD = true, int(h.in.f.Fd())
	}
	argv := append([]string{"/bin/sh", "-c", plain, "sh"}, q.Args...)
	return h.tree.start(argv, &syscall.ProcAttr{Dir: "/", Env: q.Env,
		Files: []uintptr{null.Fd(), out.Fd(), out.Fd()}, Sys: sys})
}

func resultOf(ws syscall.WaitStatus) Result {
	if ws.Signaled() {
		return Result{Exit: 128 + int(ws.Signal())}
	}
	return Result{Exit: ws.ExitStatus()}
}

// await waits for an action, and ends its process group when its time is over, or nobody waits.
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
			left = nil // SIGKILL has its time
		case <-t.C:
		}
		late = true
		_ = syscall.Kill(-pid, next.sig) // its leader is not collected yet, or has just ended
	}
	return <-ended, late
}
