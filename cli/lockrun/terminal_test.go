package lockrun_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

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

// reportInputArg makes the test binary run reportInput.
const reportInputArg = "report-input"

// reportInput prints each line of standard input and each SIGINT, and returns the exit status 5 at
// the end of the input. A bash script cannot do this reliably: if the signal arrives just before
// "read" blocks, bash runs the trap only after the next line.
func reportInput() int {
	interrupts := make(chan os.Signal, 8)
	signal.Notify(interrupts, syscall.SIGINT)
	lines := make(chan string)
	go func() {
		defer close(lines)
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			lines <- input.Text()
		}
	}()
	for {
		select {
		case <-interrupts:
			time.Sleep(300 * time.Millisecond) // a duplicate of the signal would arrive in this time
			fmt.Println("interrupted")
		case line, ok := <-lines:
			if ok {
				fmt.Println("read", line)
			} else if len(interrupts) == 0 {
				return 5
			}
		}
	}
}

// On a terminal, the command reads the typed input and receives ^C exactly once.
func TestOnATerminal(t *testing.T) {
	h := newHosts(t, 1)
	user, program := terminal(t)
	cmd := h.run(1, "a", "--", os.Args[0], reportInputArg)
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
			t.Logf("the terminal shows %q", screen.Text())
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
			t.Error("the command received SIGINT twice")
		}
	}
	exit := cmd.Wait()
	if cmd.ProcessState.ExitCode() != 5 {
		t.Errorf("it ended with %v", exit)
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
