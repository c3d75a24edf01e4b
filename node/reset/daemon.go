package reset

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	unit = "clusterd.service"
	// stopTime limits the wait for the node's processes. It exceeds the limit of an orderly stop.
	stopTime = 3 * time.Minute
)

// processes lists the names of a node's processes. The control process is first, because it would
// replace the others.
var processes = []string{"clusterd", "finish-stop", string(ipc.Services), string(ipc.Locks), string(ipc.Storage)}

// stopDaemon stops the node's processes, and holds their locks so that none can start. The caller must call
// resume, which releases the locks, and starts clusterd again if systemd was running it.
func stopDaemon(ctx context.Context, q *Request) (resume func() (started bool, err error), err error) {
	var locks []*os.File
	managed := unitRuns(ctx, q.ConfigFile)
	resume = func() (bool, error) {
		for _, f := range locks {
			_ = f.Close() // the file is empty
		}
		if !managed {
			return false, nil
		}
		_, err := systemctl(context.WithoutCancel(ctx), "start", unit)
		return true, err
	}
	ctx, cancel := context.WithTimeout(ctx, stopTime)
	defer cancel()
	if managed {
		_, err = systemctl(ctx, "stop", unit)
	}
	if err == nil {
		locks, err = lockProcesses(ctx, q.Config.RunDir)
	}
	if err != nil {
		_, startErr := resume()
		return nil, errors.Join(refusal("stop clusterd, and repeat the command", "reset: stop clusterd: %v", err), startErr)
	}
	return resume, nil
}

// lockProcesses sends SIGTERM to each running process of a node, and takes over its lock. It also
// returns the locks that it has taken before an error.
func lockProcesses(ctx context.Context, runDir string) (locks []*os.File, err error) {
	if err := os.MkdirAll(runDir, 0o700); err != nil {
		return nil, err
	}
	for _, name := range processes {
		if p, err := ipc.ReadPID(ipc.PIDFile(runDir, name)); err == nil && p.Alive() {
			_ = syscall.Kill(p.PID, syscall.SIGTERM) // the lock shows whether the process has exited
		}
		f, err := filelock.Await(ctx, filepath.Join(runDir, name+".lock"), filelock.Exclusive, 50*time.Millisecond)
		if err != nil {
			return locks, fmt.Errorf("wait for the %s process: %w", name, err)
		}
		locks = append(locks, f)
	}
	return locks, nil
}

// unitRuns reports whether systemd runs clusterd with the given configuration file, or is trying to.
func unitRuns(ctx context.Context, configFile string) bool {
	if !systemd.Booted() {
		return false
	}
	path, _ := filepath.Abs(configFile) // "" matches no argument
	properties, err := systemctl(ctx, "show", "--property=ActiveState,ExecStart", unit)
	words := strings.Fields(properties)
	return err == nil && (slices.Contains(words, path) || slices.Contains(words, "--config="+path)) &&
		!slices.Contains(words, "ActiveState=inactive") && !slices.Contains(words, "ActiveState=failed")
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	r, err := run.Program{Args: append([]string{"systemctl"}, args...)}.Run(ctx)
	return r.Stdout, err
}
