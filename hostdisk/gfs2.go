package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
)

// admissionTime is how long a service or a booting host waits for the cluster to admit a GFS2
// mount. Such mounts often follow the loss of a node, and mounts are refused until every lost node
// is fenced.
const admissionTime = time.Minute

// mountRefused is the exit status of a mount helper whose arguments were valid.
const mountRefused = 32

// MountGFS2 mounts a GFS2 filesystem on an arbitrary device in the same way as one on a volume. It
// waits for the cluster to admit the mount.
func (h *Host) MountGFS2(ctx context.Context, device, dir, options string) error {
	return h.mountGFS2(ctx, &Wish{Volume: device, Mount: dir, Options: options}, device, true)
}

// mountGFS2 mounts a GFS2 filesystem through the mount helper in clusteradm, which runs the
// admission checks and sets errors=panic. mount(8) would call that helper only where it is
// installed as mount.gfs2.
func (h *Host) mountGFS2(ctx context.Context, w *Wish, device string, patient bool) error {
	if h.External {
		return mountExternalGFS2(ctx, w, device)
	}
	for end := time.Now().Add(admissionTime); ; {
		c, err := h.compat("mount.gfs2", device, w.Mount, "-o", helperOptions(w, exists("/sys/fs/selinux/enforce")))
		if err != nil {
			return fmt.Errorf("mount %s on %s: %w", w.Volume, w.Mount, err)
		}
		_, err = runProgram(ctx, c)
		var refusal *commandError
		if !errors.As(err, &refusal) {
			return err
		}
		if !patient || refusal.code != mountRefused || time.Now().After(end) || sleep(ctx, time.Second) != nil {
			why, next, _ := strings.Cut(strings.TrimSpace(strings.ReplaceAll(refusal.output, "mount.gfs2: ", "")),
				"\nnext: ")
			code := api.CodeRefused
			if patient && ctx.Err() != nil { // The wait was cut short, so another attempt may succeed.
				code = api.CodeTimeout
			}
			return api.Errorf(code, next, "mount %s on %s: %s", w.Volume, w.Mount, strings.ReplaceAll(why, "\n", "; "))
		}
	}
}

// helperOptions returns the options for the mount helper. Like mount(8), it leaves out SELinux
// contexts on a host without SELinux, whose kernel would refuse them.
func helperOptions(w *Wish, selinux bool) string {
	if selinux {
		return mountOptions(w)
	}
	return mountopt.WithoutContexts(mountOptions(w))
}

// mountExternalGFS2 mounts a GFS2 filesystem on a host that is not a node. Other cluster software,
// such as corosync, controls the locks there, so the mount helper would refuse the mount.
func mountExternalGFS2(ctx context.Context, w *Wish, device string) error {
	proto, err := lockProto(device, w.Options)
	if err != nil {
		return err
	}
	options := mountOptions(w)
	if proto == "lock_dlm" {
		options = panicOptions(w)
	}
	if _, err := runTool(ctx, "mount", "-i", "-t", "gfs2", "-o", options, device, w.Mount); err != nil {
		return fmt.Errorf("mount %s on %s: %w", w.Volume, w.Mount, err)
	}
	return nil
}

// panicOptions returns the mount options of a clustered GFS2 filesystem.
func panicOptions(w *Wish) string {
	if choosesErrors(w.Options) {
		return mountOptions(w)
	}
	return mountOptions(w) + ",errors=panic"
}

// choosesErrors reports whether the mount options already specify how GFS2 handles errors.
func choosesErrors(options string) bool {
	return slices.ContainsFunc(mountopt.Split(options), func(o string) bool {
		return strings.HasPrefix(o, "errors=") || o == "debug" || o == "oopses_ok"
	})
}

// lacksPanic reports whether m is a mount of a clustered GFS2 filesystem that should have
// errors=panic and does not. options are the options that were requested for the mount. m may be
// nil.
func lacksPanic(device string, m *mountpoint, options string) bool {
	if m == nil || m.kind != "gfs2" || choosesErrors(options) || choosesErrors(strings.Join(m.options, ",")) {
		return false
	}
	proto, err := lockProto(device, strings.Join(m.options, ","))
	return err != nil || proto == "lock_dlm"
}

// ensurePanic adds errors=panic to a mount that is missing it, such as a mount from release 0.2.0.
func ensurePanic(ctx context.Context, device string, m *mountpoint, options string) error {
	if !lacksPanic(device, m, options) {
		return nil
	}
	if _, err := runTool(ctx, "mount", "-i", "-o", "remount,errors=panic", m.dir); err != nil {
		return fmt.Errorf("remount %s with errors=panic: %w", m.dir, err)
	}
	return nil
}
