// Package run starts subprocesses. Output and Program.Run wait for a program, and limit its time and
// its output. Program.Start and Program.Command are for children that the caller supervises.
package run

import (
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// Group selects the process group of a child.
type Group int

// A child that leads a group does not receive the signals of its parent's terminal, and Run stops
// its descendants together with it.
const (
	SameGroup  Group = iota // SameGroup leaves the child in the group of this process.
	NewGroup                // NewGroup makes the child the leader of a process group.
	NewSession              // NewSession makes the child the leader of a session and of its group.
)

// Program describes a subprocess. Only Args is required.
type Program struct {
	Args []string // Args begins with the name of the program, which is looked up in PATH.
	Path string   // Path is the file to execute, if that is not Args[0].
	Dir  string
	Env  []string // Env is the whole environment, or nil for that of this process.

	Stdin io.Reader
	// Stdout and Stderr receive the output. If one is nil, Run collects that stream, and Start
	// discards it. io.Discard stands for /dev/null.
	Stdout, Stderr io.Writer
	Files          []*os.File // Files become the descriptors 3 and up.

	Group Group
	// DeathSignal is sent to the child when the thread that started it exits. Run keeps that thread
	// alive, so the signal then means that this process has died.
	DeathSignal syscall.Signal

	// The remaining fields apply only to Run.

	Timeout time.Duration // Timeout is 0 if only the context limits the time.
	// Terminate is how long a program has to exit after SIGTERM. If it is 0, the first signal is
	// SIGKILL.
	Terminate time.Duration
	// AwaitExit makes Run wait for a killed program however long that takes. It is for callers that
	// would otherwise pile up processes on a disk that hangs.
	AwaitExit bool
	// KeepLocale leaves out LC_ALL=C. It is for an operator's commands and for our own binaries.
	KeepLocale bool
	// Combined collects both streams in Result.Stdout. It implies Truncate.
	Combined bool
	// MaxOutput is the number of bytes to keep of each stream. The default is 64 MiB.
	MaxOutput int
	// Truncate lets a program continue when its standard output exceeds MaxOutput.
	Truncate bool
}

// Command returns the process without starting it.
func (p Program) Command() *exec.Cmd {
	path := p.Path
	if path == "" {
		path = p.Args[0]
	}
	c := exec.Command(path, p.Args[1:]...)
	c.Args[0], c.Dir, c.Env, c.Stdin, c.ExtraFiles = p.Args[0], p.Dir, p.Env, p.Stdin, p.Files
	if p.Stdout != io.Discard {
		c.Stdout = p.Stdout
	}
	if p.Stderr != io.Discard {
		c.Stderr = p.Stderr
	}
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: p.Group == NewGroup, Setsid: p.Group == NewSession,
		Pdeathsig: p.DeathSignal}
	if cgroup := childCgroup.Load(); cgroup != nil {
		c.SysProcAttr.UseCgroupFD, c.SysProcAttr.CgroupFD = true, int(cgroup.Fd())
	}
	return c
}

// Start starts a child that may run for any time. The caller must wait for it or release it.
func (p Program) Start() (*exec.Cmd, error) {
	c := p.Command()
	if err := c.Start(); err != nil {
		return nil, err
	}
	return c, nil
}

// Shell returns the arguments and the environment that run a command line of the configuration with
// /bin/sh. The line may contain a secret, so it is passed in the environment, which other users cannot read.
func Shell(line string) (args, env []string) {
	const script = `set -- "$BLOCKHOUSE_COMMAND"; unset BLOCKHOUSE_COMMAND; eval "shift; $1"`
	return []string{"/bin/sh", "-c", script}, append(os.Environ(), "BLOCKHOUSE_COMMAND="+line)
}
