package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Any access to a filesystem can sleep uninterruptibly while the filesystem is frozen or has no path.
// A thread in that state would keep the plugin from exiting, so a child process makes each access.

// AccessCommand is the command of the driver's binary that calls Access.
const AccessCommand = "access-filesystem"

// The actions of Access. Only actionWrite waits for a frozen filesystem.
const (
	actionRead  = "read"
	actionWrite = "write"
	actionUsage = "usage"
	actionTrim  = "trim"
)

const (
	// probeTime is how long a call waits for a filesystem. The kubelet waits two minutes for a call.
	probeTime = 20 * time.Second
	// absentAttribute is an extended attribute that is never set.
	absentAttribute = "trusted.blockhouse.absent"
	// ioctlTrim is FITRIM in linux/fs.h.
	ioctlTrim = 0xc0185879
)

// accessResult is the output of Access.
type accessResult struct {
	Errno unix.Errno    // the error of the system call, or 0
	Usage unix.Statfs_t // for actionUsage
}

// Access performs an action on the filesystem of the device MAJOR:MINOR, which is mounted on dir, and
// writes the result to out. It is the body of the plugin's child processes.
func Access(out io.Writer, action, dir, device string) error {
	var r accessResult
	if err := r.perform(action, dir, device); err != nil && !errors.As(err, &r.Errno) {
		return err
	}
	return json.NewEncoder(out).Encode(r)
}

func (r *accessResult) perform(action, dir, device string) error {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // nothing was written through it
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	if fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)) != device {
		return fmt.Errorf("device %s is no longer mounted on %s", device, dir)
	}
	switch action {
	case actionRead:
		_, err = unix.Fgetxattr(fd, absentAttribute, nil)
		return err
	case actionWrite: // this write changes nothing
		return unix.Fremovexattr(fd, absentAttribute)
	case actionUsage:
		return unix.Fstatfs(fd, &r.Usage)
	case actionTrim:
		whole := struct{ start, length, minLength uint64 }{length: math.MaxUint64}
		_, _, r.Errno = unix.Syscall(unix.SYS_IOCTL, uintptr(fd), ioctlTrim, uintptr(unsafe.Pointer(&whole)))
		return nil
	}
	return fmt.Errorf("unknown action %q", action)
}

// accessInChild runs Access in a child process on the disk's staging mount. If awaitExit is set, it returns
// only when that process is gone.
func accessInChild(ctx context.Context, d *disk, action string, awaitExit bool) (*accessResult, error) {
	out, err := run.Program{Args: []string{"/proc/self/exe", AccessCommand, action, d.Mount, cmp.Or(d.Overlay, d.Number)},
		AwaitExit: awaitExit}.Run(ctx)
	r := new(accessResult)
	if err == nil {
		err = json.Unmarshal([]byte(out.Stdout), r)
	}
	if err != nil {
		return nil, fmt.Errorf("access the filesystem on %s (%s): %w: %s", d.Mount, action, err, out.Stderr)
	}
	return r, nil
}

// probe is like accessInChild, but fails after probeTime. At most one process for each volume and action
// stays blocked, and that process never keeps a pod's mount busy, because it uses the staging mount.
func (s *Server) probe(ctx context.Context, d *disk, action string) (*accessResult, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	r, err := plugin.Run(ctx, s.polls, action, d.uuid+"/"+action, func(ctx context.Context) (*accessResult, error) {
		return s.access(ctx, d, action, true)
	})
	if code := status.Code(err); code != codes.DeadlineExceeded && code != codes.Aborted {
		return r, err
	}
	next := advice.Run("volume status %s", d.uuid) + " on a storage node"
	if action == actionWrite {
		next = "if it is frozen, run " + advice.Shell("fsfreeze -u %s", d.Mount) + ", on " + s.config.Name + "; otherwise " + next
	}
	return nil, api.Errorf(api.CodeUnreachable, next, "the filesystem of volume %s does not respond (%s)", d.uuid, action)
}

// noPath returns the error for a call that would wait for a path to the disk.
func (s *Server) noPath(d *disk) error {
	return api.Errorf(api.CodeUnreachable, advice.Run("volume status %s", d.uuid)+
		" on a storage node, then multipath -ll on "+s.config.Name, "no path to volume %s is up", d.uuid)
}
