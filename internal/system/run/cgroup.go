package run

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// childCgroup is the directory of the cgroup in which children start, or nil for that of this process.
var childCgroup atomic.Pointer[os.File]

// UseCgroup makes all later children of this process start in the cgroup v2 at dir, which it creates
// if necessary. A container cannot stop while one of its processes waits for a disk, so a process in
// a container moves such children out. Run still kills its programs when this process dies.
func UseCgroup(ctx context.Context, dir string) error {
	var st unix.Statfs_t
	if err := unix.Statfs(filepath.Dir(dir), &st); err != nil || st.Type != unix.CGROUP2_SUPER_MAGIC {
		return fmt.Errorf("use cgroup %s: cgroup v2 is not mounted on %s", dir, filepath.Dir(dir))
	}
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("create a cgroup: %w", err)
	}
	f, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("open a cgroup: %w", err)
	}
	childCgroup.Store(f)
	if _, err := Output(ctx, "true"); err != nil {
		childCgroup.Store(nil)
		return fmt.Errorf("start a process in cgroup %s: %w", dir, err)
	}
	return nil
}
