package dlmc

import (
	"fmt"
	"os"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// ControldRuns reports whether dlm_controld drives the kernel's lock manager on this machine.
// Serve listens on the same socket, so the name of the listening process decides.
func ControldRuns() bool { return listenerOf(OrderSocket) == "dlm_controld" }

// listenerOf returns the name of the process that listens on a Unix socket, or "".
func listenerOf(address string) string {
	peer, err := sockname.Owner(address)
	if err != nil || peer.Uid != uint32(os.Geteuid()) {
		return ""
	}
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", peer.Pid)) // a process that has exited has no name
	return strings.TrimSpace(string(name))
}
