package filesystems

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/gfs2extend"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// units writes and removes the mount units of logical volumes.
const units = systemd.Header("# Made by clusteradm fs")

// mountText is the mount unit of a logical volume. It lets applications depend on the directory, and orders the
// unmount at shutdown. Its device appears when the agent activates the volume.
const mountText = string(units) + `; clusteradm fs host remove removes it.
[Unit]
Description=GFS2 filesystem %s

[Mount]
What=%s
Where=%s
Type=gfs2
Options=%s
`

// logicalStep is a step for a filesystem on a logical volume.
type logicalStep struct {
	*step
	lv     sharedlv.Name
	host   *hostdisk.Host
	client *api.Client
}

func (s *logicalStep) run(ctx context.Context, res *stepResult) error {
	if s.Rescan {
		if err := s.lv.Refresh(ctx); s.Kind == stepRescan {
			return err
		} else if err != nil { // the step itself may fix the cause
			s.host.Log("%v", err)
		}
	}
	switch s.Kind {
	case stepFormat:
		if err := s.format(ctx); err != nil {
			return err
		}
		return s.adopt(ctx, res)
	case stepAdopt:
		return s.adopt(ctx, res)
	case stepMount:
		return s.mount(ctx)
	case stepResize:
		return s.resize(ctx, res)
	case stepExtend:
		res.Size, res.Journals = s.Size, s.Journals
		return s.extend(ctx)
	case stepSuspend, stepPause, stepRelease:
		return s.release(ctx)
	default:
		return fmt.Errorf("unknown filesystem step %q", s.Kind)
	}
}

// format creates and formats the logical volume. Its tag marks a volume that was created for this filesystem and
// is not formatted yet, and the exclusive activation keeps a second host from formatting it (SAFETY §5.17).
func (s *logicalStep) format(ctx context.Context) error {
	if err := s.lv.StartGroup(ctx); err != nil {
		return err
	}
	tag := "blockhouse-unformatted-" + s.ID.String()
	has, err := s.lv.Read()
	switch {
	case err != nil:
	case has.Size == 0:
		err = s.lv.Create(ctx, s.Format.Size, tag)
	case slices.Contains(has.Tags, tag):
		err = s.lv.ActivateExclusively(ctx)
	default:
		return nil // adopt checks whose volume it is
	}
	if err != nil {
		return err
	}
	if has, err = s.lv.Read(); err != nil || has.Unread != nil { // another host may have formatted it meanwhile
		return cmp.Or(err, has.Unread)
	}
	if slices.Contains(has.Tags, tag) && (has.GFS2 == nil || has.GFS2.UUID != s.ID) { // mkfs writes the superblock last
		if err := s.makeFilesystem(ctx); err != nil {
			return fmt.Errorf("format %s: %w", s.lv, err)
		}
	}
	return s.lv.RemoveTag(ctx, tag)
}

func (s *logicalStep) makeFilesystem(ctx context.Context) error {
	l, err := s.Format.layout(s.ID)
	if err != nil {
		return err
	}
	d, err := disk.Open(s.lv.Path(), true)
	if err != nil {
		return err
	}
	_, err = mkfs.Make(ctx, d, l, nil)
	return errors.Join(err, d.Close())
}

// activate activates the volume in shared mode if it has the expected contents. They are checked first, because
// the activation would share the exclusive lock under which this host uses any other volume.
func (s *logicalStep) activate(ctx context.Context, expected func(*ondisk.Superblock) bool) error {
	has, err := s.lv.Read()
	switch {
	case err != nil:
		return err
	case has.Moving && s.Kind == stepMount: // only the activation resumes the move, and makes the volume readable
	case has.Unread != nil:
		return fmt.Errorf("read %s: %w", s.lv, has.Unread)
	case has.GFS2 == nil || !expected(has.GFS2):
		return api.Errorf(api.CodeRefused, advice.Shell("lvs %s", s.lv.Group), "logical volume %s does not contain the filesystem %s",
			s.lv, s.Format.Table).WithReason(api.ReasonMismatch)
	}
	if err := s.lv.StartGroup(ctx); err != nil {
		return err
	}
	err = s.lv.ActivateShared(ctx)
	if s.Kind == stepAdopt && sharedlv.IsLockedElsewhere(err) { // the command cancels the adoption
		return api.Errorf(api.CodeRefused, "clusteradm lvm locks", "%v", err).WithReason(api.ReasonMismatch)
	}
	return err
}

// adopt gives the filesystem its identity and its journals, and reads its size.
func (s *logicalStep) adopt(ctx context.Context, res *stepResult) error {
	if err := s.activate(ctx, func(sb *ondisk.Superblock) bool { return s.Kind == stepAdopt || sb.UUID == s.ID }); err != nil {
		return err
	}
	has, err := s.host.AdoptGFS2(ctx, &hostdisk.Disk{Volume: s.Volume, Device: s.lv.Path(), Filesystem: "gfs2"},
		hostdisk.GFS2Wish{Table: s.Format.Table, UUID: s.ID, Journals: s.Journals})
	res.Size, res.Journals = has.Bytes, has.Journals
	return err
}

func (s *logicalStep) mount(ctx context.Context) error {
	// A host that was down has not been checked yet.
	if faults := (logicalCheck{Name: s.Volume}).faults(ctx, s.Mount); len(faults) > 0 {
		return api.Errorf(api.CodeRefused, faults[0].Next, "%s", faults[0].What)
	}
	if err := os.MkdirAll(s.Mount, 0o755); err != nil {
		return err
	}
	s.protect(true)
	if err := s.activate(ctx, func(sb *ondisk.Superblock) bool { return ondisk.CString(sb.LockTable[:]) == s.Format.Table }); err != nil {
		return err
	}
	if !systemd.Booted() {
		return s.host.MountGFS2(ctx, s.lv.Path(), s.Mount, s.Options)
	}
	return s.startUnit(ctx)
}

// startUnit mounts the filesystem through systemd, which may be mounting it for an application at the same time.
func (s *logicalStep) startUnit(ctx context.Context) error {
	unit, err := systemd.MountUnit(ctx, s.Mount)
	if err != nil {
		return err
	}
	options := strings.TrimSuffix("_netdev,errors=panic,"+s.Options, ",")
	changed, err := units.Write(unit, fmt.Sprintf(mountText, s.Format.Table, s.lv.Path(), systemd.Value(s.Mount), systemd.Value(options)))
	if err == nil && changed {
		err = systemd.Reload(ctx)
	}
	if err != nil {
		return err
	}
	if _, err = run.Output(ctx, "systemctl", "start", "--", unit); err == nil {
		if changed { // the boot did not know this unit
			return nil
		}
		return systemd.StartDependents(ctx, s.Mount)
	}
	// systemctl does not pass on the reason, so the helper repeats its checks.
	if r, refused := (run.Program{Args: []string{mountHelper, "-f", s.lv.Path(), s.Mount}}).Run(ctx); refused != nil && r.Stderr != "" {
		why, next, _ := strings.Cut(strings.TrimPrefix(strings.TrimSpace(r.Stderr), "mount.gfs2: "), "\nnext: ")
		return api.Errorf(api.CodeRefused, next, "mount %s on %s: %s", s.lv, s.Mount, why)
	}
	return api.Errorf(api.CodeRefused, advice.Shell("journalctl -u %s", unit), "mount %s on %s: %v", s.lv, s.Mount, err)
}

// protect makes the mount point immutable, or ends that. Not every filesystem has the attribute.
func (s *logicalStep) protect(on bool) {
	if err := mountdir.Protect(s.Mount, on); err != nil {
		s.host.Log("%v", err)
	}
}

// resize grows the logical volume unless it is large enough, and returns its size.
func (s *logicalStep) resize(ctx context.Context, res *stepResult) error {
	has, err := s.lv.Read()
	if err == nil && has.Size < s.Size {
		if err := s.lv.Extend(ctx, s.Size); err != nil {
			return api.Errorf(api.CodeRefused, advice.Shell("vgs %s", s.lv.Group), "%v", err)
		}
		has, err = s.lv.Read()
	}
	res.Size = has.Size
	return err
}

// extend grows the filesystem and adds journals. The leader has checked the devices of the filesystem's hosts,
// but any other host can activate and mount a logical volume too.
func (s *logicalStep) extend(ctx context.Context) error {
	all, err := api.Call(ctx, s.client, api.RouteListFilesystems, api.None{})
	if err != nil {
		return err
	}
	for _, f := range all.Items {
		for _, node := range slices.Sorted(maps.Keys(f.DeviceSizes)) {
			if f.Table == s.Format.Table && f.DeviceSizes[node] < s.Size {
				return api.Errorf(api.CodeTimeout, "on "+node+", run "+advice.Shell("lvchange --refresh %s", s.lv),
					"logical volume %s does not have its new size on %s", s.lv, node)
			}
		}
	}
	if mountdir.DeviceOn(s.Mount) != s.lv.Device().Number {
		return api.Errorf(api.CodeConflict, "", "extend the filesystem on %s: it is not mounted", s.lv)
	}
	return gfs2extend.Mounted(s.lv.Path(), s.Mount, s.Size, s.Journals, s.Format.JournalMB)
}

// release unmounts the filesystem and deactivates the volume. It never forces either.
func (s *logicalStep) release(ctx context.Context) error {
	if d := s.lv.Device(); d.Size > 0 {
		if mountdir.DeviceOn(s.Mount) == d.Number {
			if _, err := run.Output(ctx, "umount", s.Mount); err != nil {
				return api.Errorf(api.CodeConflict, advice.Shell("fuser -vm %s", s.Mount), "unmount %s: %v", s.Mount, err)
			}
		}
		if err := s.lv.Deactivate(ctx); err != nil {
			return api.Errorf(api.CodeConflict, advice.Shell("findmnt %s", s.lv.Path()), "%v", err)
		}
	}
	if s.Kind == stepPause {
		return nil
	}
	s.protect(false)
	return units.RemoveMount(ctx, s.Mount)
}
