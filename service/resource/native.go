package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// mountTime is the default timeout of a mount. It allows for a journal replay.
const mountTime = 10 * time.Minute

// fs is the resource type for a filesystem that is mounted on `directory`. The filesystem is either
// on `device`, with `fstype` as for mount(8), or on a volume of the cluster, which the parameter
// `volume` or an enclosing volume resource names. The volume is attached when the resource starts.
// If the volume is empty, it is formatted with the filesystem type `mkfs`. `options` is passed to
// mount(8).
type fs struct{}

func (fs) check(r placed) error {
	p := r.Params
	if (p["device"] == "") == (r.volume == "" && p["volume"] == "") {
		return fmt.Errorf("%s needs exactly one of device and volume, unless it is nested in a volume resource", label(r))
	}
	return errors.Join(absolute(r, "directory"), checkMkfs(r))
}

// checkMkfs returns an error if `mkfs` names an unsupported filesystem type, so that this is
// detected before anything is attached.
func checkMkfs(r placed) error {
	if k := r.Params["mkfs"]; k != "" && k != "ext4" && k != "xfs" {
		return fmt.Errorf("%s: invalid mkfs type %q: must be ext4 or xfs", label(r), k)
	}
	return nil
}

func (fs) lacks(m *Machine, r placed) []string { return volume{}.lacks(m, r) }

func (volume) lacks(m *Machine, r placed) []string {
	if m.DiskLacks == nil || diskOf(r).Volume == "" {
		return nil
	}
	return m.DiskLacks(r.Params["mkfs"])
}

// diskOf returns how a resource needs its volume to be attached.
func diskOf(r placed) Disk {
	return Disk{Volume: cmp.Or(r.Params["volume"], r.volume), Mount: r.Params["directory"], Options: r.Params["options"],
		Mkfs: r.Params["mkfs"], Shared: r.Params["shared"] == "true"}
}

func (fs) start(ctx context.Context, m *Machine, j job) error {
	dir, device := j.Params["directory"], j.Params["device"]
	if on, err := mounted(dir); err != nil || on > 0 {
		return errors.Join(err, fmt.Errorf("a filesystem is already mounted on %s", dir))
	}
	if device == "" {
		return attach(ctx, m, j.placed)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return hardError{err}
	}
	fstype := j.Params["fstype"]
	if m.MountGFS2 != nil {
		switch kind, err := filesystemType(ctx, j); {
		case err != nil:
			return err
		case kind == anyButGFS2:
			fstype = kind
		case kind == "gfs2":
			ctx, cancel := context.WithTimeout(ctx, j.timeout("start", mountTime))
			defer cancel()
			return m.MountGFS2(ctx, devicePath(ctx, device), dir, j.Params["options"])
		}
	}
	args := []string{"mount"}
	if fstype != "" {
		args = append(args, "-t", fstype)
	}
	options, env := mountOptions(j.placed)
	if options != "" {
		args = append(args, "-o", options)
	}
	r, err := j.supervisor.Run(ctx, j.timeout("start", mountTime), env, append(args, "--", device, dir)...)
	return outcome("mount", r, err)
}

func (fs) monitor(ctx context.Context, _ *Machine, j job) error {
	if on, err := mounted(j.Params["directory"]); err != nil || on == 0 {
		return cmp.Or(err, errStopped)
	}
	return checkWrite(ctx, j)
}

func (fs) stop(ctx context.Context, m *Machine, j job) error {
	return fs{}.clear(ctx, m, j.placed, false)
}

// clear terminates the users of the filesystem, and unmounts it. If that fails, the error names
// them.
func (fs) clear(ctx context.Context, m *Machine, r placed, late bool) error {
	users, err := m.vacate(ctx, r, late)
	if r.onVolume() {
		// A plain unmount hangs if the disk has no path. A forced detach also works with nested mounts.
		err = detach(ctx, m, r, late)
	} else if err == nil {
		err = unmountAll(r.Params["directory"])
	}
	if err != nil && len(users) > 0 {
		return fmt.Errorf("%w; it is used by %s", err, describe(users))
	}
	return err
}

// onVolume reports whether a filesystem resource is on a volume of the cluster.
func (r placed) onVolume() bool { return r.Params["device"] == "" && diskOf(r).Volume != "" }

// unmountAll unmounts every filesystem that is stacked on dir.
func unmountAll(dir string) error {
	for {
		on, err := mounted(dir)
		if err != nil || on == 0 {
			return err
		}
		if err := unix.Unmount(resolved(dir), unix.UMOUNT_NOFOLLOW); err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
	}
}

// volume is the resource type that attaches the cluster volume named by `volume` as a disk of this
// node. If `shared` is "true", other hosts may attach the volume too.
type volume struct{}

var errNoDisks = errors.New("this node cannot attach volumes")

func (volume) check(r placed) error { return errors.Join(need(r, "volume"), checkMkfs(r)) }

func (volume) start(ctx context.Context, m *Machine, j job) error { return attach(ctx, m, j.placed) }

func attach(ctx context.Context, m *Machine, r placed) error {
	if m.Disks == nil {
		return hardError{errNoDisks}
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout("start", mountTime))
	defer cancel()
	return m.Disks.Attach(ctx, diskOf(r))
}

func (volume) monitor(_ context.Context, m *Machine, j job) error {
	if m.Disks == nil {
		return errNoDisks
	}
	if on, err := m.Disks.Attached(j.Params["volume"]); err != nil || on {
		return err
	}
	return errStopped
}

func (volume) stop(ctx context.Context, m *Machine, j job) error {
	return volume{}.clear(ctx, m, j.placed, false)
}

func (volume) clear(ctx context.Context, m *Machine, r placed, late bool) error {
	return detach(ctx, m, r, late)
}

func detach(ctx context.Context, m *Machine, r placed, late bool) error {
	if m.Disks == nil {
		return nil // the resource cannot have started
	}
	if r.Timeouts.Stop != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Timeouts.Stop)
		defer cancel()
	}
	return m.Disks.Detach(ctx, diskOf(r).Volume, late)
}
