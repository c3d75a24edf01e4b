package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/control"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestLockRunAcrossRestarts keeps one job running while clusterd is restarted in each possible way,
// and then stops the node permanently. Only an operator could fence a node in this cluster, so the
// waiting job gets the lock only if that stop is still reported as clean.
func TestLockRunAcrossRestarts(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestLockRun
	t.Parallel()
	// A busy machine can take 10 s to start a process. With this lease a killed worker has 15 s
	// and a stopped node has 36 s. The test never waits for the 36 s to pass.
	c := cluster.New(t, 3, cluster.Config("[lease]\nttl = \"15s\"\nrenew = \"300ms\"")).Up()
	r := &lockRuns{t: t, c: c, dir: t.TempDir(), running: map[int]bool{}}
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	n, other := c.Nodes[2], c.Nodes[0]

	first, second := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := r.run(ctx, n, "exec flock section sh -c 'touch started; exec sleep 480'")
		first <- err
	}()
	c.Wait("the job runs", 2*time.Minute, func() (bool, string) {
		_, err := os.Stat(filepath.Join(r.dir, "started"))
		return err == nil, fmt.Sprint(err)
	})
	resumed := func(after string) {
		t.Helper()
		c.Wait("the job holds its lock after "+after, time.Minute, func() (bool, string) {
			if len(first) > 0 {
				t.Fatalf("the job ended after %s: %v", after, <-first)
			}
			out, err := other.Command(ctx, "clusteradm lock run counter --wait 0 -- true")
			if err == nil {
				t.Fatalf("another node got the lock after %s", after)
			}
			return strings.Contains(out, n.Name+" has held it") && strings.Contains(out, ", pid "), out
		})
	}

	n.Stop()
	n.Start()
	resumed("a stop and a start")
	n.Replace()
	n.Start()
	resumed("a restart of the control process")
	worker, err := n.Worker(ipc.Locks)
	if err == nil {
		err = syscall.Kill(worker.PID, syscall.SIGKILL)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Wait("the locks worker is gone", time.Minute, func() (bool, string) { return !worker.Alive(), "" })
	resumed("a crash of the locks worker")

	go func() {
		_, err := r.run(ctx, other, "flock -n section true")
		second <- err
	}()
	n.Stop()
	// SIGTERM makes the process that waits for the next start complete the stop at once.
	c.Wait("the stop is deferred", time.Minute, func() (bool, string) {
		worker, err = n.Worker(control.FinishStopWorker)
		return err == nil && worker.Alive(), fmt.Sprint(err)
	})
	if err := syscall.Kill(worker.PID, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	var exit *exec.ExitError
	if err := <-first; !errors.As(err, &exit) || exit.ExitCode() != 123 {
		t.Errorf("after a stop without a start, the job ended with: %v", err)
	}
	if err := <-second; err != nil {
		t.Errorf("the next job: %v", err)
	}
	if f := fenceEvents(t, other, n.Name, "fenced"); len(f) != 1 || !strings.Contains(f[0].Evidence, "stopped in order") {
		t.Errorf("the fence history has %s", cluster.JSON(f))
	}
}
