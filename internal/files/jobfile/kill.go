package jobfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/blockhouse-san/blockhouse/internal/system/proctree"
)

// envPrefix is followed by the job's ID in the name of an environment variable. The value is the
// path of the file, which distinguishes the jobs of several nodes on one machine.
const envPrefix = "BLOCKHOUSE_LOCK_JOB_"

// Kill sends SIGKILL to the processes of a job, and reports whether none was left. The caller
// repeats the call until that is so.
//
// A process belongs to the job if it has the job's descriptor or environment variable, or if it
// descends from such a process. Many programs drop one of the two marks for their children, but
// few drop both.
func Kill(path string, id uint64) (gone bool, err error) { return kill(path, id, 1) }

// KillAll is Kill for all jobs. It also waits for the keepers to notice that their jobs are gone.
func KillAll(path string) (gone bool, err error) {
	if gone, err = kill(path, 0, regionSize); !gone || err != nil {
		return false, err
	}
	running, err := AnyRunning(path)
	return !running && err == nil, err
}

// kill kills the jobs with count consecutive IDs, starting at first.
func kill(path string, first, count uint64) (gone bool, err error) {
	open, err := lockedAt(path, inherited+first, count)
	if err != nil {
		return false, err
	}
	wanted := func(number string, base uint64) bool {
		n, err := strconv.ParseUint(number, 10, 64)
		return err == nil && n >= base+first && n < base+first+count
	}
	file, _ := os.Stat(path) // if it is missing, no descriptor matches
	killed, err := proctree.Signal(func(p proctree.Process) bool {
		return hasVariable(p.PID, path, func(id string) bool { return wanted(id, 0) }) ||
			open && hasDescriptor(p.PID, file, func(offset string) bool { return wanted(offset, inherited) })
	}, syscall.SIGKILL)
	return !open && len(killed) == 0 && err == nil, err
}

// hasVariable reports whether a process was started with the environment variable of a wanted job.
func hasVariable(pid int, path string, wanted func(id string) bool) bool {
	environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // it may have exited, or belong to another user
	for entry := range strings.SplitSeq(string(environ), "\x00") {
		if rest, ok := strings.CutPrefix(entry, envPrefix); ok {
			if id, value, _ := strings.Cut(rest, "="); value == path && wanted(id) {
				return true
			}
		}
	}
	return false
}

// hasDescriptor reports whether a process has file open with a lock at a wanted offset.
func hasDescriptor(pid int, file os.FileInfo, wanted func(offset string) bool) bool {
	fds, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid)) // it may have exited, or belong to another user
	for _, fd := range fds {
		// The name is compared first, because stat can hang on a file of a failed filesystem.
		link := fmt.Sprintf("/proc/%d/fd/%s", pid, fd.Name())
		if target, _ := os.Readlink(link); filepath.Base(target) != Name {
			continue
		}
		if opened, err := os.Stat(link); err != nil || !os.SameFile(file, opened) {
			continue
		}
		info, _ := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%s", pid, fd.Name()))
		for line := range strings.Lines(string(info)) {
			if f := strings.Fields(line); len(f) > 1 && f[0] == "lock:" && wanted(f[len(f)-1]) {
				return true
			}
		}
	}
	return false
}
