package lockd

import (
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// process identifies a local process, even after its PID has been reused.
type process struct {
	pid   int
	start string // start time in clock ticks since boot; empty if it had already exited
}

// peer returns the process at the other end of a unix socket.
func peer(c net.Conn) (p process) {
	p.pid = sockname.PeerPID(c)
	p.start = startTime(p.pid)
	return p
}

// startTime returns the start time of a process, or "" if the process has exited.
func startTime(pid int) string {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return ""
	}
	stat, err := p.Stat()
	if err != nil || stat.State == "Z" || stat.State == "X" {
		return ""
	}
	return strconv.FormatUint(stat.Starttime, 10)
}

// exited reports whether the process has exited.
func (p process) exited() bool { return p.start == "" || startTime(p.pid) != p.start }

// These are the owners of persistent locks. The lock of an active volume belongs to the host. Every
// other lock belongs to the process that works under it.
const (
	volumeOwner  = "lvm"
	commandOwner = "lvm command"
)

// owner returns the owner name for a lock of this process. serial distinguishes the requests of one
// process.
func (p process) owner(serial int64) string {
	return fmt.Sprintf("%s %d %s %d", commandOwner, p.pid, p.start, serial)
}

// parseOwner parses a name created by process.owner. ok is false if the name does not identify a
// process.
func parseOwner(owner string) (p process, ok bool) {
	f := strings.Fields(strings.TrimPrefix(owner, commandOwner))
	if !strings.HasPrefix(owner, commandOwner) || len(f) != 3 {
		return p, false
	}
	pid, err := strconv.Atoi(f[0])
	return process{pid, f[1]}, err == nil
}
