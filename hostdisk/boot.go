package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// bootUnit attaches and mounts all disks that are recorded for boot. The mount units exist so that
// applications can depend on a directory (RequiresMountsFor), and so that the host shuts down in
// the right order.
const bootUnit = "blockhouse-disks.service"

// Further units: followUnit and logoutUnit run while an operator has a disk attached, and the mount
// unit of a GFS2 filesystem requires an instance of admitUnit.
const (
	followUnit = "blockhouse-disks-follow.service"
	logoutUnit = "blockhouse-disks-logout.service"
	admitUnit  = "blockhouse-gfs2-admit@.service"
)

// madeBy is the header of every file that this package generates for other software.
const madeBy = "# Made by clusteradm disk attach"

// units writes and removes this package's unit files.
const units = systemd.Header(madeBy)

const followText = madeBy + `, and removed with the last disk.
[Unit]
Description=Follow the replicas and sizes of Blockhouse disks
Documentation=man:clusteradm-disk(8)
After=` + logoutUnit + `
StartLimitIntervalSec=0

[Service]
ExecStart=%s disk follow
Restart=always
RestartSec=5s
`

// logoutText is needed because open-iscsi.service logs out only if it found records at boot, and a
// node that shuts down with sessions is fenced.
const logoutText = madeBy + `, and removed with the last disk.
[Unit]
Description=Log out of Blockhouse disks at shutdown
Documentation=man:clusteradm-disk(8)
Wants=remote-fs-pre.target
After=network-online.target iscsid.service multipathd.service clusterd.service
# These are stopped first. They unmount filesystems and deactivate logical volumes on the disks.
Before=remote-fs-pre.target open-iscsi.service blk-availability.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=%s disk logout
TimeoutStopSec=6min
`

const admitText = madeBy + `, and removed with the last disk.
[Unit]
Description=Check that the cluster admits a GFS2 mount of %%i
After=` + bootUnit + ` clusterd.service dev-disk-by\x2did-dm\x2duuid\x2dmpath\x2d%%i.device

[Service]
Type=oneshot
ExecStart=%s compat mount.gfs2 -f /dev/disk/by-id/dm-uuid-mpath-%%i /
`

const bootText = `# Made by clusteradm disk attach, and removed with the last disk.
[Unit]
Description=Disks of this host in a Blockhouse cluster
Documentation=man:clusteradm-disk(8)
Wants=network-online.target iscsid.service multipathd.service
After=network-online.target iscsid.service multipathd.service clusterd.service
Before=remote-fs.target
StartLimitIntervalSec=0

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=%s disk attach --all --timeout 90s
Restart=on-failure
RestartSec=10s

[Install]
WantedBy=multi-user.target
`

const mountText = `# Made by clusteradm disk attach; clusteradm disk detach %[1]s removes it.
[Unit]
Description=Disk %[1]s
After=%[2]s iscsid.service multipathd.service
%[6]s
[Mount]
What=%[3]s
Where=%[4]s
Options=%[5]s
`

// enableAtBoot records a disk so that it is attached at every boot. On a host without systemd, the
// init system must run "clusteradm disk attach --all".
func (h *Host) enableAtBoot(ctx context.Context, w *Wish, d *Disk) error {
	var old bootRecord
	var was runtimeRecord
	if err := errors.Join(readRecord(wishDir, w.Volume, &old), readRecord(runDir, w.Volume, &was)); err != nil {
		return err
	}
	now := bootRecord{*w, was.Target, was.MadeIt}
	now.Mkfs, now.NoMount, now.WWID = "", false, was.WWID
	if old != now {
		if err := writeRecord(wishDir, w.Volume, now); err != nil {
			return err
		}
	}
	if !systemd.Booted() {
		return nil
	}
	clustered := false
	if d.Filesystem == "gfs2" {
		proto, err := lockProto(d.Device, w.Options)
		if err != nil {
			return err
		}
		clustered = proto == "lock_dlm"
	}
	return withSetupLock(ctx, func() error { return h.writeBootUnits(ctx, &now.Wish, clustered) })
}

// writeBootUnits writes the units that attach and mount a disk at boot. clustered is set for GFS2
// with lock_dlm.
func (h *Host) writeBootUnits(ctx context.Context, w *Wish, clustered bool) error {
	program, err := clusteradm()
	if err != nil {
		return fmt.Errorf("set up attaching disks at boot: %w", err)
	}
	changed, err := units.Write(bootUnit, fmt.Sprintf(bootText, program))
	if err != nil {
		return err
	}
	if changed {
		if _, err := runTool(ctx, "systemctl", "enable", bootUnit); err != nil {
			return fmt.Errorf("set up attaching disks at boot: %w", err)
		}
	}
	if w.Mount == "" {
		return nil
	}
	name, err := systemd.MountUnit(ctx, w.Mount)
	if err != nil {
		return err
	}
	admitChanged := false
	if clustered && !h.External {
		if admitChanged, err = units.Write(admitUnit, fmt.Sprintf(admitText, program)); err != nil {
			return err
		}
	}
	if changed, err = units.Write(name, h.mountUnitText(w, clustered)); err != nil || !changed && !admitChanged {
		return err
	}
	return systemd.Reload(ctx)
}

// mountUnitText returns the mount unit of a disk. Only the packages install our mount helper, so
// the unit of a clustered GFS2 filesystem sets errors=panic itself. On a node, the unit also requires
// the admission checks.
func (h *Host) mountUnitText(w *Wish, clustered bool) string {
	options, requires := mountOptions(w), ""
	if clustered {
		options = panicOptions(w)
	}
	if clustered && !h.External {
		admit := strings.Replace(admitUnit, "@", "@"+w.WWID, 1)
		requires = "Requires=" + admit + "\nAfter=" + admit + "\n"
	}
	return fmt.Sprintf(mountText, w.Volume, bootUnit, byID(w.WWID), systemd.Value(w.Mount), systemd.Value(options), requires)
}

// checkUnitValues refuses a mount point or mount options that a unit file cannot express, or that
// mount(8) would split wrongly. It accepts the values that are stored in before, so that a disk which
// is attached stays usable.
func checkUnitValues(w, before *Wish) error {
	if err := mountopt.CheckContexts(w.Options); err != nil && w.Options != before.Options {
		return api.Errorf(api.CodeUsage, "clusteradm disk attach --help", "%v", err)
	}
	for _, v := range []struct{ what, value, stored string }{
		{"mount point", w.Mount, before.Mount}, {"mount options", w.Options, before.Options},
	} {
		var problem string
		switch {
		case v.value == v.stored:
			continue
		case !utf8.ValidString(v.value) || strings.ContainsFunc(v.value, unicode.IsControl):
			problem = "must be UTF-8 without control characters"
		case strings.HasSuffix(v.value, " ") || strings.HasSuffix(v.value, `\`):
			problem = "must not end with a space or a backslash"
		default:
			continue
		}
		return api.Errorf(api.CodeUsage, "clusteradm disk attach --help",
			"invalid %s %q: %s, because the value goes into a systemd mount unit", v.what, v.value, problem)
	}
	return nil
}

// startHostUnits writes and starts followUnit and logoutUnit. They need not be enabled, because
// every boot attaches the disks again.
func startHostUnits(ctx context.Context) error {
	if !systemd.Booted() {
		return nil
	}
	program, err := clusteradm()
	if err != nil {
		return fmt.Errorf("write the systemd units for attached disks: %w", err)
	}
	changed := false
	for name, text := range map[string]string{followUnit: followText, logoutUnit: logoutText} {
		written, err := units.Write(name, fmt.Sprintf(text, program))
		if err != nil {
			return err
		}
		changed = changed || written
	}
	if changed {
		if err := systemd.Reload(ctx); err != nil {
			return err
		}
	}
	if _, err := runTool(ctx, "systemctl", "start", "--no-block", logoutUnit, followUnit); err != nil {
		return fmt.Errorf("start the systemd units for attached disks: %w", err)
	}
	return nil
}

// UpdateUnits rewrites the systemd units of the disks that are attached at boot, and restarts
// followUnit. A package upgrade calls it. It neither attaches nor mounts a disk, but it adds
// errors=panic to a mounted GFS2 filesystem, and hides the iface record from discovery.
func (h *Host) UpdateUnits(ctx context.Context) error {
	wishes, unread := h.Wishes()
	err := errors.Join(unread, hideIface(ctx))
	if len(wishes) == 0 || !systemd.Booted() {
		return err
	}
	for _, w := range wishes {
		if failed := withDisk(ctx, w.Volume, h.updateUnitsOf); failed != nil {
			err = errors.Join(err, fmt.Errorf("update the systemd units of disk %s: %w", w.Volume, failed))
		}
	}
	return errors.Join(err, withSetupLock(ctx, func() error {
		if err := startHostUnits(ctx); err != nil {
			return err
		}
		_, err := runTool(ctx, "systemctl", "try-restart", "--no-block", followUnit)
		return err
	}))
}

func (h *Host) updateUnitsOf(ctx context.Context, w *Wish, was *runtimeRecord) (err error) {
	dm := mapOf(was.WWID)
	if w.Volume == "" || dm == "" {
		return nil // the next attach writes the units
	}
	if !loggedIn(was.Target) {
		return api.Errorf(api.CodeUnreachable, advice.Run("disk attach %s", w.Volume), "no path to %s is up", w.Volume)
	}
	d := Disk{Device: byID(was.WWID)}
	if d.Filesystem, err = filesystemOf(ctx, d.Device); err != nil {
		return err
	}
	if err := h.enableAtBoot(ctx, w, &d); err != nil {
		return err
	}
	return ensurePanic(ctx, d.Device, mountOn(dm, w.Mount), w.Options)
}

// removeMountUnit removes the mount unit of a disk, if there is one.
func (h *Host) removeMountUnit(ctx context.Context, w *Wish) error {
	if w.Mount == "" {
		return nil
	}
	return units.RemoveMount(ctx, w.Mount)
}

// removeHostUnits stops and removes the units that all disks share. During a shutdown it leaves
// them, because systemd stops them only after the services, and the caller may be a service that is
// stopping.
func removeHostUnits(ctx context.Context) error {
	if !systemd.Booted() || !exists(filepath.Join(systemd.UnitDir, bootUnit)) && !exists(filepath.Join(systemd.UnitDir, followUnit)) {
		return nil
	}
	if systemd.Stopping(ctx) {
		return nil
	}
	changed := false
	for _, u := range []struct {
		name string
		stop []string
	}{
		{bootUnit, []string{"disable", "--now"}},
		{logoutUnit, []string{"stop"}},
		{admitUnit, nil},
		// followUnit may be the caller, so it is stopped last and without waiting.
		{followUnit, []string{"stop", "--no-block"}},
	} {
		if !exists(filepath.Join(systemd.UnitDir, u.name)) {
			continue
		}
		if u.stop != nil {
			if _, err := runTool(ctx, "systemctl", append(u.stop, u.name)...); err != nil {
				return fmt.Errorf("stop %s: %w", u.name, err)
			}
		}
		gone, err := units.Remove(u.name)
		if err != nil {
			return err
		}
		changed = changed || gone
	}
	if !changed {
		return nil
	}
	return systemd.Reload(ctx)
}
