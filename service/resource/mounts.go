package resource

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// mount is a line of /proc/PID/mountinfo.
type mount struct {
	device string // MAJOR:MINOR
	dir    string
	kind   string
	source string
}

// mountsOf returns the mounts that a process sees. pid is a number or "self".
func mountsOf(pid string) ([]mount, error) {
	b, err := os.ReadFile("/proc/" + pid + "/mountinfo")
	return parseMounts(string(b)), err
}

// parseMounts parses the contents of a mountinfo file.
func parseMounts(text string) (out []mount) {
	for _, m := range mounttable.Parse(text, nil) {
		out = append(out, mount{device: fmt.Sprintf("%d:%d", m.Major, m.Minor), dir: m.Mountpoint, kind: m.FSType, source: m.Source})
	}
	return out
}

// coversVolumeOf reports whether an operator has mounted m in the place of the volume of r. The detach of
// the volume leaves such a filesystem alone.
func (m mount) coversVolumeOf(r placed) bool {
	return r.onVolume() && !strings.HasPrefix(sysfs("/sys/dev/block", m.device, "dm/uuid"), "mpath-")
}

// mountsOn returns the filesystems that are stacked on a directory, the visible one last.
func mountsOn(dir string) ([]mount, error) {
	dir = resolved(dir)
	all, err := mountsOf("self")
	return slices.DeleteFunc(all, func(m mount) bool { return m.dir != dir }), err
}

// mounted counts the filesystems that are mounted on a directory.
func mounted(dir string) (int, error) {
	on, err := mountsOn(dir)
	return len(on), err
}

// resolved returns a directory as the kernel lists it, without symbolic links. It does not touch a
// filesystem that is mounted on the directory, because that may hang.
func resolved(dir string) string {
	mounts, _ := mountsOf("self") // without the list, every directory is examined
	for range 40 {                // the kernel's limit of nested links
		dir = filepath.Clean(dir)
		if parent, err := filepath.EvalSymlinks(filepath.Dir(dir)); err == nil {
			dir = filepath.Join(parent, filepath.Base(dir))
		}
		if slices.ContainsFunc(mounts, func(m mount) bool { return m.dir == dir }) {
			break
		}
		target, err := os.Readlink(dir)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(dir), target)
		}
		dir = target
	}
	return dir
}

// isUnder reports whether path is dir or is below it.
func isUnder(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// writeTime is the default timeout of the check of a filesystem. It is long, because a backup may
// freeze the filesystem, and because a stop would hang as well and end in a fence.
const writeTime = 5 * time.Minute

// checkScript writes a new file through to the disk and removes it. It runs as a process, because
// a thread that waits for a disk would keep the worker from exiting.
const checkScript = `rm -f -- "$0"; dd if=/dev/zero of="$0" bs=512 count=1 conv=excl,fsync status=none; ` +
	`status=$?; rm -f -- "$0"; exit $status`

// harmlessWriteErrors do not indicate a broken filesystem, and would recur on any other node.
// Examine reports a full filesystem.
var harmlessWriteErrors = []string{"No space left on device", "Disk quota exceeded", "Permission denied",
	"Operation not permitted"}

// checkWrite returns an error if the filesystem of a resource does not complete a write.
func checkWrite(ctx context.Context, j job) error {
	dir := j.Params["directory"]
	if readOnly(j.placed) {
		return nil
	}
	r, err := j.supervisor.Run(ctx, j.timeout("check", writeTime), plainEnv,
		"/bin/sh", "-c", checkScript, filepath.Join(dir, ".blockhouse-check-"+j.service))
	reports := func(text string) bool { return !r.TimedOut && strings.Contains(r.Output, text) }
	// A share or the source of a bind mount may be read-only although the options do not say so.
	borrowed := j.Params["device"] != "" && j.Device() == ""
	if slices.ContainsFunc(harmlessWriteErrors, reports) || borrowed && reports("Read-only file system") {
		return nil
	}
	return outcome("a write to "+dir, r, err)
}

// hasReadOnlyOption reports whether the mount options of a resource include "ro".
func (r placed) hasReadOnlyOption() bool {
	return slices.Contains(mountopt.Split(r.Params["options"]), "ro")
}

// readOnly reports whether the filesystem of a resource is meant to refuse writes.
func readOnly(r placed) bool {
	if r.hasReadOnlyOption() {
		return true
	}
	on, _ := mountsOn(r.Params["directory"]) // without the list, the write shows what is wrong
	if len(on) == 0 {
		return false
	}
	top := on[len(on)-1]
	return slices.Contains([]string{"iso9660", "udf", "squashfs", "erofs"}, top.kind) ||
		sysfs("/sys/dev/block", top.device, "ro") == "1"
}
