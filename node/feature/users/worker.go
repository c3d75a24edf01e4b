package users

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Unlike the other workers, the web worker exits with its control process. It can do nothing
// without that process, and an upgrade therefore never leaves an old web worker running.

// workerState is what the handlers know about the web worker.
type workerState struct {
	pid atomic.Int32 // 0 if no worker is running
	// ready is the pid of the last worker that has begun to serve.
	ready atomic.Int32
	// responded is set by each heartbeat of the worker, and cleared by runWorker.
	responded atomic.Bool
	// report is nil while the console is disabled, and until a worker is ready or has failed repeatedly.
	report atomic.Pointer[report]
}

// How long a worker may be silent before it is replaced.
const (
	startupLimit   = time.Minute
	heartbeatLimit = 10 * webipc.Heartbeat
)

func (u *Users) workerReady(*call) (any, error) {
	u.worker.responded.Store(true)
	u.worker.ready.Store(u.worker.pid.Load())
	return api.Done{APIVersion: api.Version}, nil
}

// superviseWorker runs the web worker whenever the console is enabled, until ctx is canceled.
func (u *Users) superviseWorker(ctx context.Context) {
	if !u.awaitUsableState(ctx) {
		return
	}
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: 5 * time.Second}
	for u.awaitEnabled(ctx) {
		if u.Config.WebAddr() == "" {
			u.worker.report.Store(&report{})
			return
		}
		began := u.Clock.Now()
		err := u.runWorker(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		u.Log.Warn("cannot serve the web console; retrying", zap.Error(err))
		if u.Clock.Now().Sub(began) > time.Minute {
			backoff.Reset()
		}
		if backoff.Peek() >= 4*backoff.First { // one crash or a port that is just being released is not worth a report
			u.worker.report.Store(&report{Address: u.publicAddress(), Error: err.Error()})
		}
		_ = u.Clock.Sleep(ctx, backoff.Next()) // awaitEnabled checks ctx
	}
}

// awaitUsableState waits until the local cluster state may be used to verify logins. It returns
// false if ctx is canceled.
func (u *Users) awaitUsableState(ctx context.Context) bool {
	// The state that Raft has restored may be missing recent sessions, whose users would be sent to
	// the login page.
	for end := u.Clock.Now().Add(5 * time.Second); !u.CaughtUp() && u.Clock.Now() < end; {
		if u.Clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return false
		}
	}
	// Without quorum, the state is that of the last snapshot. After a crash, that snapshot may be
	// months old, and have users and passwords that were removed long ago.
	if u.CaughtUp() || u.Config.WebAddr() == "" {
		return true
	}
	if log := u.Raft.Stats(); log.Last <= log.Snapshot {
		return true
	}
	if u.enabled() {
		u.worker.report.Store(&report{Address: u.publicAddress(), Error: "the node has had no quorum since it started, " +
			"so it does not know the present users; the console starts when quorum returns"})
		defer u.worker.report.Store(nil)
	}
	for !u.CaughtUp() {
		if u.Clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return false
		}
	}
	return true
}

// awaitEnabled waits until the console is enabled. It returns false if ctx is canceled.
func (u *Users) awaitEnabled(ctx context.Context) bool {
	for ctx.Err() == nil {
		_, _, changed := u.Cluster().Changed()
		if u.enabled() {
			return true
		}
		u.worker.report.Store(nil)
		u.unrecorded.clear()
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return false
}

// runWorker runs one worker process. It returns nil when the console is disabled or ctx is canceled.
func (u *Users) runWorker(ctx context.Context) error {
	if key := u.Config.WebConflict(); key != "" { // the console must not take the port while its owner restarts
		return fmt.Errorf("open the port of the web console: %s is already used by %s", u.Config.WebAddr(), key)
	}
	uid, gid, err := workerAccount(u.Config.Web.User)
	if err != nil {
		return err
	}
	dir := filepath.Join(u.Config.RunDir, "web")
	stopServer, err := u.listenForWorker(dir, uid, gid)
	if err != nil {
		return fmt.Errorf("set up the socket of the web worker: %w", err)
	}
	defer stopServer()
	cmd, input, err := startWorker(u.Binary, u.Config.WebAddr(), dir)
	if err != nil {
		return err
	}
	u.worker.pid.Store(int32(cmd.Process.Pid))
	u.Log.Info("started the web worker", zap.Int("pid", cmd.Process.Pid), zap.String("address", u.Config.WebAddr()))
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // cmd.ProcessState has the result
	}()
	defer func() {
		if r := u.worker.report.Load(); r != nil && r.Error == "" {
			u.worker.report.Store(nil) // a new link must wait for the next worker
		}
		_ = input.Close() // the worker then finishes its responses and exits
		select {
		case <-exited:
		case <-ctx.Done(): // a tiebreak may be waiting for this member to close
		case <-time.After(2 * time.Second):
		}
		_ = cmd.Process.Kill() // it may already have exited
		<-exited
		u.worker.pid.Store(0)
	}()

	var sent []byte
	var silent time.Duration // counts polls, so that a pause of this process is not blamed on the worker
	for u.enabled() {
		message, state, err := u.workerSettings(ctx, uid, gid)
		if err != nil || ctx.Err() != nil {
			return err
		}
		if !bytes.Equal(message, sent) {
			_ = input.SetWriteDeadline(time.Now().Add(time.Second)) // a pipe always supports deadlines
			if _, err := input.Write(message); err != nil {
				return fmt.Errorf("send the settings to the web worker: %w", err)
			}
			sent = message
		}
		poll, limit := 50*time.Millisecond, startupLimit
		if u.worker.ready.Load() == u.worker.pid.Load() {
			poll, limit = time.Second, heartbeatLimit
			u.worker.report.Store(state)
		}
		if silent += poll; u.worker.responded.Swap(false) {
			silent = 0
		} else if silent > limit {
			return fmt.Errorf("the web worker has not responded for %v", limit)
		}
		select {
		case <-exited:
			return fmt.Errorf("the web worker exited (%v); the node's log has the reason", cmd.ProcessState)
		case <-ctx.Done():
			return nil
		case <-time.After(poll):
		}
	}
	return nil
}

// workerSettings returns the encoded settings of the worker, and the report of a worker that has them.
func (u *Users) workerSettings(ctx context.Context, uid, gid int) ([]byte, *report, error) {
	own, accepted := u.hosts()
	pair, certificate, err := u.certificates.current(ctx, own, u.now())
	if err != nil {
		return nil, nil, err
	}
	message, err := json.Marshal(webipc.Settings{UID: uid, GID: gid,
		LogLevel: u.Config.Log.Level, LogFormat: u.Config.Log.Format, Cluster: u.Identity.Get().Cluster, Node: u.Self().Node,
		Hosts: accepted, Cert: pair.cert, Key: pair.key})
	return message, &report{Address: u.publicAddress(), Certificate: certificate, Overdue: pair.overdue()}, err
}

// workerAccount returns the identity of the worker, given the value of web.user.
func workerAccount(name string) (uid, gid int, err error) {
	if os.Geteuid() != 0 {
		return os.Geteuid(), os.Getegid(), nil
	}
	var account *user.User
	if name != "" {
		account, err = user.Lookup(name)
	} else if account, err = user.Lookup("blockhouse-web"); err != nil {
		account, err = user.Lookup("nobody")
	}
	if err != nil {
		return 0, 0, fmt.Errorf("find the account of the web worker (web.user): %w", err)
	}
	uid, uidErr := strconv.Atoi(account.Uid)
	gid, gidErr := strconv.Atoi(account.Gid)
	if uidErr != nil || gidErr != nil || uid == 0 || gid == 0 {
		return 0, 0, fmt.Errorf("invalid account %s for the web worker: neither its user nor its group may be root",
			account.Username)
	}
	return uid, gid, nil
}

// listenForWorker serves the worker's socket in dir, and returns a function that stops it.
func (u *Users) listenForWorker(dir string, uid, gid int) (func(), error) {
	path := filepath.Join(dir, webipc.SocketName)
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700), os.Chmod(dir, 0o711)); err != nil {
		return nil, err
	}
	ln, err := sockname.Listen(path, sockname.Private)
	if err != nil {
		return nil, err
	}
	if err := os.Chown(path, uid, gid); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	srv := &http.Server{Handler: http.HandlerFunc(u.serveWorker), ConnContext: httpapi.Local,
		ReadHeaderTimeout: httpapi.RequestTimeout, MaxHeaderBytes: 64 << 10, ErrorLog: zap.NewStdLog(u.Log.Named("web"))}
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			u.Log.Error("the server for the web worker failed", zap.Error(err))
		}
	})
	return func() {
		_ = srv.Close() // fails only if the socket is already closed
		wg.Wait()
	}, nil
}

// startWorker opens the console's port and starts the worker in dir. It returns the worker's
// standard input. Only the worker keeps the port open.
func startWorker(binary localnode.Binary, address, dir string) (*exec.Cmd, *os.File, error) {
	ln, err := net.Listen("tcp", address)
	if err != nil {
		return nil, nil, fmt.Errorf("open the port of the web console: %w", err)
	}
	defer ln.Close()
	port, err := ln.(*net.TCPListener).File()
	if err != nil {
		return nil, nil, fmt.Errorf("pass the port to the web worker: %w", err)
	}
	defer port.Close()
	stdin, input, err := os.Pipe()
	if err != nil {
		return nil, nil, fmt.Errorf("create the pipe to the web worker: %w", err)
	}
	defer stdin.Close()
	cmd, err := run.Program{Path: binary.Running(), Args: []string{os.Args[0], "worker", "web"}, Dir: dir,
		Env: workerEnvironment(binary.Environ()), Stdin: stdin, Stdout: binary.Stderr(), Stderr: binary.Stderr(),
		Files: []*os.File{port},
		Group: run.NewSession}.Start() // the session of the control process has a raised priority
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("start the web worker: %w", err), input.Close())
	}
	return cmd, input, nil
}

// workerEnvironment returns the variables that concern the worker. Others may contain secrets.
func workerEnvironment(all []string) []string {
	return slices.DeleteFunc(all, func(variable string) bool {
		return !slices.ContainsFunc([]string{"BLOCKHOUSE_", "GODEBUG=", "GORACE=", "GOTRACEBACK=", "JOURNAL_STREAM=", "TZ="},
			func(prefix string) bool { return strings.HasPrefix(variable, prefix) })
	})
}
