// Package locks defines the locks that volume groups need, and implements the local ones. The local
// locks use LVM2's lock files, so LVM2's commands and Blockhouse's commands exclude each other.
//
// The package does not deal with metadata. lockd.Locker implements the cluster locks.
package locks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// Mode is a lock mode.
type Mode uint8

// The lock modes.
const (
	Shared    Mode = iota + 1 // allows other readers
	Exclusive                 // excludes all other holders
)

// Resource identifies what a lock protects: a group's metadata or a volume's data. The zero value
// is the global lock, which protects orphan physical volumes and the names of groups.
type Resource struct {
	Group string
	// Args holds the lock_args of a shared group.
	Args string
	// Volume is the UUID of a logical volume.
	Volume string
}

func (r Resource) String() string {
	switch {
	case r.Volume != "":
		return "logical volume " + r.Volume + " of volume group " + r.Group
	case r.Group != "":
		return "volume group " + r.Group
	}
	return "all physical volumes"
}

// Locker takes locks.
type Locker interface {
	// Lock waits until the lock is granted or ctx is canceled. If a volume's lock is already held,
	// Lock fails immediately with ErrHeld and the name of the holder.
	Lock(ctx context.Context, r Resource, m Mode) (Lock, error)
	// Cluster reports whether other hosts honor the group locks that are currently held. If they do
	// not, shared groups are read-only.
	Cluster() bool
}

// Lock is a lock that is currently held.
type Lock interface {
	// Version returns the sequence number of the group's metadata that the last holder recorded, or
	// 0 if it is unknown. Metadata with a lower number may be outdated.
	Version() uint64
	// Unlock releases the lock. version is the new sequence number, or 0 if there is none.
	Unlock(version uint64) error
}

// ErrHeld is returned if another process holds the lock.
var ErrHeld = errors.New("the lock is held by another process")

// DefaultDir is the directory of LVM2's lock files.
const DefaultDir = "/run/lock/lvm"

// Files is a Locker that uses lock files on the local host.
type Files struct {
	Dir string // defaults to DefaultDir
	// NoWait makes Lock fail at once if another process holds the lock.
	NoWait bool
}

// Cluster returns false, because lock files are local.
func (f Files) Cluster() bool { return false }

// Lock takes the lock file of a resource.
func (f Files) Lock(ctx context.Context, r Resource, m Mode) (Lock, error) {
	l, err := f.lock(ctx, fileName(r), m, r.Volume != "" || f.NoWait)
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", r, err)
	}
	return l, nil
}

// LockDevicesFile takes the lock under which lvm2 changes the devices file with the given base
// name.
func (f Files) LockDevicesFile(ctx context.Context, name string) (Lock, error) {
	l, err := f.lock(ctx, "D_"+name, Exclusive, false)
	if err != nil {
		return nil, fmt.Errorf("lock the devices file %s: %w", name, err)
	}
	l.keep = true
	return l, nil
}

func fileName(r Resource) string {
	switch {
	case r.Volume != "":
		return "L_" + r.Volume
	case r.Group != "":
		return "V_" + r.Group
	}
	return "P_global"
}

func (f Files) lock(ctx context.Context, name string, m Mode, once bool) (*fileLock, error) {
	dir := cmp.Or(f.Dir, DefaultDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return flock(ctx, filepath.Join(dir, name), m, once)
}

// Changes describes the local process that is changing a group, that is, the exclusive holder of
// the group's lock. It returns "" if there is none. An empty group name selects the global lock.
func (f Files) Changes(group string) (string, error) {
	path := filepath.Join(cmp.Or(f.Dir, DefaultDir), fileName(Resource{Group: group}))
	l, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer l.Close()
	err = filelock.Try(l, filelock.Shared)
	if errors.Is(err, filelock.ErrHeld) {
		return cmp.Or(strings.TrimPrefix(holder(path), ", "), "a process"), nil
	}
	return "", err
}

// pause is the polling interval.
const pause = 5 * time.Millisecond

type fileLock struct {
	f *os.File
	// keep is true for a file that lvm2 never removes and never checks for replacement.
	keep bool
}

func flock(ctx context.Context, path string, m Mode, once bool) (*fileLock, error) {
	mode := filelock.Shared
	if m == Exclusive {
		mode = filelock.Exclusive
	}
	f, err := filelock.Open(path, mode)
	if errors.Is(err, filelock.ErrHeld) {
		if once {
			return nil, fmt.Errorf("%s: %w%s", path, ErrHeld, holder(path))
		}
		f, err = filelock.Await(ctx, path, mode, pause)
	}
	switch {
	case errors.Is(err, filelock.ErrHeld):
		return nil, fmt.Errorf("%s: %w: %w", path, ErrHeld, ctx.Err())
	case err != nil:
		return nil, err
	}
	return &fileLock{f: f}, nil
}

// holder describes the process that holds a lock file, or returns "" if it cannot be determined.
func holder(path string) string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return ""
	}
	all, _ := os.ReadFile("/proc/locks")
	for l := range strings.Lines(string(all)) { // 1: FLOCK  ADVISORY  WRITE 708 00:1a:1234 0 EOF
		w := strings.Fields(l)
		if len(w) < 6 || w[1] != "FLOCK" || !strings.HasSuffix(w[5], ":"+strconv.FormatUint(st.Ino, 10)) {
			continue
		}
		name, err := os.ReadFile("/proc/" + w[4] + "/comm")
		if err == nil {
			return fmt.Sprintf(", process %s (%s)", w[4], strings.TrimSpace(string(name)))
		}
	}
	return ""
}

func (l *fileLock) Version() uint64 { return 0 }

// Unlock releases the lock. Like LVM2, it removes the file if no other process holds it.
func (l *fileLock) Unlock(uint64) error {
	if !l.keep && filelock.Try(l.f, filelock.Exclusive) == nil {
		if current, _ := filelock.IsAt(l.f, l.f.Name()); current {
			_ = os.Remove(l.f.Name()) // a leftover file is harmless
		}
	}
	return l.f.Close()
}
