package lockrun_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
	"github.com/blockhouse-san/blockhouse/internal/system/proctree"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// job is a lock run in the background.
type job struct {
	*exec.Cmd
	script int // script is the PID of the command.
	stderr bytes.Buffer
}

// startJob starts a job under lock "a" on node 1. After the commands in prelude, the job waits for
// the file "enough" and exits with status 7.
func (h *hosts) startJob(prelude string) *job {
	h.t.Helper()
	j := &job{Cmd: h.run(1, "a", "--", "bash", "-c",
		prelude+"\necho $$ >script; while ! test -e enough; do sleep 0.05; done; exit 7")}
	j.Stderr = &j.stderr
	if err := j.Start(); err != nil {
		h.t.Fatal(err)
	}
	j.script = h.pid("script")
	return j
}

// finish lets the job of startJob exit.
func (h *hosts) finish() {
	h.t.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, "enough"), nil, 0o600); err != nil {
		h.t.Fatal(err)
	}
}

func (j *job) wantEnd(t *testing.T, status int, message string) {
	t.Helper()
	err := j.Wait()
	if j.ProcessState.ExitCode() != status || !strings.Contains(j.stderr.String(), message) {
		t.Errorf("lock run ended with %v and printed %q; want status %d and %q", err, &j.stderr, status, message)
	}
	if lives(j.script) {
		t.Error("the command still runs")
	}
}

// killSupervisors kills the runner, the keeper and the script so that none of them can clean up.
func (j *job) killSupervisors(t *testing.T) {
	t.Helper()
	script, _ := proctree.Read(j.script)
	all := []int{j.Process.Pid, script.Parent, j.script}
	if script.Parent <= 1 {
		t.Fatal("the script has no keeper")
	}
	for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for _, pid := range all {
			if err := syscall.Kill(pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
				t.Fatal(err)
			}
		}
	}
}

// TestLockOutlastsKilledSupervisors kills everything that "pkill -9 -f" could match. The processes
// that remain have left the session and have dropped one or both marks of the job.
func TestLockOutlastsKilledSupervisors(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const children = `
closeall='for fd in /proc/$$/fd/*; do fd=${fd##*/}; [ $fd -gt 2 ] && eval "exec $fd>&-"; done'
setsid env -i sh -c 'echo $$ >no-variable; exec sleep 600' &
setsid bash -c "$closeall"'; env -i sh -c "echo \$\$ >unmarked; exec sleep 600" & echo $$ >no-descriptor; wait' &`
	for _, managerDown := range []bool{false, true} {
		t.Run(fmt.Sprintf("manager down=%v", managerDown), func(t *testing.T) {
			t.Parallel()
			h := newHosts(t, 2)
			first := h.startJob(children)
			left := []int{h.pid("no-variable"), h.pid("no-descriptor"), h.pid("unmarked")}
			if managerDown {
				h.Stop(1)
			}
			first.killSupervisors(t)
			if managerDown {
				h.Start(1)
			}

			if _, errs, status := h.ends(h.run(2, "a", "--", "true")); status != 0 {
				t.Errorf("the lock was not released: status %d, %q", status, errs)
			}
			for i, pid := range left {
				if lives(pid) {
					t.Errorf("another node got the lock while process %d of the job was running", i)
					_ = syscall.Kill(pid, syscall.SIGKILL)
				}
			}
			_ = first.Wait()
		})
	}
}

// TestKeeperDoesNotMatchTheJob checks that "pkill -f" with the job's name spares the keeper.
func TestKeeperDoesNotMatchTheJob(t *testing.T) {
	t.Parallel()
	h := newHosts(t, 1)
	j := h.startJob("")
	keeper := h.awaitHolder("a").PID
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", keeper)); string(b) != "clusteradm\x00lock\x00keep\x00" {
		t.Errorf("the keeper's arguments are %q: %v", b, err)
	}
	h.finish()
	j.wantEnd(t, 7, "")
}

// TestJobSurvivesRestartOfLockManager restarts the manager after a crash and after a planned stop.
func TestJobSurvivesRestartOfLockManager(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHosts(t, 2)
	j := h.startJob("")
	before := h.awaitHolder("a")
	for _, stop := range []func(int){h.Stop, h.Leave} {
		stop(1)
		h.Start(1)
		testwait.Until(h.t, "the keeper has resumed the lock", patience, func() bool {
			now := h.holders("a")
			return len(now) == 1 && now[0].PID == before.PID && now[0].Token == before.Token
		})
		testwait.Until(h.t, "the other node is refused the lock", patience, func() bool {
			_, _, status := h.ends(h.run(2, "a", "--wait", "0", "--", "true"))
			if status == 0 {
				t.Fatal("two nodes hold the lock")
			}
			return status == 124
		})
	}
	h.finish()
	j.wantEnd(t, 7, "")
	if _, errs, status := h.ends(h.run(2, "a", "--", "true")); status != 0 {
		t.Errorf("the lock was not released: status %d, %q", status, errs)
	}
}

// awaitHolder waits until a lock has one holder, and returns it.
func (h *hosts) awaitHolder(name string) dlm.Holder {
	h.t.Helper()
	var all []dlm.Holder
	testwait.Until(h.t, "lock "+name+" has a holder", patience, func() bool {
		all = h.holders(name)
		return len(all) == 1 && all[0].Held != dlm.None
	})
	return all[0]
}

// holders returns the holders of a lock, or nil while a node does not respond.
func (h *hosts) holders(name string) []dlm.Holder {
	h.t.Helper()
	c, err := dlm.Open(h.t.Context(), h.Socket(1))
	if err != nil {
		return nil
	}
	defer c.Close()
	all, _ := c.Holders(h.t.Context(), "jobs", name)
	return all
}

// TestJobEndsWhileLockManagerIsDown checks that the next manager releases the lock of such a job.
func TestJobEndsWhileLockManagerIsDown(t *testing.T) {
	t.Parallel()
	h := newHosts(t, 2)
	j := h.startJob("")
	h.Stop(1)
	h.finish()
	j.wantEnd(t, 7, "")
	h.Start(1)
	if _, errs, status := h.ends(h.run(2, "a", "--", "true")); status != 0 {
		t.Errorf("the lock was not released: status %d, %q", status, errs)
	}
}

// TestJobIsKilledIfLockCannotBeResumed covers each limit on surviving a restart.
func TestJobIsKilledIfLockCannotBeResumed(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	t.Run("the lease expires", func(t *testing.T) {
		t.Parallel()
		h := newHosts(t, 1, dlmtest.Lease(1, 10*time.Second)) // a busy machine must not miss a renewal earlier
		j := h.startJob("")
		h.Stop(1)
		j.wantEnd(t, 123, "the node lease expired")
	})
	t.Run("the node was evicted", func(t *testing.T) {
		t.Parallel()
		h := newHosts(t, 2)
		j := h.startJob("")
		h.Kill(1)
		h.Heal(1)
		h.Start(1)
		j.wantEnd(t, 123, dlm.ErrJobUnknown.Error())
	})
	t.Run("clusterd stops", func(t *testing.T) {
		t.Parallel()
		h := newHosts(t, 1)
		j := h.startJob("")
		release, err := jobfile.Revoke(filepath.Join(filepath.Dir(h.Socket(1)), "n1", jobfile.Name))
		if err != nil {
			t.Fatal(err)
		}
		defer release()
		j.wantEnd(t, 123, "clusterd is stopping")
	})
}

// TestLocksThatCannotBeSaved makes each save fail, as it does on a full filesystem.
func TestLocksThatCannotBeSaved(t *testing.T) {
	t.Parallel()
	block := func(h *hosts) {
		if err := os.Mkdir(filepath.Join(filepath.Dir(h.Socket(1)), "n1", "jobs.json.new"), 0o700); err != nil {
			h.t.Fatal(err)
		}
	}
	t.Run("a release is permanent", func(t *testing.T) {
		t.Parallel()
		h := newHosts(t, 2)
		j := h.startJob("")
		block(h)
		h.finish()
		j.wantEnd(t, 7, "")
		if _, errs, status := h.ends(h.run(2, "a", "--", "true")); status != 0 {
			t.Errorf("the lock was not released: status %d, %q", status, errs)
		}
		if b, err := os.ReadFile(filepath.Join(filepath.Dir(h.Socket(1)), "n1", "jobs.json")); err != nil ||
			bytes.Contains(b, []byte(`"job":`)) {
			t.Errorf("the next manager would restore the lock from %s: %v", b, err)
		}
	})
	t.Run("a new lock ends with its connection", func(t *testing.T) {
		t.Parallel()
		h := newHosts(t, 1)
		block(h)
		j := h.startJob("")
		h.Stop(1)
		j.wantEnd(t, 123, "warning: lock a: the lock could not be saved")
	})
}

func TestWarningIfJobCannotBeRegistered(t *testing.T) {
	t.Parallel()
	h := newHosts(t, 1)
	path := filepath.Join(filepath.Dir(h.Socket(1)), "n1", jobfile.Name)
	if err := errors.Join(os.Remove(path), os.Symlink(path, path)); err != nil {
		t.Fatal(err)
	}
	if _, errs, status := h.ends(h.run(1, "a", "--", "true")); status != 0 ||
		!strings.Contains(errs, "cannot register the job") {
		t.Errorf("status %d, %q", status, errs)
	}
}

func TestLowLimitOnOpenFiles(t *testing.T) {
	t.Parallel()
	h := newHosts(t, 1)
	cmd := h.run(1, "a", "--", "true")
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `ulimit -n 50 && exec "$@"`, "sh"}, cmd.Args...)
	if _, errs, status := h.ends(cmd); status != 0 {
		t.Errorf("status %d, %q", status, errs)
	}
}
