package sharedlv

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// terminateTime is how long an interrupted command may take to exit. lvm2 blocks SIGTERM while it has suspended
// a device, which SIGKILL would leave suspended.
const terminateTime = 10 * time.Minute

// lvm2 runs a command of lvm2. Its error has the command's own complaint.
func lvm2(ctx context.Context, args ...string) error {
	r, err := run.Program{Args: append([]string{"lvm"}, args...), Truncate: true, Terminate: terminateTime, DeathSignal: syscall.SIGTERM,
		Env: append(os.Environ(), "LVM_SUPPRESS_FD_WARNINGS=1")}.Run(ctx)
	if err == nil {
		return nil
	}
	if complaint := complaintIn(r.Stderr); complaint != "" && !r.Stopped {
		return fmt.Errorf("%s: %.400s", args[0], complaint)
	}
	return fmt.Errorf("%s: %w", args[0], err)
}

// complaintIn returns the output of a failed command as one line. lvm2 prints its errors after any number of warnings,
// so the warnings are moved to the end, which may be cut off.
func complaintIn(stderr string) string {
	var errs, warnings []string
	for line := range strings.Lines(stderr) {
		if words := strings.Fields(line); len(words) > 0 && (words[0] == "WARNING:" || words[0] == "Retrying") {
			warnings = append(warnings, words...)
		} else {
			errs = append(errs, words...)
		}
	}
	return strings.Join(append(errs, warnings...), " ")
}

// sizeArgument returns at least size bytes as whole sectors, because lvm2 refuses any other size.
func sizeArgument(size int64) string { return fmt.Sprintf("%ds", (size-1)/meta.SectorSize+1) }

// StartGroup starts the lockspace of the volume's group on this host, unless it is started.
func (n Name) StartGroup(ctx context.Context) error {
	return lvm2(ctx, "vgchange", "--lockstart", n.Group)
}

// Create creates the volume with a tag, wipes old signatures, and activates it exclusively.
func (n Name) Create(ctx context.Context, size int64, tag string) error {
	return lvm2(ctx, "lvcreate", "--yes", "-aey", "--addtag", tag, "--name", n.Volume, "--size", sizeArgument(size), n.Group)
}

// RemoveTag removes a tag from the volume.
func (n Name) RemoveTag(ctx context.Context, tag string) error {
	return lvm2(ctx, "lvchange", "--deltag", tag, n.String())
}

// ActivateShared activates the volume so that other hosts can activate it too.
func (n Name) ActivateShared(ctx context.Context) error {
	err := n.activate(ctx, "-asy")
	if !IsLockedElsewhere(err) {
		return err
	}
	if facts, _ := n.Read(); facts.Moving {
		return fmt.Errorf("only one host can use %s until its pvmove has ended: %w", n, err)
	}
	return err
}

// ActivateExclusively activates the volume, and fails if it is active on another host.
func (n Name) ActivateExclusively(ctx context.Context) error { return n.activate(ctx, "-aey") }

func (n Name) activate(ctx context.Context, mode string) error {
	if err := lvm2(ctx, "lvchange", mode, n.String()); err != nil {
		return err
	}
	if n.Device().Size == 0 {
		return fmt.Errorf("lvchange has skipped %s, because of its activation skip flag or the volume_list of lvm.conf", n)
	}
	return nil
}

// Deactivate deactivates the volume on this host.
func (n Name) Deactivate(ctx context.Context) error { return lvm2(ctx, "lvchange", "-an", n.String()) }

// Refresh gives the active volume the size that its group's metadata has.
func (n Name) Refresh(ctx context.Context) error {
	return lvm2(ctx, "lvchange", "--refresh", n.String())
}

// Extend grows the volume to at least size bytes. The other hosts keep the old size until they call Refresh.
func (n Name) Extend(ctx context.Context, size int64) error {
	return lvm2(ctx, "lvextend", "--lockopt", "skiplv", "--size", sizeArgument(size), n.String())
}

// DeactivateUnused deactivates the volumes of a group on this host. It returns an error if one of them is open.
func DeactivateUnused(ctx context.Context, group string) error {
	return lvm2(ctx, "lvchange", "-an", group)
}

// ResumeMoves makes lvm2 complete the pvmoves of a group whose volumes are active on this host.
func ResumeMoves(ctx context.Context, group string) error {
	return lvm2(ctx, "vgchange", "--poll", "y", group)
}

// LockedElsewhere is part of lvm2's complaint about another host's lock.
const LockedElsewhere = "locked by other host"

// IsLockedElsewhere reports whether an activation has failed because of another host's lock.
func IsLockedElsewhere(err error) bool {
	return err != nil && strings.Contains(err.Error(), LockedElsewhere)
}
