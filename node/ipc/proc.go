package ipc

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/prometheus/procfs"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// Proc identifies a process. A PID can be reused, but the combination of PID and start time cannot.
type Proc struct {
	PID         int    `json:"pid"`
	Start       uint64 `json:"start"`       // field 22 of /proc/PID/stat, clock ticks after boot
	Incarnation string `json:"incarnation"` // of a worker, or the number of a control process
}

// Socket returns the path in runDir on which the worker of kind k listens.
func Socket(runDir string, k Kind) string {
	return filepath.Join(runDir, "clusterd-"+string(k)+".sock")
}

// PIDFile returns the path of the file to which a node's process writes its Proc. The name is
// "clusterd", "storage" or "locks".
func PIDFile(runDir, name string) string { return filepath.Join(runDir, name+".pid") }

// Self returns the Proc of the current process.
func Self(incarnation string) (Proc, error) {
	st, err := StartTime(os.Getpid())
	return Proc{os.Getpid(), st, incarnation}, err
}

// Alive reports whether p is still running.
func (p Proc) Alive() bool {
	st, err := StartTime(p.PID)
	return err == nil && st == p.Start
}

// StartTime returns the start time of a process, in clock ticks since boot. It returns an error for
// a zombie process.
func StartTime(pid int) (uint64, error) {
	p, err := procfs.NewProc(pid)
	var stat procfs.ProcStat
	if err == nil {
		stat, err = p.Stat()
	}
	if err == nil && (stat.State == "Z" || stat.State == "X") {
		err = os.ErrProcessDone
	}
	if err != nil {
		return 0, fmt.Errorf("read start time of process %d: %w", pid, err)
	}
	return stat.Starttime, nil
}

// ReadPID reads a pid file.
func ReadPID(path string) (Proc, error) {
	var p Proc
	b, err := os.ReadFile(path)
	if err != nil {
		return p, err
	}
	if err := json.Unmarshal(b, &p); err != nil {
		return p, fmt.Errorf("read %s: %w", path, err)
	}
	return p, nil
}

// LockProcess acquires the lock file that allows only one process with this name per node, and writes the
// pid file next to it. The lock is held until the returned file is closed. If another process holds
// the lock, the error names that process.
func LockProcess(runDir, name, incarnation string) (*os.File, error) {
	return lockProcess(runDir, name, incarnation, nil)
}

// lockProcess is LockProcess for a process that may have listeners.
func lockProcess(runDir, name, incarnation string, listen *WorkerListen) (*os.File, error) {
	if err := os.MkdirAll(runDir, 0o700); err != nil {
		return nil, fmt.Errorf("lock process %s: %w", name, err)
	}
	path := filepath.Join(runDir, name+".lock")
	f, err := filelock.Open(path, filelock.Exclusive)
	if errors.Is(err, filelock.ErrHeld) {
		p, _ := ReadPID(PIDFile(runDir, name))
		return nil, fmt.Errorf("lock process %s: %w: %s is locked by pid %d", name, os.ErrExist, path, p.PID)
	}
	if err != nil {
		return nil, fmt.Errorf("lock process %s: %w", name, err)
	}
	p, err := Self(incarnation)
	if err == nil {
		var b []byte
		if b, err = json.Marshal(pidRecord{p, listen}); err == nil {
			err = durable.Replace(PIDFile(runDir, name), b, 0o600)
		}
	}
	if err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("lock process %s: %w", name, err)
	}
	return f, nil
}
