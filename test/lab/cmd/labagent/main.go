// Labagent runs in a lab guest as the only child of init and executes the test's commands. See
// test/lab.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/test/lab/internal/agent"
	"github.com/blockhouse-san/blockhouse/test/lab/internal/vdsoclock"
)

func main() {
	if err := serve(agent.Port); err != nil {
		fatal(err)
	}
}

func fatal(err error) {
	fmt.Fprintln(os.Stderr, "labagent:", err)
	os.Exit(1)
}

// keepClock installs the fast clock on a kernel that needs it, and then keeps it correct.
func keepClock() error {
	clock, err := vdsoclock.Install()
	for clock != nil && err == nil {
		time.Sleep(agent.TickInterval)
		err = clock.Adjust()
	}
	return err
}

type server struct {
	port *os.File

	mu struct {
		sync.Mutex             // also keeps lines on the port from interleaving
		groups     map[int]int // command id → process group
	}
}

func serve(name string) error {
	port, err := os.OpenFile(name, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return err
	}
	if err := raw(int(port.Fd())); err != nil {
		return fmt.Errorf("set %s raw: %w", name, err)
	}
	s := &server{port: port}
	s.mu.groups = make(map[int]int)
	// A reset can interrupt a message of the previous agent. Hello must not continue that line.
	if _, err := port.WriteString("\n"); err != nil {
		return err
	}
	if err := s.send(agent.Event{Kind: agent.Hello}); err != nil {
		return err
	}
	if err := s.startTicks(); err != nil {
		return fmt.Errorf("start the timer: %w", err)
	}
	go func() {
		if err := keepClock(); err != nil {
			fatal(fmt.Errorf("the clock in the vDSO: %w", err))
		}
	}()
	in := bufio.NewScanner(port)
	in.Buffer(nil, 1<<20)
	for in.Scan() {
		var rq agent.Request
		if err := json.Unmarshal(in.Bytes(), &rq); err != nil {
			return fmt.Errorf("request %q: %w", in.Bytes(), err)
		}
		switch rq.Op {
		case agent.Run:
			wait := s.start(rq) // synchronously, because the next request may signal the command
			go s.answer(rq, wait)
		case agent.Tasks:
			go s.answer(rq, func() (int, error) { return s.tasks(rq) })
		case agent.Signal:
			s.mu.Lock()
			if g := s.mu.groups[rq.ID]; g != 0 {
				_ = unix.Kill(-g, syscall.Signal(rq.Value))
			}
			s.mu.Unlock()
		case agent.Ping:
			if err := s.send(agent.Event{Kind: agent.Pong}); err != nil {
				return err
			}
		case agent.Poweroff:
			unix.Sync()
			return unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
		default:
			return fmt.Errorf("unknown request %q", in.Bytes())
		}
	}
	return fmt.Errorf("the line of %s ended: %w", name, in.Err())
}

// raw disables all terminal processing of input and output (termios(3), cfmakeraw).
func raw(fd int) error {
	t, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return err
	}
	t.Iflag &^= unix.IGNBRK | unix.BRKINT | unix.PARMRK | unix.ISTRIP | unix.INLCR | unix.IGNCR | unix.ICRNL | unix.IXON
	t.Oflag &^= unix.OPOST
	t.Lflag &^= unix.ECHO | unix.ECHONL | unix.ICANON | unix.ISIG | unix.IEXTEN
	t.Cflag = t.Cflag&^(unix.CSIZE|unix.PARENB) | unix.CS8
	t.Cc[unix.VMIN], t.Cc[unix.VTIME] = 1, 0
	return unix.IoctlSetTermios(fd, unix.TCSETS, t)
}

func (s *server) send(e agent.Event) error {
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err = s.port.Write(append(line, '\n'))
	return err
}

func (s *server) answer(rq agent.Request, do func() (int, error)) {
	code, err := do()
	e := agent.Event{ID: rq.ID, Kind: agent.Exit, Value: code}
	if err != nil {
		e = agent.Event{ID: rq.ID, Kind: agent.Fail, Data: []byte(err.Error())}
	}
	if err := s.send(e); err != nil {
		fmt.Fprintln(os.Stderr, "labagent:", err) // goes to the console log
	}
}

func (s *server) tasks(rq agent.Request) (int, error) {
	dirs, err := filepath.Glob("/proc/[0-9]*/task/[0-9]*")
	if err != nil {
		return 0, err
	}
	for _, d := range dirs {
		stat, err := os.ReadFile(filepath.Join(d, "stat"))
		if err != nil {
			continue // the task has exited
		}
		// "17 (name with spaces) S 1 ..."
		name, rest, _ := bytes.Cut(stat, []byte(") "))
		stack, err := os.ReadFile(filepath.Join(d, "stack"))
		if err != nil {
			stack = []byte(err.Error())
		}
		text := fmt.Appendf(nil, "task %s) state %.1s\n%s\n", name, rest, bytes.TrimSpace(stack))
		if err := s.send(agent.Event{ID: rq.ID, Kind: agent.Out, Data: text}); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// start starts a command. The returned function waits for it to exit and returns the exit code.
func (s *server) start(rq agent.Request) (wait func() (int, error)) {
	failed := func(err error) func() (int, error) { return func() (int, error) { return 0, err } }
	r, w, err := os.Pipe()
	if err != nil {
		return failed(err)
	}
	// The first failing command aborts a script, so that a scenario cannot continue past a failure.
	cmd := exec.Command("/bin/bash", "-eu", "-o", "pipefail", rq.Script)
	cmd.Dir = "/root"
	cmd.Stdout, cmd.Stderr = w, w
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	err = cmd.Start()
	w.Close()
	if err != nil {
		r.Close()
		return failed(err)
	}
	s.mu.Lock()
	s.mu.groups[rq.ID] = cmd.Process.Pid
	s.mu.Unlock()
	return func() (int, error) { return s.wait(rq.ID, cmd, r) }
}

func (s *server) wait(id int, cmd *exec.Cmd, r *os.File) (int, error) {
	ended := make(chan struct{})
	go func() { s.forward(id, r); close(ended) }()
	err := cmd.Wait()
	s.mu.Lock()
	delete(s.mu.groups, id)
	s.mu.Unlock()
	// The command's own output is in the pipe by now. A background process that it left running may
	// keep the pipe open indefinitely, so read until the pipe is empty instead of waiting for EOF.
	_ = r.SetReadDeadline(time.Now())
	<-ended
	if s.drain(id, r) {
		go func() { s.forward(id, r); r.Close() }()
	} else {
		r.Close()
	}
	var exit *exec.ExitError
	switch {
	case err == nil:
		return 0, nil
	case errors.As(err, &exit):
		if ws, ok := exit.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
			return 128 + int(ws.Signal()), nil
		}
		return exit.ExitCode(), nil
	}
	return 0, err
}

// forward sends the output from a command's pipe to the test until a read fails.
func (s *server) forward(id int, r *os.File) {
	buf := make([]byte, 2048)
	for {
		k, err := r.Read(buf)
		if k > 0 && !s.output(id, buf[:k]) || err != nil {
			return
		}
	}
}

// drain sends the data that is currently in the pipe, and reports whether a process still has the
// write end open.
func (s *server) drain(id int, r *os.File) (open bool) {
	_ = r.SetReadDeadline(time.Time{})
	raw, err := r.SyscallConn()
	if err != nil {
		return false
	}
	buf := make([]byte, 2048)
	for {
		k := 0
		rerr := raw.Read(func(fd uintptr) bool {
			k, err = syscall.Read(int(fd), buf)
			return true // do not wait if the pipe is empty
		})
		switch {
		case rerr != nil:
			return false
		case errors.Is(err, syscall.EINTR):
		case errors.Is(err, syscall.EAGAIN):
			return true
		case err != nil || k == 0 || !s.output(id, buf[:k]):
			return false
		}
	}
}

func (s *server) output(id int, data []byte) bool {
	err := s.send(agent.Event{ID: id, Kind: agent.Out, Data: data})
	if err != nil {
		fmt.Fprintln(os.Stderr, "labagent:", err) // goes to the console log
	}
	return err == nil
}

// startTicks sends a Tick whenever a timer of the kernel expires. A Go timer would prove nothing about the
// kernel's timers, because it also fires when the output of a command wakes the runtime.
func (s *server) startTicks() error {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return err
	}
	interval := unix.NsecToTimespec(agent.TickInterval.Nanoseconds())
	if err := unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Interval: interval, Value: interval}, nil); err != nil {
		return err
	}
	go func() {
		timer := os.NewFile(uintptr(fd), "timer")
		var expirations [8]byte
		for s.send(agent.Event{Kind: agent.Tick}) == nil {
			if _, err := timer.Read(expirations[:]); err != nil {
				return
			}
		}
	}()
	return nil
}
