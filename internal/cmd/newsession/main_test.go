package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestProgramRunsInANewSessionThatItDoesNotLead(t *testing.T) {
	ours, err := unix.Getsid(0)
	if err != nil {
		t.Fatal(err)
	}
	// The sixth field of /proc/PID/stat is the session ID.
	const script = `read -r _ _ _ _ _ session _ </proc/$$/stat; [ "$session" != "$0" ] && [ "$session" != $$ ] && exit 7`
	if status, err := run([]string{"sh", "-c", script, strconv.Itoa(ours)}, nil); status != 7 || err != nil {
		t.Errorf("exit status %d, error %v; want 7", status, err)
	}
}

func TestMountsStayInTheProgramsNamespace(t *testing.T) {
	testproc.NeedRoot(t, "to mount a filesystem")
	bin, dir := filepath.Join(t.TempDir(), "newsession"), t.TempDir()
	if err := (testproc.Program{Package: "."}).Build(bin); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(bin, "sh", "-ec", `mount -t tmpfs test "$0"; touch "$0/file"`, dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if err := unix.Unmount(dir, 0); err == nil {
		t.Error("the program's mount was visible in the namespace of its caller")
	}
}

func TestSignalReachesTheProgram(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "ready")
	if err := unix.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	signals := make(chan os.Signal, 1)
	go func() {
		_, _ = os.ReadFile(fifo) // returns when the program has set its trap
		signals <- syscall.SIGTERM
	}()
	const script = `trap 'exit 9' TERM; : >"$0"; for _ in $(seq 600); do sleep 0.1; done`
	if status, err := run([]string{"sh", "-c", script, fifo}, signals); status != 9 || err != nil {
		t.Errorf("exit status %d, error %v; want 9", status, err)
	}
}
