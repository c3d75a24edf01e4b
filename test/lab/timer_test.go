package lab

import (
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A guest whose kernel has lost its timer signal continues.
func TestLostTimer(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "strace")
	l := New(t)
	g := l.Boot(Config{Name: "n1", MemMB: 128})[0]
	g.MustRun("true")

	// While strace is attached, the kernel's calls that arm the host's timer have no effect.
	tracer := l.Start(testproc.Spec{Name: "strace", Args: []string{"strace", "-p", strconv.Itoa(g.proc.PID()),
		"-e", "signal=none", "-e", "trace=timer_settime", "-e", "inject=timer_settime:retval=0"}})
	testwait.Until(t, "the kernel loses its timer", time.Minute, func() bool {
		return strings.Contains(tracer.Tail(4096), "INJECTED")
	})
	if err := tracer.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	_ = tracer.Wait(time.Minute) // strace ends by the signal

	if out, err := g.Start("sleep 2; sleep 2").Wait(time.Minute); err != nil {
		t.Fatalf("the guest's timers do not expire: %v: %s", err, out)
	}
}
