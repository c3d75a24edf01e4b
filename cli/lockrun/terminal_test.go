package lockrun_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// terminal opens a new pseudoterminal, and returns the user's end and the program's end.
func terminal(t *testing.T) (user, program *os.File) {
	t.Helper()
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = user.Close() })
	n, err := unix.IoctlGetInt(int(user.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(user.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		program, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	return user, program
}

// On a terminal, the command reads the typed input and receives ^C exactly once.
func TestOnATerminal(t *testing.T) {
	h := newHosts(t, 1)
	user, program := terminal(t)
	cmd := h.run(1, "a", "--", "bash", "-c",
		`trap 'sleep 0.3; echo interrupted' INT; read x; echo "read $x"; while read x; do echo "$x again"; done; exit 5`)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = program, program, program
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = program.Close()
	screen := bufio.NewScanner(user)
	sees := func(want string) {
		t.Helper()
		for screen.Scan() {
			if strings.TrimSuffix(screen.Text(), "\r") == want {
				return
			}
		}
		t.Fatalf("the terminal ended before %q", want)
	}
	types := func(s string) {
		t.Helper()
		if _, err := user.WriteString(s); err != nil {
			t.Fatal(err)
		}
	}

	types("hello\n")
	sees("read hello")
	types("\x03")
	sees("^Cinterrupted")
	types("\x04")
	for screen.Scan() {
		if strings.Contains(screen.Text(), "interrupted") {
			t.Error("it hears ^C twice")
		}
	}
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 5 {
		t.Errorf("it ended with %v", err)
	}
}

// The command ignores exactly the signals that were ignored when lock run started.
func TestNohup(t *testing.T) {
	h := newHosts(t, 1)
	ignored := func(status []byte) (mask uint64) {
		t.Helper()
		_, rest, _ := strings.Cut(string(status), "SigIgn:")
		if _, err := fmt.Sscanf(rest, "%x", &mask); err != nil {
			t.Fatalf("%v: %s", err, status)
		}
		return mask
	}
	own, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}

	run := h.run(1, "a", "--", "cat", "/proc/self/status")
	cmd := exec.Command("sh", append([]string{"-c", `trap "" HUP; exec "$@"`, "sh"}, run.Args...)...)
	cmd.Env, cmd.Dir = run.Env, run.Dir
	out, err := cmd.Output()
	if got, want := ignored(out), ignored(own)|1; err != nil || got != want {
		t.Errorf("it ignores the signals %x, and %x is expected: %v", got, want, err)
	}
}
