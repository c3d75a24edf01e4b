package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// clockProbe reads CLOCK_MONOTONIC through the vDSO and from the kernel in turn, until it has seen /lab/thawed.
const clockProbe = `python3 - <<'END'
import ctypes, os, time
libc, now = ctypes.CDLL(None), (ctypes.c_long * 2)()
def kernel():
    libc.syscall(228, 1, now)
    return now[0] + now[1] / 1e9
open("/lab/probing", "w").close()
last, thawed = 0, False
while not thawed:
    thawed = os.path.exists("/lab/thawed")
    before, vdso, after = kernel(), time.monotonic(), kernel()
    assert vdso >= last, f"the clock went back from {last} to {vdso}"
    assert before - 0.05 < vdso < after + 0.05, f"{vdso} is not between {before} and {after}"
    last = vdso
assert time.time() > 1e9, "the time of day is wrong"
END`

// A guest reads the monotonic clock without a system call, and that clock follows the kernel's through a pause.
func TestClockOfAGuest(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "strace", "python3")
	g := New(t).Boot(Config{Name: "n1", MemMB: 128})[0]
	testwait.Until(t, "only the time of day needs a system call", time.Minute, func() bool {
		calls := g.MustRun("strace -e trace=clock_gettime python3 -c 'import time; time.monotonic(); time.time()'")
		return strings.Contains(calls, "CLOCK_REALTIME") && !strings.Contains(calls, "CLOCK_MONOTONIC")
	})

	probe := g.Start(clockProbe)
	g.MustRun("until [ -e /lab/probing ]; do sleep 0.1; done")
	if err := g.Freeze(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
	if err := g.Thaw(); err != nil {
		t.Fatal(err)
	}
	g.MustRun("sleep 1; touch /lab/thawed")
	if out, err := probe.Wait(time.Minute); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
