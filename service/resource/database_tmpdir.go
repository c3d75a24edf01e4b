package resource

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// A starting server deletes all temporary tables in its tmpdir, including those of other servers. Each
// server therefore gets a subdirectory. The tables then stay on the disk that was sized for them, and
// within the paths that the abstraction user-tmp of the packaged AppArmor profiles allows.

const tmpdirSetting = "tmpdir"

// publicTmpdirs are the directories that any server on the node may use.
var publicTmpdirs = []string{"/tmp", "/var/tmp"}

// tmpdirName returns the name of the server's own temporary directory. No two servers on a node have
// the same socket.
func (l *launch) tmpdirName() string {
	sum := sha256.Sum256([]byte(strconv.Itoa(l.uid) + " " + l.kind.socket(l.job)))
	return fmt.Sprintf("blockhouse-db-%x", sum[:8])
}

// separateTmpdir creates the server's own temporary directory, and returns the correction that selects
// it. It leaves the setting alone if the administrator has chosen a directory.
func (l *launch) separateTmpdir(s settings) []correction {
	shared := filepath.Clean(s.values[tmpdirSetting])
	if _, explicit := l.kind.given(l.placed)[tmpdirSetting]; explicit || !slices.Contains(publicTmpdirs, shared) {
		return nil
	}
	c := correction{name: tmpdirSetting, from: shared, to: filepath.Join(shared, l.tmpdirName()),
		why: "other servers clear when they start"}
	if err := l.ensureTmpdir(c.to); err != nil { // A user who takes the name must not keep the server down.
		c.warning = fmt.Sprintf("sharing %s with other servers: %v", shared, err)
	}
	return []correction{c}
}

// ensureTmpdir creates a private directory of the server's user if it is missing. It also updates the
// directory's times, so that the periodic cleanup of /tmp leaves it alone.
func (l *launch) ensureTmpdir(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if owner := int(info.Sys().(*syscall.Stat_t).Uid); owner != l.uid && owner != os.Geteuid() || info.Mode().Perm() != 0o700 {
		return fmt.Errorf("other users have access to %s: remove it", dir)
	}
	return errors.Join(f.Chown(l.uid, -1), unix.Futimes(int(f.Fd()), nil))
}

// keepTmpdir maintains the directory that separateTmpdir has given a running server.
func (i *inspection) keepTmpdir() {
	dir := i.values[tmpdirSetting]
	l, err := i.kind.newLaunch(i.machine, i.job, nil)
	if err != nil || filepath.Base(dir) != l.tmpdirName() || !slices.Contains(publicTmpdirs, filepath.Dir(dir)) {
		return
	}
	if err := l.ensureTmpdir(dir); err != nil {
		i.degrade("the directory for temporary tables is unusable: %v", err)
	}
}
