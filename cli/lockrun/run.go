package lockrun

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// KeeperArgs are the arguments of the keeper process, which calls Keep.
var KeeperArgs = []string{"lock", "keep"}

// envChannel is the environment variable that holds the keeper's file descriptor for talking to its
// runner.
const envChannel = "BLOCKHOUSE_LOCK_CHANNEL"

// killTime is the time limit for one attempt to kill the job.
const killTime = time.Second

// forwardedSignals lists the signals that are forwarded to the command. Signals from the terminal
// reach the command's process group directly.
var forwardedSignals = []os.Signal{syscall.SIGTERM, syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGUSR1,
	syscall.SIGUSR2}

// Run runs a command under a lock, with this process's standard input and output. It returns the
// command's exit status, which is 128 plus the signal number if the command was killed. The calling
// process must have no other children.
func Run(l Lock, command []string, say func(Event)) End {
	path, none := find(command[0])
	if none != nil {
		return *none
	}
	l.Path, l.Group = path, unix.Getpgrp()
	for _, word := range command {
		l.Command = append(l.Command, []byte(word))
	}

	signal.Reset() // signals that were ignored at startup stay ignored, in the command too
	signals := make(chan os.Signal, 8)
	notify(signals)
	defer signal.Stop(signals)
	keeper, channel, err := startKeeper()
	if err != nil {
		return End{ExitFailed, api.Errorf(api.CodeInternal, "", "start the lock-keeper process: %v", err)}
	}
	defer keeper.Close()
	defer channel.Close()

	events := make(chan Event)
	go func() { // exits with the keeper, or with this process
		defer close(events)
		for d := json.NewDecoder(channel); ; {
			var e Event
			if d.Decode(&e) != nil {
				return
			}
			events <- e
		}
	}()
	out := json.NewEncoder(channel)
	_ = out.Encode(l) // the loop below detects a keeper that has already exited
	for {
		select {
		case e, ok := <-events:
			switch {
			case !ok:
				return lostKeeper(keeper, l.Name)
			case e.End != nil:
				<-keeper.Ended()
				return *e.End
			}
			say(e)
		case s := <-signals:
			if !fromTerminal(s.(syscall.Signal)) {
				_ = out.Encode(signalRequest{int(s.(syscall.Signal))})
			}
		}
	}
}

// find returns the path of the command's executable.
func find(command string) (string, *End) {
	path, err := exec.LookPath(command)
	switch {
	case err == nil, errors.Is(err, exec.ErrDot):
		return path, nil
	case errors.Is(err, fs.ErrPermission):
		return "", &End{ExitNotRunnable,
			api.Errorf(api.CodeUsage, "", "run %s: the file is not executable, or permission is denied", command)}
	}
	return "", &End{ExitNotFound, api.Errorf(api.CodeUsage, "", "run %s: command not found", command)}
}

// startKeeper starts this binary again as the keeper. Its arguments name neither the lock nor the
// command, so that "pkill -f" with such a name leaves the keeper alive to clean up.
func startKeeper() (*supervisor.Family, *os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = unix.Close(pair[1]) }()
	// The keeper inherits the descriptor under its current number, because the command may need any
	// other one.
	if _, err := unix.FcntlInt(uintptr(pair[1]), unix.F_SETFD, 0); err != nil {
		return nil, nil, errors.Join(err, unix.Close(pair[0]))
	}
	argv := append([]string{"clusteradm"}, KeeperArgs...)
	f, err := supervisor.StartFamily("/proc/self/exe", argv, &syscall.ProcAttr{
		Env:   append(os.Environ(), envChannel+"="+strconv.Itoa(pair[1])),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true}, // terminal signals are meant for the command
	})
	if err != nil {
		return nil, nil, errors.Join(err, unix.Close(pair[0]))
	}
	return f, os.NewFile(uintptr(pair[0]), "keeper"), nil
}

// lostKeeper kills the job of a keeper that has died.
func lostKeeper(keeper *supervisor.Family, name string) End {
	killTree(keeper)
	return End{ExitLost, api.Errorf(api.CodeInternal, "",
		"the lock-keeper process for lock %s was killed, so the command was killed too", name)}
}

// notify subscribes c to the forwarded signals, except those that were ignored at startup, for
// example by nohup(1).
func notify(c chan<- os.Signal) {
	mask := ignored()
	for _, s := range forwardedSignals {
		if mask&(1<<(s.(syscall.Signal)-1)) == 0 {
			signal.Notify(c, s)
		}
	}
}

// ignored returns a bit mask of the signals that this process ignores.
func ignored() (mask uint64) {
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(b), "\nSigIgn:")
	line, _, _ := strings.Cut(rest, "\n")
	_, _ = fmt.Sscanf(strings.TrimSpace(line), "%x", &mask)
	return mask
}

// fromTerminal reports whether a signal most likely came from the keyboard, in which case the
// command has received it too.
func fromTerminal(s syscall.Signal) bool {
	if s != syscall.SIGINT && s != syscall.SIGQUIT {
		return false
	}
	tty, err := os.OpenFile("/dev/tty", os.O_RDONLY|unix.O_NOCTTY, 0)
	if err != nil {
		return false
	}
	defer tty.Close()
	group, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}
