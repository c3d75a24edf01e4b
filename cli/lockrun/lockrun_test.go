package lockrun_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/cli"
	"github.com/blockhouse-san/blockhouse/cli/lockrun"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// commandEnv makes the test binary run as clusteradm with its arguments.
const commandEnv = "BLOCKHOUSE_TEST_CLUSTERADM"

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == reportInputArg {
		os.Exit(reportInput())
	}
	if os.Getenv(commandEnv) != "" || lockrun.IsKeeper(os.Args[1:]) {
		os.Exit(cli.Main("clusteradm", os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
	}
	goleak.VerifyTestMain(m)
}

const patience = time.Minute // test timeout; allows for a busy machine

// hosts is a set of nodes with their lock managers, and a directory that they share.
type hosts struct {
	*dlmtest.Cluster
	t   *testing.T
	dir string
}

func newHosts(t *testing.T, n int, opts ...dlmtest.Option) *hosts {
	t.Helper()
	h := &hosts{dlmtest.New(t, n, opts...), t, shortTempDir(t)}
	for i := range n {
		run := filepath.Join(h.dir, strconv.Itoa(i+1))
		if err := errors.Join(os.Mkdir(run, 0o700), os.Symlink(h.Socket(i+1), filepath.Join(run, dlm.SocketName))); err != nil {
			t.Fatal(err)
		}
	}
	return h
}

// shortTempDir returns a temporary directory that can hold sockets. The path of a socket is limited
// to 107 bytes, and the path of t.TempDir contains the test's name and a number of random length.
func shortTempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "run")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// run returns a "clusteradm lock run" command for a node, without starting it.
func (h *hosts) run(node int, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	h.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, os.Args[0], append([]string{"lock", "run"}, args...)...)
	cmd.Env = append(os.Environ(), commandEnv+"=1",
		"BLOCKHOUSE_SOCKET="+filepath.Join(h.dir, strconv.Itoa(node), "clusterd.sock"))
	// The race detector otherwise delays the exit of each process by a second.
	cmd.Env = append(cmd.Env, "GORACE="+os.Getenv("GORACE")+" atexit_sleep_ms=0")
	cmd.Dir = h.dir
	cmd.WaitDelay = patience
	return cmd
}

// ends runs cmd and returns its output and its exit status.
func (h *hosts) ends(cmd *exec.Cmd) (out, errs string, status int) {
	h.t.Helper()
	var o, e bytes.Buffer
	cmd.Stdout, cmd.Stderr = &o, &e
	err := cmd.Run()
	var x *exec.ExitError
	if err != nil && !errors.As(err, &x) {
		h.t.Fatal(err)
	}
	return o.String(), e.String(), cmd.ProcessState.ExitCode()
}

// pid waits for a command to write a PID to a file, and returns that PID.
func (h *hosts) pid(file string) (pid int) {
	h.t.Helper()
	testwait.Until(h.t, file+" is written", patience, func() bool {
		b, err := os.ReadFile(filepath.Join(h.dir, file))
		_, bad := fmt.Sscanf(string(b), "%d\n", &pid)
		return err == nil && bad == nil && strings.HasSuffix(string(b), "\n")
	})
	return pid
}

func lives(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(b), ") Z ")
}

// The command behaves as if it had been started without a lock.
func TestCommandRunsTransparently(t *testing.T) {
	t.Parallel()
	h := newHosts(t, 1)
	cmd := h.run(1, "a", "--", "sh", "-c", `cat; echo "$1 $BLOCKHOUSE_LOCK" >&2; exit 7`, "sh", "Ger\xe4t")
	cmd.Stdin = strings.NewReader("from standard input")
	if out, errs, status := h.ends(cmd); out != "from standard input" || errs != "Ger\xe4t a\n" || status != 7 {
		t.Errorf("it wrote %q and %q, and ended with %d", out, errs, status)
	}

	tokens := [2]int{}
	for i := range tokens {
		out, errs, status := h.ends(h.run(1, "a", "--wait", "0", "--", "sh", "-c", "echo $BLOCKHOUSE_LOCK_TOKEN"))
		if _, err := fmt.Sscan(out, &tokens[i]); err != nil || status != 0 {
			t.Fatalf("run %d wrote %q and %q, and ended with %d: %v", i, out, errs, status, err)
		}
	}
	if tokens[1] <= tokens[0] {
		t.Errorf("token %d comes after %d", tokens[1], tokens[0])
	}

	script := filepath.Join(h.dir, "plain")
	syscall.ForkLock.RLock() // a child that inherits the open file makes exec fail with ETXTBSY
	err := os.WriteFile(script, []byte("echo plain $1\n"), 0o755)
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatal(err)
	}
	if out, errs, status := h.ends(h.run(1, "a", "--", script, "script")); out != "plain script\n" || status != 0 {
		t.Errorf("a script without its first line wrote %q and %q, and ended with %d", out, errs, status)
	}
	if out, _, status := h.ends(h.run(1, "a", "--", "sh", "-c", "kill -9 $$")); out != "" || status != 137 {
		t.Errorf("a command that was killed ended with %d", status)
	}
}

// Errors are reported before anything runs, with an exit status that is distinct from the
// command's.
func TestInvalidInvocations(t *testing.T) {
	for _, c := range []struct {
		args   []string
		status int
		says   string
	}{
		{nil, 125, "missing NAME"},
		{[]string{"a"}, 125, "missing -- COMMAND"},
		{[]string{"a", "true"}, 125, "missing -- between the lock name and the command\nnext: clusteradm lock run a -- true"},
		{[]string{"a", "b", "--", "true"}, 125, `too many arguments before --: "b"`},
		{[]string{"--", "true"}, 125, "missing NAME"},
		{[]string{"", "--", "true"}, 125, "the lock name is empty"},
		{[]string{"a b", "--", "true"}, 125, "without spaces"},
		{[]string{"Ger\xe4t", "--", "true"}, 125, "another host may encode"},
		{[]string{"Gerät", "--", "true"}, 125, "another host may encode 'ä' differently"},
		{[]string{strings.Repeat("n", 65), "--", "true"}, 125, "has 65 characters: the maximum is 64"},
		{[]string{"a", "--", ""}, 125, "COMMAND is empty"},
		{[]string{"a", "--mode", "EXX", "--", "true"}, 125, `--mode "EXX": must be one of EX, PW, PR, CW, CR, NL`},
		{[]string{"a", "--wait", "10", "--", "true"}, 125, "missing unit"},
		{[]string{"a", "--wait", "-1s", "--", "true"}, 125, "--wait -1s: must not be negative"},
		{[]string{"a", "--weight", "1s", "--", "true"}, 125, "unknown flag: --weight"},
		{[]string{"a", "-o", "xml", "--", "true"}, 125, "unknown output format"},
		{[]string{"a", "--", "/nonexistent/program"}, 127, "command not found"},
		{[]string{"a", "--", "/etc/passwd"}, 126, "not executable"},
	} {
		var out, errs bytes.Buffer
		status := verbs.Run(t.Context(), "clusteradm", append([]string{"lock", "run"}, c.args...),
			verbs.IO{Out: &out, Err: &errs})
		if status != c.status || !strings.Contains(errs.String(), c.says) || out.Len() > 0 {
			t.Errorf("lock run %q: status %d, %q, %q", c.args, status, &errs, &out)
		}
	}

	h := newHosts(t, 1)
	for says, args := range map[string][]string{
		"lockspace name \"a/b\"": {"a", "--space", "a/b", "--", "true"},
		"connect: no such file or directory\nnext: systemctl status clusterd": {"a", "--socket", "/nonexistent/sock",
			"--", "true"},
	} {
		if out, errs, status := h.ends(h.run(1, args...)); status != 125 || !strings.Contains(errs, says) || out != "" {
			t.Errorf("lock run %q: status %d, %q, %q", args, status, errs, out)
		}
	}
}

// Without quorum, --wait 0 fails without waiting for --timeout.
func TestNoWaitFailsWithoutQuorum(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 1, dlmtest.Lease(1, 300*time.Millisecond))
	h.Cut(1)
	testwait.Until(h.t, "there is no quorum", patience, func() bool {
		_, errs, status := h.ends(h.run(1, "a", "--timeout", "10m", "--wait", "0", "--", "true"))
		return status == 125 && strings.Contains(errs, dlm.ErrNoLease.Error()) &&
			strings.HasSuffix(errs, "next: clusteradm status\n")
	})
}

// A run that waits for quorum reports the missing quorum immediately, and again when it times out.
func TestWaitReportsMissingQuorum(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 1, dlmtest.Lease(1, 300*time.Millisecond))
	h.Cut(1)
	why := dlm.ErrNoLease.Error() + "\nnext: clusteradm status\n"
	testwait.Until(h.t, "the quorum is named", patience, func() bool {
		_, errs, status := h.ends(h.run(1, "a", "--timeout", "2s", "--", "true"))
		return status == 125 && strings.HasPrefix(errs, "waiting for lock a: "+why) &&
			strings.HasSuffix(errs, "cannot take locks on this node: "+why)
	})
}

// A lockspace does not open while a fence is open. A waiting run prints the command that shows the
// reason, and keeps waiting.
func TestWaitReportsClosedLockspace(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 2)
	if _, errs, status := h.ends(h.run(2, "other", "--", "true")); status != 0 { // n2 shares the lockspace
		t.Fatalf("status %d, %q", status, errs)
	}
	h.Stop(2)
	h.Evict(2)
	const why = "lockspace jobs is not open on this node yet, and may be waiting for a fence\n" +
		"next: clusteradm lock spaces\n"

	said, err := os.Create(filepath.Join(h.dir, "said"))
	if err != nil {
		t.Fatal(err)
	}
	defer said.Close()
	patient := h.run(1, "a", "--", "true")
	patient.Stderr = said
	if err := patient.Start(); err != nil {
		t.Fatal(err)
	}
	_, errs, status := h.ends(h.run(1, "a", "--timeout", "10m", "--wait", "0", "--", "true"))
	if status != 125 || errs != "clusteradm: timed out waiting for lock a: "+why {
		t.Errorf("without a wait: status %d, %q", status, errs)
	}
	testwait.Until(h.t, "a wait ends with the reason", patience, func() bool {
		_, errs, status := h.ends(h.run(1, "a", "--wait", "200ms", "--", "true"))
		return status == 124 && strings.HasSuffix(errs, "timed out waiting for lock a: "+why)
	})
	testwait.Until(h.t, "who waits is told", patience, func() bool {
		b, _ := os.ReadFile(said.Name())
		return string(b) == "waiting for lock a: "+why
	})
	h.Fence(2)
	if err := patient.Wait(); err != nil {
		t.Errorf("after the fence: %v", err)
	}
}

// A waiting run prints the current holder, unless -q is given.
func TestWaitReportsHolder(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 2)
	first := h.run(1, "nightly", "--", "sh", "-c", "echo $$ >first; exec sleep 600")
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	h.pid("first")

	const has = "n1 has held it for "
	if _, errs, status := h.ends(h.run(2, "nightly", "--wait", "0", "--", "true")); status != 124 ||
		!strings.HasPrefix(errs, "clusteradm: timed out waiting for lock nightly: "+has) ||
		!strings.HasSuffix(errs, ": sh -c echo $$ >first; exec sleep 600\nnext: clusteradm lock show nightly\n") {
		t.Errorf("without a wait: status %d, %q", status, errs)
	}
	// --wait also limits the time to connect and to open the lockspace. Only a run that gets past both counts.
	testwait.Until(h.t, "a run asks for the lock", patience, func() bool {
		_, errs, status := h.ends(h.run(2, "nightly", "--wait", "200ms", "--", "true"))
		if strings.Contains(errs, "did not respond in time") || strings.Contains(errs, lockrun.NotOpen("jobs")) {
			return false
		}
		if status != 124 || !strings.HasPrefix(errs, "waiting for lock nightly: "+has) {
			t.Errorf("after a wait: status %d, %q", status, errs)
		}
		return true
	})
	if _, errs, status := h.ends(h.run(2, "nightly", "-q", "--wait", "0", "--", "true")); status != 124 || errs != "" {
		t.Errorf("with -q: status %d, %q", status, errs)
	}

	// A request that could share the lock, but is queued behind a conflicting request, reports that
	// request.
	reader := h.run(1, "shared", "--mode", "PR", "--", "sh", "-c",
		"echo $$ >reader; while ! test -e enough; do sleep 0.01; done")
	writer := h.run(1, "shared", "--", "true")
	if err := reader.Start(); err != nil {
		t.Fatal(err)
	}
	h.pid("reader")
	if err := writer.Start(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(h.t, "the writer is named", patience, func() bool {
		_, errs, _ := h.ends(h.run(2, "shared", "--mode", "PR", "--wait", "300ms", "--", "true"))
		return strings.HasPrefix(errs, "waiting for lock shared: n1 requested it ")
	})
	if err := errors.Join(os.WriteFile(filepath.Join(h.dir, "enough"), nil, 0o600), reader.Wait(), writer.Wait()); err != nil {
		t.Error(err)
	}

	// The holder also exits cleanly on a signal that its keeper forwards.
	second := h.run(2, "nightly", "--", "true")
	if err := second.Start(); err != nil {
		t.Fatal(err)
	}
	_, keeper := h.holder("nightly")
	if err := errors.Join(syscall.Kill(keeper, syscall.SIGTERM), second.Wait()); err != nil {
		t.Fatal(err)
	}
	exit := first.Wait()
	if first.ProcessState.ExitCode() != 128+15 {
		t.Errorf("the first one ended with %v", exit)
	}
}

// holder returns the node and the PID of a lock's holder.
func (h *hosts) holder(name string) (node string, pid int) {
	h.t.Helper()
	c, err := dlm.Open(h.t.Context(), h.Socket(1))
	if err != nil {
		h.t.Fatal(err)
	}
	defer c.Close()
	s, err := c.Space(h.t.Context(), "jobs")
	if err != nil {
		h.t.Fatal(err)
	}
	all, err := s.Holders(h.t.Context(), name)
	if err != nil || len(all) == 0 || all[0].Held == dlm.None {
		h.t.Fatalf("holders of %s: %+v, %v", name, all, err)
	}
	return all[0].Node, all[0].PID
}

// Whichever process is killed, no process of the job is alive when the next holder gets the lock.
func TestJobNeverRunsWithoutLock(t *testing.T) {
	for what, kill := range map[string]struct {
		kill   func(h *hosts, runner, keeper int) error
		status int // of the runner
	}{
		"the runner": {func(_ *hosts, runner, _ int) error { return syscall.Kill(runner, syscall.SIGKILL) }, -1},
		"the keeper": {func(_ *hosts, _, keeper int) error { return syscall.Kill(keeper, syscall.SIGKILL) }, 123},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			h := newHosts(t, 2)
			// Neither a separate session nor ignoring signals lets a process survive.
			first := h.run(1, "a", "--", "sh", "-c",
				`setsid sh -c 'trap "" TERM HUP; echo $$ >deep; while :; do sleep 0.01; done' & echo $$ >first; wait`)
			if err := first.Start(); err != nil {
				t.Fatal(err)
			}
			command, deep := h.pid("first"), h.pid("deep")
			next := h.run(2, "a", "--", "sh", "-c", `kill -0 $(cat first) || kill -0 $(cat deep) || echo alone`)
			out := make(chan string)
			go func() {
				b, _ := next.Output()
				out <- string(b)
			}()
			_, keeper := h.holder("a")

			if err := kill.kill(h, first.Process.Pid, keeper); err != nil {
				t.Fatal(err)
			}
			if s := <-out; s != "alone\n" {
				t.Errorf("the next one wrote %q", s)
			}
			if lives(command) || lives(deep) {
				t.Error("the command still runs")
			}
			exit := first.Wait()
			if first.ProcessState.ExitCode() != kill.status {
				t.Errorf("the runner ended with %v", exit)
			}
		})
	}
}

// The lock stays held for the processes that the command leaves behind.
func TestBackgroundProcessesKeepLock(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 1)
	first := h.run(1, "a", "--", "sh", "-c", `(while ! test -e enough; do sleep 0.01; done; echo late) & exit 3`)
	errs, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	if err != nil {
		t.Fatal(err)
	}
	defer errs.Close()
	var out bytes.Buffer
	first.Stdout, first.Stderr = &out, errs
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(h.t, "lock run reports that it keeps the lock", patience, func() bool {
		printed, _ := os.ReadFile(errs.Name())
		return bytes.Contains(printed, []byte("lock a is held until the processes that it started exit (pid "))
	})
	if _, _, status := h.ends(h.run(1, "a", "--wait", "0", "--", "true")); status != 124 {
		t.Errorf("somebody else has the lock: status %d", status)
	}
	if err := os.WriteFile(filepath.Join(h.dir, "enough"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	exit := first.Wait()
	if first.ProcessState.ExitCode() != 3 || out.String() != "late\n" {
		t.Errorf("lock run ended with %v and printed %q", exit, &out)
	}
}

// While a fence is open, unlocks do not complete either. The run must not wait for its unlock after
// the command has exited, because closing the fence may need an operator.
func TestACommandEndsWhileAFenceIsOpen(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 2)
	if _, errs, status := h.ends(h.run(2, "other", "--", "true")); status != 0 { // n2 shares the lockspace
		t.Fatalf("status %d, %q", status, errs)
	}
	first := h.run(1, "a", "--", "sh", "-c", "echo $$ >first; while ! test -e enough; do sleep 0.01; done; exit 7")
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	h.pid("first")
	h.Stop(2)
	h.Evict(2)
	testwait.Until(h.t, "the lockspace stands still", patience, func() bool {
		_, _, status := h.ends(h.run(1, "b", "--wait", "200ms", "--", "true"))
		return status != 0
	})
	if err := os.WriteFile(filepath.Join(h.dir, "enough"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	exit := first.Wait()
	if first.ProcessState.ExitCode() != 7 {
		t.Errorf("it ended with %v", exit)
	}
	h.Fence(2)
	if _, errs, status := h.ends(h.run(1, "a", "--", "true")); status != 0 {
		t.Errorf("the lock is not free: status %d, %q", status, errs)
	}
}
