package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// counting is a script that increments a counter in a file and prints the new value. Without a
// lock, concurrent runs would lose increments. The script records a violation if another run is
// active, or if a run with a later lock token has already executed. It replaces its files by
// renaming, because a run that is killed during a redirection would leave the file empty.
const counting = `
flock -n -E 99 section sh -c '
	test "$BLOCKHOUSE_LOCK_TOKEN" -gt "$(cat token)" || echo "token $BLOCKHOUSE_LOCK_TOKEN after $(cat token)" >>broken
	echo $BLOCKHOUSE_LOCK_TOKEN >next.token && mv next.token token
	n=$(($(cat count) + 1))
	sleep 0.0$((n % 10))
	echo $n >next.$n && mv next.$n count && echo $n'
test $? != 99 || echo "two at a time" >>broken
`

// lockRuns runs commands under one lock on all nodes.
type lockRuns struct {
	t   *testing.T
	c   *cluster.Cluster
	dir string

	mu      sync.Mutex
	running map[int]bool // lock run processes, by PID
	seen    map[int]bool // counter values that were printed
	killed  int          // runs that did not complete
}

// run runs a command under the lock on a node and returns its output.
func (r *lockRuns) run(ctx context.Context, n *cluster.Node, command string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(cluster.Bin(r.t), "clusteradm"), "lock", "run", "counter", "--wait",
		"1m", "--", "sh", "-c", command)
	cmd.Dir, cmd.Env = r.dir, append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(n.Run, "clusterd.sock"))
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &errs, 10*time.Second
	if err := cmd.Start(); err != nil {
		return "", err
	}
	r.mu.Lock()
	r.running[cmd.Process.Pid] = true
	r.mu.Unlock()
	err := cmd.Wait()
	r.mu.Lock()
	delete(r.running, cmd.Process.Pid)
	r.mu.Unlock()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, &errs)
	}
	return out.String(), err
}

// count runs the counting script until the given number of runs have completed.
func (r *lockRuns) count(ctx context.Context, n *cluster.Node, times int) {
	for times > 0 && ctx.Err() == nil {
		out, err := r.run(ctx, n, counting)
		sum, bad := strconv.Atoi(strings.TrimSpace(out))
		r.mu.Lock()
		switch {
		case err != nil || bad != nil:
			r.killed++
		case r.seen[sum]:
			r.t.Errorf("%s reached the count %d, which another run had also reached", n.Name, sum)
		default:
			r.seen[sum] = true
			times--
		}
		r.mu.Unlock()
		if err != nil {
			time.Sleep(50 * time.Millisecond) // the node may be down
		}
	}
}

// sums returns the number of completed runs.
func (r *lockRuns) sums() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.seen)
}

// killOne kills the lock run process whose turn it is, or in an even turn its child, the keeper.
func (r *lockRuns) killOne(turn int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.running) == 0 {
		return
	}
	pid := slices.Sorted(maps.Keys(r.running))[turn/2%len(r.running)]
	if turn%2 == 0 {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
		if keeper, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
			pid = keeper
		}
	}
	_ = syscall.Kill(pid, syscall.SIGKILL)
}

// TestLockRun checks that commands on three nodes exclude each other under a lock while processes
// and nodes are killed. Finally it pauses a node.
func TestLockRun(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	r := &lockRuns{t: t, c: c, dir: t.TempDir(), running: map[int]bool{}, seen: map[int]bool{}}
	target := c.Nodes[0].OpenTarget(t.Context(), "disks")
	if _, err := api.Post[api.LUN](t.Context(), c.Leader().API(), api.PathLUNs,
		api.LUNCreate{Target: target, Volume: "v", Size: 1 << 20, Replicas: 1, Node: c.Nodes[0].Name, LUN: -1}); err != nil {
		t.Fatal(err)
	}
	r.contend(testproc.Count(t, 30))
	allOnline(c, c.Leader()) // a node that was reset may still be rejoining
	r.freeze()
}

// TestLockRunWithoutLUNs uses a cluster without LUNs, so no target can confirm the fence of a
// machine that lost power. That machine's lock is held until an operator confirms the fence.
func TestLockRunWithoutLUNs(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestLockRun
	t.Parallel()
	c := cluster.New(t, 3).Up()
	r := &lockRuns{t: t, c: c, dir: t.TempDir(), running: map[int]bool{}, seen: map[int]bool{}}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	lost := c.Nodes[2]
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = r.run(ctx, lost, "touch first; exec sleep 240")
	}()
	c.Wait("the command runs", time.Minute, func() (bool, string) {
		_, err := os.Stat(filepath.Join(r.dir, "first"))
		return err == nil, fmt.Sprint(err)
	})
	lost.PowerCut()
	next := make(chan string, 1)
	go func() {
		out, err := r.run(ctx, c.Nodes[1], "echo mine")
		next <- fmt.Sprint(out, err)
	}()
	c.Wait("its fence is open", time.Minute, func() (bool, string) {
		s, err := c.Nodes[0].Status()
		return err == nil && len(s.Fences) > 0, fmt.Sprint(err)
	})
	select {
	case got := <-next:
		t.Fatalf("before the fence the next one ended with %q", got)
	case <-time.After(3 * time.Second):
	}
	if out, err := c.Nodes[0].Command(ctx, "clusteradm fence_manual n3 --yes-i-reset-it n3"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got := <-next; got != "mine\n<nil>" {
		t.Errorf("the next one ended with %q", got)
	}
	<-ended
}

// contend runs counting commands under one lock while it kills commands, lock managers and nodes,
// including the leader. No increment may be lost, and no two commands may overlap.
func (r *lockRuns) contend(total int) {
	t, c := r.t, r.c
	t.Helper()
	for _, name := range []string{"count", "token"} {
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte("0\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	limit := 4*time.Minute + time.Duration(total)*time.Second
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()

	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() { r.count(ctx, c.Nodes[i%3], (total+5)/6) })
	}
	// Each kill stalls all commands briefly, so wait for a few increments before the next kill.
	for turn, next := 1, 0; next < total && ctx.Err() == nil; turn++ {
		testwait.Until(t, "the counter advances", limit, func() bool { return r.sums() >= next || ctx.Err() != nil })
		next = r.sums() + 3
		switch turn % 8 {
		default:
			r.killOne(turn)
		case 3:
			if p, err := c.Nodes[turn%3].Worker(ipc.Locks); err == nil {
				_ = syscall.Kill(p.PID, syscall.SIGKILL)
			}
		case 5:
			n := c.Leader()
			n.PowerCut()
			n.Start()
		}
	}
	wg.Wait()

	if b, err := os.ReadFile(filepath.Join(r.dir, "broken")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the lock did not keep them apart: %s, %v", b, err)
	}
	b, err := os.ReadFile(filepath.Join(r.dir, "count"))
	sum, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || len(r.seen) < total || sum < len(r.seen) || sum > len(r.seen)+r.killed {
		t.Errorf("they counted to %d: %d of %d runs came to their end, and %d did not, %v", sum, len(r.seen), total,
			r.killed, err)
	}
	t.Logf("PROOF %d runs, and %d that were killed", len(r.seen), r.killed)
}

// freeze pauses a node's processes and has a target fence the node immediately. The command on that
// node must be killed when the lease expires, without any notification, and the next command may
// start only after that.
func (r *lockRuns) freeze() {
	t := r.t
	t.Helper()
	leader := r.c.Leader()
	n := r.c.Nodes[1] // the first node serves the target
	if n == leader {
		n = r.c.Nodes[2]
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	first := make(chan error)
	go func() {
		_, err := r.run(ctx, n, `trap "" TERM; echo $$ >pid; mv pid first; while :; do sleep 0.01; done`)
		first <- err
	}()
	r.c.Wait("the command runs", time.Minute, func() (bool, string) {
		_, err := os.Stat(filepath.Join(r.dir, "first"))
		return err == nil, fmt.Sprint(err)
	})

	n.Signal(syscall.SIGSTOP)
	_, err := api.Post[api.Done](ctx, leader.API(), api.PathFenceRun, api.FenceRun{Node: n.Name, Confirm: n.Name})
	if err != nil {
		t.Error(err)
	}
	out, err := r.run(ctx, leader, "kill -0 $(cat first) || echo alone")
	if out != "alone\n" || err != nil {
		t.Errorf("the next one wrote %q, %v", out, err)
	}
	var x *exec.ExitError
	if err := <-first; !errors.As(err, &x) || x.ExitCode() != 123 ||
		!strings.Contains(err.Error(), "this node is no longer a cluster member") {
		t.Errorf("the first one ended with %v", err)
	}
	n.PowerCut()
}
