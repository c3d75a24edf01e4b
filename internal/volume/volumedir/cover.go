package volumedir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

// CoverGuard detects a filesystem that is mounted over a volume directory on the system disk. The process would keep
// using the hidden files that it has open, and create all other files of the same replicas on the new filesystem.
// The zero value is ready to use.
type CoverGuard struct {
	dir *os.Root // the volume directory, but only on the system disk, so that it blocks no unmount
}

// Check returns an error if a filesystem that was mounted since an earlier call hides files with the given
// extension. Calls must not be concurrent.
func (g *CoverGuard) Check(d Dir, extension string) error {
	now, err := device(d.Path)
	if errors.Is(err, fs.ErrNotExist) { // the mount may be on a parent
		var mount string
		if mount, err = mountPoint(d.Path); err == nil {
			now, err = device(mount)
		}
	}
	if g.dir != nil {
		if err == nil && g.hides(now, extension) {
			return fmt.Errorf("a filesystem was mounted over %s while replicas were in use there, and hides them", d.Path)
		}
		_ = g.dir.Close() // nothing was written through it
		g.dir = nil
	}
	for _, system := range []string{d.DataDir, "/"} {
		if own, ownErr := device(system); err == nil && ownErr == nil && now == own && g.dir == nil {
			g.dir, _ = os.OpenRoot(d.Path) // the next call tries again
		}
	}
	return nil
}

// hides reports whether the remembered directory is on another device than now, and has a file with the extension.
func (g *CoverGuard) hides(now uint64, extension string) bool {
	f, err := g.dir.Open(".")
	if err != nil {
		return false
	}
	defer f.Close()
	var st syscall.Stat_t
	if syscall.Fstat(int(f.Fd()), &st) != nil || st.Dev == now {
		return false
	}
	names, _ := f.Readdirnames(0) // the names before an error still count
	return slices.ContainsFunc(names, func(name string) bool { return filepath.Ext(name) == extension })
}
