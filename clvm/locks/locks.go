// Package locks says which locks volume groups need, and has those of one machine.
// They are the files of LVM2, so its commands and ours wait for each other.
//
// It knows nothing of metadata. Those of the cluster are lockd.Locker.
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
)

// Mode of a lock.
type Mode uint8

// The modes.
const (
	Shared    Mode = iota + 1 // others may read, too
	Exclusive                 // nobody else
)

// Resource is what a lock protects: everything that has no group and the names of
// groups (the zero value), the metadata of a group, or the data of a volume.
type Resource struct {
	Group string
	// Args are the lock manager's, of a shared group.
	Args string
	// Volume is the UUID of a logical volume.
	Volume string
}

func (r Resource) String() string {
	switch {
	case r.Volume != "":
		return "volume " + r.Volume + " of group " + r.Group
	case r.Group != "":
		return "group " + r.Group
	}
	return "all physical volumes"
}

// Locker takes locks.
type Locker interface {
	// Lock waits until the lock is there or ctx ends. That of a volume is refused at
	// once where somebody has it (ErrHeld, with the name of the holder).
	Lock(ctx context.Context, r Resource, m Mode) (Lock, error)
	// Cluster tells that other hosts heed the locks of groups that are held now. Without it
	// shared groups are read-only.
	Cluster() bool
}

// Lock is one that is held.
type Lock interface {
	// Version is the sequence number of the group's metadata that the last holder left,
	// 0 where that is not known. Older metadata are not believed.
	Version() uint64
	// Unlock gives the lock back. version is the new sequence number, 0 if there is none.
	Unlock(version uint64) error
}

// ErrHeld is a lock that somebody else has.
var ErrHeld = errors.New("somebody else has the lock")

// DefaultDir is where LVM2 has its lock files.
const DefaultDir = "/run/lock/lvm"

// Files are the locks of one machine.
type Files struct {
	Dir string // empty: DefaultDir
	// NoWait makes Lock fail at once if another process holds the lock.
	NoWait bool
}

// Cluster is false.
func (f Files) Cluster() bool { return false }

// Lock takes the lock file of a resource.
func (f Files) Lock(ctx context.Context, r Resource, m Mode) (Lock, error) {
	l, err := f.lock(ctx, fileName(r), m, r.Volume != "" || f.NoWait)
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", r, err)
	}
	return l, nil
}

// LockDevicesFile takes the lock under which lvm2 changes the devices file with the given base name.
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

// Changes names the process that changes a group on this machine: it has the group's lock for itself. "": none does.
// An empty group name selects the global lock.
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
	err = unix.Flock(int(l.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return cmp.Or(strings.TrimPrefix(holder(path), ", "), "a process"), nil
	}
	return "", err
}

// pause is between two tries: flock(2) cannot be waited for and given up.
const pause = 5 * time.Millisecond

type fileLock struct {
	f    *os.File
	keep bool // keep is true for a file that lvm2 never removes and never checks for replacement.
}

func flock(ctx context.Context, path string, m Mode, once bool) (*fileLock, error) {
	how := unix.LOCK_SH
	if m == Exclusive {
		how = unix.LOCK_EX
	}
	for {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
		if err != nil {
			return nil, err
		}
		err = unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
		if err == nil && same(f, path) {
			return &fileLock{f: f}, nil
		}
		if cerr := f.Close(); err == nil && cerr == nil {
			continue // the last holder has removed the file
		}
		if !errors.Is(err, unix.EWOULDBLOCK) && !errors.Is(err, unix.EINTR) {
			return nil, err
		}
		if once {
			return nil, fmt.Errorf("%s: %w%s", path, ErrHeld, holder(path))
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%s: %w: %w", path, ErrHeld, ctx.Err())
		case <-time.After(pause):
		}
	}
}

// holder names the process that has a lock file, as far as can be known.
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

func same(f *os.File, path string) bool {
	a, err := f.Stat()
	if err != nil {
		return false
	}
	b, err := os.Stat(path)
	return err == nil && os.SameFile(a, b)
}

func (l *fileLock) Version() uint64 { return 0 }

// Unlock removes the file where nobody else has it, as LVM2 does.
func (l *fileLock) Unlock(uint64) error {
	if !l.keep && unix.Flock(int(l.f.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil && same(l.f, l.f.Name()) {
		_ = os.Remove(l.f.Name()) // one that stays harms nobody
	}
	return l.f.Close()
}
