package proctree

import (
	"os"
	"strconv"
	"strings"
	"syscall"
)

// Descendants returns all descendants of the calling process. Each parent comes before its
// children.
//
// It follows the kernel's lists of children and reads no other process, because a job that has lost
// its lock must be killed quickly, however many processes the machine has. On a kernel without
// those lists, it scans all of /proc.
func Descendants() ([]Process, error) {
	self := os.Getpid()
	if _, err := os.Stat(childrenFile(self, strconv.Itoa(self))); err != nil {
		return Find(func(p Process) bool { return p.Parent == self })
	}
	var found []Process
	seen := map[int]bool{} // an orphan can be listed under its old and its new parent
	for queue := children(self); len(queue) > 0; queue = queue[1:] {
		if seen[queue[0]] {
			continue
		}
		// The parent check rejects a PID that another process has taken since it was listed.
		if p, ok := Read(queue[0]); ok && (p.Parent == self || seen[p.Parent]) {
			found, seen[p.PID] = append(found, p), true
			queue = append(queue, children(p.PID)...)
		}
	}
	return found, nil
}

// SignalDescendants sends sig to all descendants of the calling process in the same way as Signal,
// and returns them. The caller must be a child subreaper, so that orphans remain its descendants.
func SignalDescendants(sig syscall.Signal) ([]Process, error) {
	return signal(func(func(Process) bool) ([]Process, error) { return Descendants() }, sig)
}

// children returns the PIDs of the children of all threads of a process. A process that has exited
// has none.
func children(pid int) (pids []int) {
	threads, _ := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task")
	for _, thread := range threads {
		list, _ := os.ReadFile(childrenFile(pid, thread.Name()))
		for field := range strings.FieldsSeq(string(list)) {
			if child, err := strconv.Atoi(field); err == nil {
				pids = append(pids, child)
			}
		}
	}
	return pids
}

func childrenFile(pid int, thread string) string {
	return "/proc/" + strconv.Itoa(pid) + "/task/" + thread + "/children"
}
