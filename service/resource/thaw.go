package resource

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

// thawTime is how long a stop waits for thaws. A thaw that waits for its disk continues afterward.
const thawTime = 2 * time.Second

// Thaw thaws the filesystems of a service that another program has frozen. Call it before the service
// stops, because a process that waits for a frozen filesystem cannot be killed.
func (m *Machine) Thaw(ctx context.Context, s *service.Spec) {
	var dirs []string
	for _, r := range outermostMounts(s) {
		on, _ := mountsOn(mountPointOf(r)) // without the list, the unmount reports the problem
		if len(on) == 0 {
			continue
		}
		if top := on[len(on)-1]; !top.coversVolumeOf(r) {
			dirs = append(dirs, top.dir)
		}
	}
	m.thaw(ctx, dirs...)
}

// outermostMounts returns the resources whose mount point is not inside another one of the service. To
// resolve the path of an inner mount point, the kernel would read the outer filesystem, which may hang.
func outermostMounts(s *service.Spec) []placed {
	return slices.DeleteFunc(ordered(s.Resources, ""), func(r placed) bool {
		dir := mountPointOf(r)
		return dir == "" || slices.ContainsFunc(mountPoints(s), func(outer string) bool {
			return outer != dir && isUnder(dir, outer)
		})
	})
}

// thaw thaws the filesystems that are mounted on or below the directories. The kernel would keep a
// frozen filesystem and its disk open after the unmount.
func (m *Machine) thaw(ctx context.Context, dirs ...string) {
	ctx, cancel := context.WithTimeout(ctx, thawTime)
	defer cancel()
	text, _ := os.ReadFile("/proc/self/mountinfo") // without the list, the unmount reports the problem
	for _, x := range thawable(mounttable.Parse(string(text), nil), dirs) {
		if (quiesce.Filesystem{Dir: x.Mountpoint, MountID: x.ID}).Thaw(ctx) {
			m.log("thawed a frozen filesystem of a service", zap.String("directory", x.Mountpoint))
		}
	}
}

// thawable returns the mounts of local disks on or below the directories. It omits bind mounts of
// other filesystems and cluster filesystems, because their freeze concerns other users too.
func thawable(table []*mountinfo.Info, dirs []string) (out []*mountinfo.Info) {
	seen := map[string]bool{}
	for _, x := range table {
		first := !seen[mountedDevice(x)]
		seen[mountedDevice(x)] = true
		if first && strings.HasPrefix(x.Source, "/dev/") && !clusterFilesystem(x.FSType) &&
			slices.ContainsFunc(dirs, func(dir string) bool { return isUnder(x.Mountpoint, dir) }) {
			out = append(out, x)
		}
	}
	return out
}
