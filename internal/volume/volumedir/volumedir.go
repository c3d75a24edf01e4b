// Package volumedir detects that the disk of a node's volume directory is not mounted. It also reads
// the directory's records of logical volumes.
//
// A volume directory that is not on the filesystem of the data directory gets a random identity. The
// data directory stores that identity together with the mount point (docs/formats/replica.md).
package volumedir

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

const (
	identityFile = "identity"         // in the volume directory
	acceptFile   = "accept"           // in the volume directory; an operator creates it
	recordFile   = "storage-dir.json" // in the data directory
)

// ErrUnmounted means that the filesystem that held the volume directory is not mounted.
var ErrUnmounted = errors.New("the data disk is not mounted")

// Dir is the volume directory of a node.
type Dir struct {
	Path    string // Path is the volume directory.
	DataDir string // DataDir is the node's data directory.

	mountOf  func(path string) (string, error) // for tests; nil means mountPoint
	deviceOf func(path string) (uint64, error) // for tests; nil means device
}

// record describes the volume directory as the node last used it.
type record struct {
	Path     string `json:"path"`
	Mount    string `json:"mount"`
	Identity string `json:"identity"`
	// OwnDisk is set if the directory is neither on the root filesystem nor on that of the data directory.
	OwnDisk bool `json:"own_disk,omitempty"`
}

// Check returns an error that matches ErrUnmounted if replicas would go to the wrong filesystem. It
// changes nothing.
func (d Dir) Check() error {
	_, _, err := d.inspect()
	return err
}

// Claim is like Check, but also records an acceptable directory as the node's own. Calls must not be
// concurrent.
func (d Dir) Claim() error {
	was, now, err := d.inspect()
	if err != nil || was == now && !d.accepted() {
		return err
	}
	// An empty mount point must never have the identity of the disk that is mounted on it.
	if now.Identity == "" || !isBelow(was.Mount, now.Mount) {
		now.Identity = rand.Text()
	}
	b, err := json.Marshal(now)
	if err == nil && now.Mount != "" {
		err = durable.WriteFile(filepath.Join(d.Path, identityFile), []byte(now.Identity+"\n"), 0o600)
	}
	if err == nil {
		err = durable.WriteFile(filepath.Join(d.DataDir, recordFile), b, 0o600)
	}
	if err == nil && d.accepted() {
		err = os.Remove(filepath.Join(d.Path, acceptFile))
	}
	if err != nil {
		return fmt.Errorf("record the identity of %s: %w", d.Path, err)
	}
	return nil
}

// Previous returns the path of the volume directory that the node last used on a disk of its own, or "" if
// that path is d.Path or none is recorded.
func (d Dir) Previous() string {
	if was, _, _ := d.inspect(); was.Path != d.Path { // Check reports the error
		return was.Path
	}
	return ""
}

// Forget removes the identity of the directory and its record, so that the node accepts any directory.
func (d Dir) Forget() error {
	return errors.Join(os.RemoveAll(filepath.Join(d.DataDir, recordFile)), os.RemoveAll(filepath.Join(d.Path, identityFile)),
		os.RemoveAll(filepath.Join(d.Path, acceptFile)))
}

// IsOwnFile reports whether this package uses a file of that name, in the volume directory or the data directory.
func IsOwnFile(name string) bool {
	return name == identityFile || name == acceptFile || name == recordFile
}

func (d Dir) accepted() bool {
	_, err := os.Lstat(filepath.Join(d.Path, acceptFile))
	return err == nil
}

// inspect returns the recorded and the actual state. Both are zero for a directory that has always
// been on the filesystem of the data directory.
func (d Dir) inspect() (was, now record, err error) {
	mountOf := d.mountOf
	if mountOf == nil {
		mountOf = mountPoint
	}
	mount, err := mountOf(d.Path)
	dataMount, dataErr := mountOf(d.DataDir)
	if err := errors.Join(err, dataErr); err != nil {
		return was, now, fmt.Errorf("find the filesystem of %s: %w", d.Path, err)
	}
	b, err := os.ReadFile(filepath.Join(d.DataDir, recordFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return was, now, err
	}
	if json.Unmarshal(b, &was) != nil || was.Mount == "" {
		was = record{}
	}
	b, _ = os.ReadFile(filepath.Join(d.Path, identityFile)) // a new disk has none
	now = record{Path: d.Path, Mount: mount, Identity: strings.TrimSpace(string(b)), OwnDisk: d.isOwnDisk(mount, dataMount)}
	if was.Path == d.Path && isBelow(was.Mount, mount) && now.Identity != was.Identity && !d.accepted() {
		return was, now, fmt.Errorf("%w: %s was on the filesystem at %s, and is now on the one at %s; mount the disk or "+
			"its replacement, or to store replicas on %[4]s: touch %s", ErrUnmounted, d.Path, was.Mount, mount,
			filepath.Join(d.Path, acceptFile))
	}
	// A bind mount of an empty mount point keeps its place, and a mistaken storage.dir has another path.
	if was.OwnDisk && !now.OwnDisk && now.Identity != was.Identity && !d.accepted() {
		return was, now, fmt.Errorf("%w: the replicas were on a disk of their own at %s, but %s is on the system disk; mount the "+
			"disk or correct storage.dir, or to store replicas on the system disk: touch %s", ErrUnmounted, was.Path, d.Path,
			filepath.Join(d.Path, acceptFile))
	}
	if mount == dataMount {
		now = record{}
	}
	return was, now, nil
}

// isOwnDisk reports whether the filesystem at mount is neither the root filesystem nor the one at dataMount.
func (d Dir) isOwnDisk(mount, dataMount string) bool {
	deviceOf := d.deviceOf
	if deviceOf == nil {
		deviceOf = device
	}
	own, err := deviceOf(mount)
	data, dataErr := deviceOf(dataMount)
	root, rootErr := deviceOf("/")
	return errors.Join(err, dataErr, rootErr) == nil && own != data && own != root
}

func device(path string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Stat(path, &st)
	return st.Dev, err
}

// isBelow reports whether path is inside dir and not dir itself.
func isBelow(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && dir != "" && rel != "." && filepath.IsLocal(rel)
}

// mountPoint returns the mount point of the filesystem that holds path, or would hold it.
func mountPoint(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	resolved, err := filepath.EvalSymlinks(path)
	if errors.Is(err, fs.ErrNotExist) {
		return mountPoint(filepath.Dir(path))
	}
	if err != nil {
		return "", err
	}
	for path = resolved; path != "/"; path = filepath.Dir(path) {
		var own, parent unix.Stat_t
		if err := errors.Join(unix.Stat(path, &own), unix.Stat(filepath.Dir(path), &parent)); err != nil {
			return "", err
		}
		var x unix.Statx_t
		bound := unix.Statx(unix.AT_FDCWD, path, 0, 0, &x) == nil && x.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
		if bound || own.Dev != parent.Dev {
			break
		}
	}
	return path, nil
}
