package reset

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// The directories of a node may also contain a user's files, so a reset touches only the names in
// these lists.
var (
	// stateFiles is in the order of the move. Without its keys, a half-moved node cannot start, and while
	// it has its identity, "clusteradm init" cannot take the rest for leftovers and delete it.
	stateFiles = []string{"pki", "raft", "raft-aside", "before-migration", "migration.stopped", "standing.json", "cuts.json",
		"stopped", "leased", "begin-anew", "notify.json", "filesystems.json", "lvm.json", "imported-targets.json", "owed",
		"schedules", "history", "web", "watchdog", "arbiter", "control.incarnation", "reserve", identity.File}
	// runtimeFiles leaves out the lock files, which keep a daemon from starting during the reset.
	runtimeFiles = []string{"clusterd.pid", "storage.pid", "locks.pid", "services.pid", "finish-stop.pid", "clusterd.sock",
		"clusterd-storage.sock", "clusterd-locks.sock", "clusterd-services.sock", "dlm.sock", "lvm.sock", "snap.sock",
		"pending-stop.json", "services.d", "claims", "filesystem-freezes", "syncs", "web", "dlm", "dlm.json", "dlm.lease", "plocks",
		"gfs2-journals", "boot-logins", "crash-ready", "paused-units", "volume-dir"}
)

// The state that a reset and "clusteradm leave" move aside is in directories with these prefixes.
const (
	resetPrefix = "reset-"
	leftPrefix  = "left-"
)

// neededBy is a subdirectory of the state that was moved aside. It has a file for each replica that may need the
// keys, named after the replica's ID and with a description. Only the erasure of that replica removes the file, because
// a replica that is not in the volume directory may be elsewhere. The shell's * omits the name when a user moves the state back.
const neededBy = ".needed-by"

// isState reports whether a name in data_dir belongs to the state, perhaps as a temporary file.
func isState(name string) bool {
	base, rest, _ := strings.Cut(name, ".new")
	return slices.Contains(stateFiles, strings.TrimSuffix(base, durable.SpareSuffix)) && strings.Trim(rest, "0123456789") == ""
}

// isAside reports whether a name in data_dir is a directory of state that was moved aside.
func isAside(dataDir, name string) bool {
	if !strings.HasPrefix(name, resetPrefix) && !strings.HasPrefix(name, leftPrefix) {
		return false
	}
	entries, err := os.ReadDir(filepath.Join(dataDir, name))
	return err == nil && !slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		return !isState(e.Name()) && e.Name() != neededBy
	})
}

// entriesOf returns the names in a directory for which match is true.
func entriesOf(dir string, match func(name string) bool) (names []string) {
	entries, _ := os.ReadDir(dir) // Run has read the identity, so the directory is readable or missing
	for _, e := range entries {
		if match(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names
}

// asideDirs returns the paths of the directories with state that was moved aside.
func asideDirs(dataDir string) (paths []string) {
	for _, name := range entriesOf(dataDir, func(name string) bool { return isAside(dataDir, name) }) {
		paths = append(paths, filepath.Join(dataDir, name))
	}
	return paths
}

// clustersAside returns the names of the clusters whose state was moved aside.
func clustersAside(dataDir string) (names []string) {
	for _, dir := range asideDirs(dataDir) {
		if id, known, err := identity.Load(dir); known && err == nil {
			names = append(names, id.Cluster)
		}
	}
	return names
}

// foreignFiles returns the names in data_dir that a reset does not know.
func foreignFiles(cfg *config.Config) []string {
	return entriesOf(cfg.DataDir, func(name string) bool {
		return !isState(name) && !isAside(cfg.DataDir, name) && !volumedir.IsOwnFile(name) && name != "lost+found" &&
			filepath.Join(cfg.DataDir, name) != filepath.Clean(cfg.VolumeDir())
	})
}

// checkMovable returns an error if a part of the state is a filesystem of its own, which cannot be renamed.
func checkMovable(dataDir string) error {
	for _, name := range entriesOf(dataDir, isState) {
		path := filepath.Join(dataDir, name)
		var x unix.Statx_t
		if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &x) == nil && x.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
			return refusal("stop clusterd, unmount that filesystem, and repeat the command",
				"reset: cannot move %s aside, because it is a mount point", path)
		}
	}
	return nil
}

// moveStateAside moves the state into a new directory in dataDir, and returns its path. needs has the content of
// neededBy. A machine that has never been a member has only files that the daemon recreates, and gets no directory.
func moveStateAside(dataDir string, needs map[string]string) (string, error) {
	names := entriesOf(dataDir, isState)
	if !slices.ContainsFunc(names, func(name string) bool { return name != "reserve" && !strings.HasPrefix(name, "control.incarnation") }) {
		return "", removeAll(dataDir, names)
	}
	slices.SortStableFunc(names, func(a, b string) int { return slices.Index(stateFiles, a) - slices.Index(stateFiles, b) })
	aside, err := os.MkdirTemp(dataDir, resetPrefix+time.Now().UTC().Format("20060102-150405-"))
	if err == nil {
		err = os.Mkdir(filepath.Join(aside, neededBy), 0o700)
	}
	if err != nil {
		return "", err
	}
	for id, description := range needs {
		if err := durable.WriteFile(filepath.Join(aside, neededBy, id), []byte(description+"\n"), 0o600); err != nil {
			return "", err
		}
	}
	for _, name := range names {
		if err := durable.Move(filepath.Join(dataDir, name), filepath.Join(aside, name)); err != nil {
			return "", err
		}
	}
	return aside, removeAll(aside, []string{"reserve"})
}

// releaseState records in all state that was moved aside that the replica id has been erased.
func releaseState(dataDir, id string) (err error) {
	for _, dir := range asideDirs(dataDir) {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, neededBy, id)))
	}
	return err
}

// needsOf returns the sorted descriptions of the replicas that may need the state in dir.
func needsOf(dir string) (all []string) {
	entries, err := readDir(filepath.Join(dir, neededBy))
	if err != nil {
		return []string{err.Error()}
	}
	for _, e := range entries {
		b, _ := os.ReadFile(filepath.Join(dir, neededBy, e.Name())) // the name alone keeps the state
		all = append(all, cmp.Or(strings.TrimSpace(string(b)), e.Name()))
	}
	slices.Sort(all)
	return all
}

// deleteAside deletes the directories whose state was moved back. If unneeded is set, it also overwrites the keys
// in the directories that no replica needs, and deletes them.
func deleteAside(dataDir string, unneeded bool) error {
	for _, dir := range asideDirs(dataDir) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		hasState := slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != neededBy })
		if hasState && (!unneeded || len(needsOf(dir)) > 0) {
			continue
		}
		if err := identity.Destroy(dir); err != nil {
			return err
		}
		if err := errors.Join(os.RemoveAll(dir), durable.SyncDir(dataDir)); err != nil {
			return err
		}
	}
	return nil
}

func clearRunDir(runDir string) error { return removeAll(runDir, runtimeFiles) }

func removeAll(dir string, names []string) (err error) {
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
	}
	return err
}
