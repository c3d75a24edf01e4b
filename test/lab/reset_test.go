package lab

import (
	"errors"
	"os"
	"testing"
	"time"
)

// abortNextReset makes the next reset of the lab's running guests end with SIGABRT. A kernel resets
// itself by executing its starter, so a script takes that path and the harness gets another.
func abortNextReset(t *testing.T, l *Lab) {
	t.Helper()
	old := l.starter
	l.starter += ".next"
	if err := errors.Join(os.Rename(old, l.starter), os.WriteFile(old, []byte("#!/bin/sh\nkill -ABRT $$\n"), 0o755)); err != nil {
		t.Fatal(err)
	}
}

// AwaitReset completes every kind of reset during which the kernel aborts.
func TestAbortedReset(t *testing.T) {
	t.Parallel()
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	g := l.Boot(Config{Name: "n1", MemMB: 128, Links: []Link{{Bridge: br, CIDR: "10.99.0.11/24"}}})[0]
	const bootID = "cat /proc/sys/kernel/random/boot_id"
	for i, reset := range []string{
		"modprobe softdog soft_margin=1; exec 3>/dev/watchdog1",
		"echo b >/proc/sysrq-trigger",
		"busybox reboot -f",
	} {
		before, kernel := g.MustRun(bootID), g.proc
		abortNextReset(t, l)
		pending := g.Start(reset + "; sleep 600")
		if err := g.AwaitReset(DefaultTimeout); err != nil {
			t.Fatalf("%s: %v", reset, err)
		}
		if g.proc == kernel {
			t.Fatalf("%s: the kernel did not abort", reset)
		}
		if _, err := pending.Wait(time.Second); !errors.Is(err, ErrReset) {
			t.Errorf("%s: the running command returned %v, want %v", reset, err, ErrReset)
		}
		if g.MustRun(bootID) == before {
			t.Errorf("%s: the boot ID has not changed", reset)
		}
		g.MustRun("busybox ping -c 1 " + br.IP())
		if n := len(resetLine.FindAllString(g.Console(), -1)); n != i+1 {
			t.Errorf("%s: the console shows %d resets, want %d", reset, n, i+1)
		}
	}
}

// AwaitReset does not take another end of the kernel for a reset, even after an earlier reset.
func TestEndWithoutReset(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{"panic": panicScript, "poweroff": "busybox poweroff -f"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := New(t).Boot(Config{Name: "n1", MemMB: 128})[0]
			g.Start("echo b >/proc/sysrq-trigger")
			if err := g.AwaitReset(DefaultTimeout); err != nil {
				t.Fatal(err)
			}
			g.Start(script)
			if err := g.AwaitReset(DefaultTimeout); !errors.Is(err, ErrGone) || errors.Is(err, ErrReset) {
				t.Errorf("got error %v, want a guest that is gone without a reset", err)
			}
		})
	}
}

// The harness notices the next boot although the reset interrupted a message of the agent.
func TestResetDuringMessage(t *testing.T) {
	t.Parallel()
	g := New(t).Boot(Config{Name: "n1", MemMB: 128})[0]
	g.Start(`kill -STOP $PPID; printf '{"id":1,"data":"AAA' >/dev/ttyS0; echo b >/proc/sysrq-trigger`)
	if err := g.AwaitReset(time.Minute); err != nil {
		t.Fatal(err)
	}
	g.MustRun("true")
}
