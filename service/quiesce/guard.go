package quiesce

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// Filesystem is a mounted filesystem.
type Filesystem struct {
	Dir     string `json:"dir"`
	MountID int    `json:"mount_id"` // as in /proc/PID/mountinfo
}

// openScript begins every script. It opens the mount point as descriptor 3, and checks that the same
// filesystem is still mounted. The directory would otherwise belong to the node's root filesystem.
const openScript = `trap '' HUP INT TERM PIPE
exec 3<"$1"
grep -qx "mnt_id:[[:space:]]*$2" /proc/self/fdinfo/3 || { echo 'the filesystem is no longer mounted' >&2; exit 1; }
`

// guardScript freezes a filesystem until its standard input is closed or $3 seconds have passed. It
// does not thaw a filesystem that another program has frozen.
const guardScript = `exec 4<&0
timeout --foreground -s KILL "$3" cat <&4 >/dev/null 2>&1 3<&- &
fsfreeze --freeze /proc/self/fd/3 || exit 1
echo
wait $!
late=$?
fsfreeze --unfreeze /proc/self/fd/3 2>/dev/null || { echo 'another process has thawed the filesystem' >&2; exit 1; }
[ $late = 0 ] || { echo 'the filesystem was thawed at the time limit' >&2; exit 1; }
`

// command returns a process that runs a script on the filesystem. This process must not open the
// filesystem itself, because the stop of a service kills the users of its filesystems.
func (fs Filesystem) command(script string, args ...string) *exec.Cmd {
	return run.Program{
		Args: append([]string{"/bin/sh", "-c", openScript + script, "freeze-guard", fs.Dir, strconv.Itoa(fs.MountID)}, args...),
		Dir:  "/", Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C"}, Group: run.NewSession,
	}.Command()
}

// run runs a script. If ctx ends first, the script continues, because a process that waits for a
// disk cannot be killed.
func (fs Filesystem) run(ctx context.Context, script string) error {
	result := make(chan error, 1)
	go func() { result <- scriptError(fs.command(script).CombinedOutput()) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func scriptError(output []byte, err error) error {
	if text := bytes.TrimSpace(output); err != nil && len(text) > 0 {
		return errors.New(string(bytes.ReplaceAll(text, []byte("/proc/self/fd/3: "), nil)))
	}
	return err
}

// Sync writes the cached data of the filesystem. It returns when ctx ends, even if the disk hangs.
func (fs Filesystem) Sync(ctx context.Context) error {
	if err := fs.run(ctx, "exec sync --file-system /proc/self/fd/3"); err != nil {
		return fmt.Errorf("sync %s: %w", fs.Dir, err)
	}
	return nil
}

// Thaw thaws the filesystem, and reports whether it was frozen. It returns false when ctx ends, even
// if the disk hangs.
func (fs Filesystem) Thaw(ctx context.Context) bool {
	return fs.run(ctx, "exec fsfreeze --unfreeze /proc/self/fd/3") == nil
}

// guard is a running guardScript.
type guard struct {
	fs           Filesystem
	input        io.Closer
	frozen, done chan struct{}
	err          error // valid once done is closed
}

// startGuard starts to freeze a filesystem until the deadline of ctx at the latest.
func startGuard(ctx context.Context, fs Filesystem) (*guard, error) {
	deadline, _ := ctx.Deadline()
	// For timeout(1), 0 would mean no limit.
	cmd := fs.command(guardScript, fmt.Sprintf("%.3f", max(time.Until(deadline), time.Millisecond).Seconds()))
	var messages bytes.Buffer
	cmd.Stderr = &messages
	input, inErr := cmd.StdinPipe()
	output, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	g := &guard{fs: fs, input: input, frozen: make(chan struct{}), done: make(chan struct{})}
	go func() {
		defer close(g.done)
		if _, err := output.Read(make([]byte, 1)); err == nil {
			close(g.frozen)
		}
		err := cmd.Wait()
		g.err = scriptError(messages.Bytes(), err)
		if cmd.ProcessState.ExitCode() < 0 {
			g.err = errors.New("the process that guards the freeze was killed")
			fs.Thaw(context.Background())
		}
	}()
	return g, nil
}

func (g *guard) awaitFrozen(ctx context.Context) error {
	select {
	case <-g.frozen:
		return nil
	case <-g.done:
		return cmp.Or(g.err, io.ErrUnexpectedEOF)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// release makes the guard thaw its filesystem. The pipe is already closed if the guard has exited.
func (g *guard) release() { _ = g.input.Close() }
