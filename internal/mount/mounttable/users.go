package mounttable

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// MountID returns the mount ID from the contents of an fdinfo file, or -1.
func MountID(fdinfo string) int {
	var id int
	_, value, _ := strings.Cut(fdinfo, "mnt_id:")
	if _, err := fmt.Sscan(value, &id); err != nil {
		return -1
	}
	return id
}

// Uses reports whether the process with the given directory in /proc has a directory or an open file
// in a mount whose ID matches, or maps a file of the device MAJOR:MINOR. It avoids stat(2), which
// takes a cluster lock on GFS2.
func Uses(process, device string, matches func(mountID int) bool) bool {
	read := func(path string) string {
		b, _ := os.ReadFile(path) // a process that exits meanwhile uses nothing
		return string(b)
	}
	inMounts := func(fdinfo string) bool { return matches(MountID(read(fdinfo))) }
	for _, link := range []string{"cwd", "root", "exe"} {
		fd, err := unix.Open(filepath.Join(process, link), unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		in := inMounts("/proc/self/fdinfo/" + strconv.Itoa(fd))
		_ = unix.Close(fd) // nothing was written through it
		if in {
			return true
		}
	}
	files, _ := filepath.Glob(filepath.Join(process, "fdinfo/*")) // the pattern is valid
	if slices.ContainsFunc(files, inMounts) {
		return true
	}
	for line := range strings.Lines(read(filepath.Join(process, "maps"))) {
		// 7f00-7f01 r--p 00000000 fd:01 1234 /srv/db/file
		var major, minor uint
		if f := strings.Fields(line); len(f) > 3 {
			if _, err := fmt.Sscanf(f[3], "%x:%x", &major, &minor); err == nil && fmt.Sprintf("%d:%d", major, minor) == device {
				return true
			}
		}
	}
	return false
}
