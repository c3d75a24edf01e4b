// Package jobfile records which jobs of "clusteradm lock run" are alive on a node. A job is a
// command and everything that it starts. Its keeper is the process that supervises it.
//
// The record consists of byte-range locks on one empty file. They are open file description
// locks, so children inherit them, and the kernel releases them when the last holder exits. The
// record therefore stays correct whichever processes are killed, including the lock manager.
//
// The layout of the locks and the name of the environment variable are frozen, because a keeper
// and a lock manager can belong to different releases.
package jobfile

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// Name is the name of the file in the directory of the lock manager.
const Name = "jobs.lock"

// Path returns the path of the file below clusterd's run_dir.
func Path(runDir string) string { return filepath.Join(runDir, "dlm", Name) }

// The file has regions of equal size. A job locks the byte at its ID in each region.
const (
	regionSize = 1 << 60

	revoked   = 0 * regionSize // clusterd locks the first byte while it stops
	kept      = 1 * regionSize // the keeper is alive
	started   = 2 * regionSize // the keeper is alive and has started the job
	inherited = 3 * regionSize // a process of the job has the inherited descriptor
)

// ErrRevoked reports that jobs must not run, because clusterd is stopping.
var ErrRevoked = errors.New("clusterd is stopping on this node")

// Job is the keeper's handle for one job.
type Job struct {
	ID uint64 // ID is random and never 0.

	file *os.File
}

// New registers the calling process as the keeper of a new job. The lock manager has created the
// file at path.
func New(path string) (*Job, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	j := &Job{ID: 1 + rand.Uint64N(regionSize-1), file: f}
	if err := lock(f, kept+j.ID); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return j, nil
}

// Start records that the job runs, and returns the descriptor and the environment variable that
// its processes must inherit. The caller closes the descriptor after it has started the command.
// Start returns ErrRevoked while clusterd is stopping.
func (j *Job) Start() (inherit *os.File, env string, err error) {
	// Start marks the job as started and then checks for a revocation. Revoke marks the revocation
	// before its caller looks for started jobs. At least one side therefore sees the other's mark.
	if err := lock(j.file, started+j.ID); err != nil {
		return nil, "", err
	}
	if j.Revoked() {
		return nil, "", ErrRevoked
	}
	f, err := os.Open(j.file.Name())
	if err != nil {
		return nil, "", err
	}
	defer f.Close()
	if err := lock(f, inherited+j.ID); err != nil {
		return nil, "", err
	}
	// Scripts redirect low descriptors for their own use, so the copy gets a high number if the
	// limit on open files allows that. The copy is not closed on exec.
	var fd int
	for _, lowest := range []int{60, 20, 10, 3} {
		if fd, err = unix.FcntlInt(f.Fd(), unix.F_DUPFD, lowest); err == nil {
			break
		}
	}
	if err != nil {
		return nil, "", fmt.Errorf("duplicate the descriptor of %s: %w", f.Name(), err)
	}
	return os.NewFile(uintptr(fd), f.Name()), fmt.Sprintf("%s%d=%s", envPrefix, j.ID, f.Name()), nil
}

// Revoked reports whether clusterd is stopping and requires all jobs to be killed.
func (j *Job) Revoked() bool {
	yes, _ := locked(j.file, revoked, 1) // after an error the node lease still limits the job
	return yes
}

// Close unregisters the keeper.
func (j *Job) Close() error { return j.file.Close() }

// Create creates the file if it does not exist.
func Create(path string) error {
	f, err := os.OpenFile(path, os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}

// HasKeeper reports whether the keeper of a job is alive.
func HasKeeper(path string, id uint64) (bool, error) { return lockedAt(path, kept+id, 1) }

// AnyRunning reports whether any job has started and not yet ended. A keeper that is still
// waiting for its cluster lock does not count.
func AnyRunning(path string) (bool, error) { return lockedAt(path, started, 2*regionSize) }

// Revoke makes every keeper kill its job, and prevents new jobs until release is called.
func Revoke(path string) (release func(), err error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return func() {}, nil // no lock manager has run here
	}
	if err != nil {
		return nil, err
	}
	if err := lock(f, revoked); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { _ = f.Close() }, nil
}

func lock(f *os.File, offset uint64) error {
	if err := (filelock.Range{Start: int64(offset), Len: 1}).Try(f, filelock.Shared); err != nil {
		return fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	return nil
}

// locked reports whether another open file description has a lock in the range.
func locked(f *os.File, offset, length uint64) (bool, error) {
	held, err := filelock.Range{Start: int64(offset), Len: int64(length)}.Conflicts(f, filelock.Exclusive)
	if err != nil {
		return false, fmt.Errorf("read the locks of %s: %w", f.Name(), err)
	}
	return held, nil
}

func lockedAt(path string, offset, length uint64) (bool, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()
	return locked(f, offset, length)
}
