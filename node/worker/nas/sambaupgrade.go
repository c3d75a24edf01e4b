package nas

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

// A running smbd cannot load the modules of another version, and keeps the flaws that an update has
// fixed. The package restarts only the node's own smbd, so the server restarts its Samba itself.

// settleTime is how long Samba's files must be unchanged before a restart, because a package manager
// replaces them one by one.
const settleTime = 5 * time.Second

// sambaFiles has patterns below /usr for one file of each package that smbd loads when it starts. It
// loads the modules for each connection, so those need no restart.
var sambaFiles = append([]string{"sbin/smbd"}, distro.LibraryPatterns("samba/libsmbd-base*")...)

var errRestarting = errors.New("the server is restarting Samba after an upgrade")

// sambaVersion returns a text that changes when one of Samba's packages is replaced.
func sambaVersion() string {
	var b strings.Builder
	for _, pattern := range sambaFiles {
		files, _ := filepath.Glob("/usr/" + pattern) // the patterns are valid
		for _, file := range files {
			if info, err := os.Stat(file); err == nil {
				fmt.Fprintln(&b, file, info.Size(), info.ModTime().Unix())
			}
		}
	}
	return b.String()
}

// sambaUpgrade decides when Samba is restarted. Its strings are results of sambaVersion.
type sambaUpgrade struct {
	running, installed string
	since              time.Time // when installed was first seen, or was last found to be incomplete
	restarted          bool
}

// due reports whether smbd must be restarted now, in which case it counts as restarted.
func (u *sambaUpgrade) due(installed string, smbdRuns bool, canStart func() error) bool {
	if !smbdRuns {
		u.running = installed
	}
	if installed != u.installed {
		u.installed, u.since = installed, time.Now()
	}
	if installed == u.running || time.Since(u.since) < settleTime {
		return false
	}
	// While the new smbd cannot start, the old one at least serves its present clients.
	if canStart() != nil {
		u.since = time.Now()
		return false
	}
	u.running, u.restarted = installed, true
	return true
}

// checkSambaInstalled returns an error while a program that the start of Samba needs cannot run.
func checkSambaInstalled(ctx context.Context) error {
	return errors.Join(require(nashost.Needs{SMB: true}), runTool(ctx, "smbd", "--version"), runTool(ctx, "net", "--version"))
}

// restartSamba ends all processes of Samba, and makes the server apply its configuration again.
func (s *server) restartSamba(ctx context.Context) error {
	fmt.Fprintln(os.Stderr, "restarting Samba, because its packages have changed")
	s.health.checks.interrupt(s, nashost.PortSMB, errRestarting)
	delete(s.daemons.pids, "smbd")
	s.status.Ports = slices.DeleteFunc(s.status.Ports, func(port uint16) bool { return port == nashost.PortSMB })
	s.configFile = nil
	// The status comes first, so that the service's health check does not take the restart for a crash.
	err := nashost.Inside.Write(nashost.StatusFile, s.status)
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	killMatching(ctx, func(pid int) bool {
		program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)) // the process may have exited
		return strings.Contains(program, "/smbd") || strings.Contains(program, "/samba/")
	})
	return err
}
