package lockrun_test

import (
	"bufio"
	"errors"
	"io"
	"os/exec"
	"sync"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// interruptedJob prints "up" when all of its processes run, and anything else only after a fault.
// Each level has a further step that must not run: the script, its subshells, and the readers of
// pipes. Every process inherits a flock(1) lock, so the next job detects any survivor.
const interruptedJob = `
exec 9>section
flock -n 9 || echo "two jobs overlap"
step() { sh -c 'echo >&3; exec sleep 600'; echo "a subshell ran its next step" >&4; }
pipe() { step | sh -c 'echo >&3; read line; echo "a reader saw the end of its input" >&4'; }
exec 4>&1
{ pipe | pipe | pipe | pipe | pipe | pipe; } 3>&1 | { for i in 1 2 3 4 5 6 7 8 9 10 11 12; do read line; done; echo up; cat; }
echo "the script ran its next step"
`

// TestSignalEndsTheWholeJob sends signals to jobs that compete for one lock from two nodes.
func TestSignalEndsTheWholeJob(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 2)
	signals := []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP, syscall.SIGINT}
	total := testproc.Count(t, 36)
	var wg sync.WaitGroup
	for node := range 2 {
		wg.Go(func() {
			for i := node; i < total && !t.Failed(); i += 2 {
				interrupt(t, h.run(node+1, "a", "-q", "--", "sh", "-c", interruptedJob), signals[i%len(signals)])
			}
		})
	}
	wg.Wait()
	t.Logf("sent %d signals", total)
}

// interrupt starts cmd, sends it sig when the job is up, and checks how the job ends.
func interrupt(t *testing.T, cmd *exec.Cmd, sig syscall.Signal) {
	// A background shell or nohup may have started the tests with these signals ignored. A new
	// session has no terminal, from which the runner would expect the job to get SIGINT itself.
	env, err := exec.LookPath("env")
	cmd.Path, cmd.Args = env, append([]string{"env", "--default-signal=HUP,INT"}, cmd.Args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	stdout, perr := cmd.StdoutPipe()
	if err := errors.Join(err, perr, cmd.Start()); err != nil {
		t.Error(err)
		return
	}
	out := bufio.NewReader(stdout)
	first, _ := out.ReadString('\n')
	if err := cmd.Process.Signal(sig); err != nil {
		t.Error(err)
	}
	rest, _ := io.ReadAll(out)
	err = cmd.Wait()
	if got := first + string(rest); got != "up\n" || cmd.ProcessState.ExitCode() != 128+int(sig) {
		t.Errorf("signal %q: the job printed %q and lock run ended with: %v", sig, got, err)
	}
}
