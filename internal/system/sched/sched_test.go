package sched

import (
	"bytes"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestRaiseAndUndo(t *testing.T) {
	testproc.NeedRoot(t, "to raise its priority")
	if err := Nice(-5); err != nil {
		t.Fatal(err)
	}
	// The getpriority system call returns 20 - nice.
	if p, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err != nil || p != 25 {
		t.Fatalf("nice -5 reads as %d, %v", p, err)
	}
	if err := Normal(); err != nil {
		t.Fatal(err)
	}
	if p, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err != nil || p != 20 {
		t.Fatalf("normal reads as %d, %v", p, err)
	}
}

func TestStartedProcessHasSlack(t *testing.T) {
	runtime.LockOSThread() // the slack is per thread
	defer runtime.UnlockOSThread()
	before, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command("cat", "/proc/self/timerslack_ns")
	var out bytes.Buffer
	c.Stdout = &out
	if err := Start(c); err != nil {
		t.Fatal(err)
	}
	if err := c.Wait(); err != nil {
		t.Fatal(err)
	}
	if s := strings.TrimSpace(out.String()); s != "1000000" {
		t.Errorf("the timers of a worker may be %s ns late", s)
	}
	if after, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || after != before {
		t.Errorf("the thread that started it had a slack of %d ns, and now %d, %v", before, after, err)
	}
}

// Nice also raises the priority of the session, but only if the process is the session leader.
func TestTheOwnSessionIsRaised(t *testing.T) {
	const childEnv = "BLOCKHOUSE_TEST_NICE"
	if os.Getenv(childEnv) != "" {
		if err := Nice(-7); err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(autogroup)
		t.Log(string(b), err)
		return
	}
	testproc.NeedRoot(t, "to raise its priority")
	// The file is empty for a process that is still in the session of init.
	if _, err := os.Stat(autogroup); err != nil {
		t.Fatalf("this test needs a kernel with CONFIG_SCHED_AUTOGROUP: %v", err)
	}
	for _, leads := range []bool{true, false} {
		c := exec.Command(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
		c.Env, c.SysProcAttr = append(os.Environ(), childEnv+"=1"), &syscall.SysProcAttr{Setsid: leads}
		if out, err := c.CombinedOutput(); err != nil || strings.Contains(string(out), "nice -7") != leads {
			t.Errorf("it leads its session: %v: %v: %s", leads, err, out)
		}
	}
}
