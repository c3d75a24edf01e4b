package proctree_test

import (
	"bufio"
	"io"
	"os/exec"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/system/proctree"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// In each pipeline the writer comes long before its reader in the order of the tree, so the reader
// would see the end of its input if processes were signaled one by one.
const pipelines = `
exec 4>&1
for i in 1 2 3; do
	{ for j in 1 2 3 4 5 6 7 8; do sleep 600 >/dev/null & done; echo; exec sleep 600; } |
		sh -c '(read line; echo up; read line; echo "a reader ran its next step" >&4); :' &
done
wait
echo "the script ran its next step"
`

func TestNoProcessReactsToTheDeathOfAnother(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	signalPipelines(t, func(shell int, sig syscall.Signal) ([]proctree.Process, error) {
		return proctree.Signal(func(p proctree.Process) bool { return p.PID == shell }, sig)
	})
}

// This test signals all children of the test binary, so no test of the package may be parallel.
func TestNoDescendantReactsToTheDeathOfAnother(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	signalPipelines(t, func(_ int, sig syscall.Signal) ([]proctree.Process, error) {
		return proctree.SignalDescendants(sig)
	})
}

// signalPipelines starts the script pipelines, and checks that signal ends all of it at once.
func signalPipelines(t *testing.T, signal func(shell int, sig syscall.Signal) ([]proctree.Process, error)) {
	t.Helper()
	for _, sig := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		for range 10 {
			cmd := exec.Command("sh", "-c", pipelines)
			stdout, err := cmd.StdoutPipe()
			if err == nil {
				err = cmd.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			out := bufio.NewReader(stdout)
			for range 3 {
				if line, err := out.ReadString('\n'); line != "up\n" {
					t.Errorf("the script printed %q: %v", line, err)
				}
			}
			if _, err := signal(cmd.Process.Pid, sig); err != nil {
				t.Error(err)
			}
			rest, _ := io.ReadAll(out) // the pipe ends when every process has exited
			if err := cmd.Wait(); err == nil || len(rest) > 0 {
				t.Fatalf("signal %q: the script printed %q and ended with %v", sig, rest, err)
			}
		}
	}
}
