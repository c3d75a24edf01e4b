package filesystems

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// StepWorker is the subcommand of "clusterd worker" that calls RunStep.
const StepWorker = "filesystem-step"

// stepTime limits one step.
const stepTime = 30 * time.Minute

type stepKind string

const (
	stepCheck   stepKind = "check"   // list the missing prerequisites
	stepFormat  stepKind = "format"  // attach the disk exclusively, format it, and adopt it
	stepAdopt   stepKind = "adopt"   // attach the disk, and prepare its filesystem for the hosts
	stepSuspend stepKind = "suspend" // unmount and detach the disk for a rollback
	stepPause   stepKind = "pause"   // stop the units that need the mount, and suspend it until stopped nodes return
	stepIdle    stepKind = "idle"    // check that the filesystem can be unmounted
	stepMount   stepKind = "mount"   // attach and mount the disk, now and at every boot
	stepRescan  stepKind = "rescan"  // give the device the size of the volume
	stepResize  stepKind = "resize"  // grow a logical volume
	stepExtend  stepKind = "extend"  // grow the filesystem and add journals
	stepRelease stepKind = "release" // unmount and detach the disk
)

// step is the input of the process that RunStep implements.
type step struct {
	Kind    stepKind  `json:"kind"`
	ID      uuid.UUID `json:"id"`
	Request uint64    `json:"request"`
	Socket  string    `json:"socket"`
	Volume  string    `json:"volume"` // name
	WWID    string    `json:"wwid"`
	Mount   string    `json:"mount"`
	Options string    `json:"options"`
	Format  format    `json:"format"`
	// Logical is set if Volume is a logical volume. Check then describes it for stepCheck.
	Logical bool         `json:"logical,omitempty"`
	Check   logicalCheck `json:"check,omitzero"`
	// Generation is the generation of the filesystem for which the step was planned.
	Generation uint64 `json:"generation,omitempty"`
	// Clone is set if another volume may have a filesystem with the same UUID.
	Clone bool `json:"clone,omitempty"`
	// Size and Journals are the least that the filesystem has after an extension. An adoption uses
	// only Journals.
	Size     int64 `json:"size"`
	Journals int   `json:"journals"`
	// Rescan is set if the device is smaller than the volume. Every kind of step then grows the device
	// first, because a mount or a release that keeps failing must not block the filesystem's growth.
	Rescan bool `json:"rescan,omitempty"`
}

// stepResult is the output of the process that RunStep implements.
type stepResult struct {
	Done   bool             `json:"done"` // false if the process has not written a result
	Faults []hostdisk.Fault `json:"faults,omitempty"`
	Error  *api.Error       `json:"error,omitempty"`
	// Size and Journals describe the filesystem after a format, an adoption or an extension.
	Size     int64 `json:"size,omitempty"`
	Journals int   `json:"journals,omitempty"`
}

// underSystemd reports whether this process can start systemd units.
func underSystemd() bool { return systemd.Booted() && os.Geteuid() == 0 }

// execute runs a step in a new process. Under systemd, a step that changes this host is a transient
// unit. The step then survives a restart of the control process, cannot run twice, cannot start
// during a shutdown, and stops before the disks are logged out.
func (a *agent) execute(ctx context.Context, s step) (res stepResult, err error) {
	s.Socket = a.Config.Socket()
	input, err := json.Marshal(s)
	if err != nil {
		return res, err
	}
	exe, err := a.Binary.Installed()
	if err != nil {
		return res, err
	}
	file, err := os.CreateTemp(a.Config.RunDir, "filesystem-step-*.json")
	if err != nil {
		return res, fmt.Errorf("prepare the %s step: %w", s.Kind, err)
	}
	defer os.Remove(file.Name()) //nolint:errcheck // the run directory is emptied at boot
	defer file.Close()
	if _, err := file.Write(input); err != nil {
		return res, fmt.Errorf("prepare the %s step: %w", s.Kind, err)
	}

	args := []string{exe, "worker", StepWorker, file.Name()}
	if s.Kind != stepCheck && s.Kind != stepIdle && s.Kind != stepResize && underSystemd() {
		args = append([]string{"systemd-run", "--quiet", "--collect", "--service-type=oneshot", "--setenv=PATH",
			"--unit=blockhouse-filesystem-" + s.ID.String(),
			"--description=Blockhouse filesystem " + s.Volume + ": " + string(s.Kind),
			"--property=After=clusterd.service clusterd-lvm.service iscsid.service multipathd.service blockhouse-disks-logout.service",
			"--"}, args...)
	}
	var output strings.Builder
	// Program.Run is not used, because it would kill a step that needs time to stop cleanly.
	c, err := run.Program{Args: args, Env: a.Binary.Environ(), Stdout: &output, Stderr: &output,
		DeathSignal: syscall.SIGTERM}.Start()
	if err != nil {
		return res, fmt.Errorf("start the %s step: %w", s.Kind, err)
	}
	exited := make(chan error, 1)
	go func() { exited <- c.Wait() }()
	select {
	case err = <-exited:
	case <-ctx.Done(): // do not wait, because a process that is blocked on a disk cannot exit
		_ = c.Process.Signal(syscall.SIGTERM)
		return res, api.Errorf(api.CodeTimeout, "repeat the command", "the %s step was interrupted", s.Kind)
	}
	if b, unread := os.ReadFile(file.Name()); unread != nil || json.Unmarshal(b, &res) != nil || !res.Done {
		return res, api.Errorf(api.CodeTimeout, "journalctl -u 'blockhouse-filesystem-*'",
			"the %s step did not finish: %v: %s", s.Kind, err, strings.TrimSpace(output.String()))
	}
	if res.Error != nil {
		return res, res.Error
	}
	return res, nil
}

// RunStep runs the step that the file at path describes, and replaces the contents of the file with
// the result.
func RunStep(ctx context.Context, path string) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	var s step
	if err := json.NewDecoder(file).Decode(&s); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	syscall.Umask(0o022) // the umask of clusterd would close the parents of a mount point to users
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	res := stepResult{Done: true}
	if s.Kind == stepCheck && s.Logical {
		res.Faults = s.Check.faults(ctx, s.Mount)
	} else if s.Kind == stepCheck {
		res.Faults = hostdisk.CheckGFS2(ctx, s.WWID, s.Mount)
	} else if err := s.runWithDependents(ctx, &res); err != nil {
		res.Error = api.AsError(err)
	}
	b, err := json.Marshal(res)
	if err == nil {
		err = file.Truncate(0)
	}
	if err == nil {
		_, err = file.WriteAt(b, 0)
	}
	return err
}

func (s *step) run(ctx context.Context, res *stepResult) error {
	client := api.Dial(s.Socket)
	defer client.Close()
	cluster := hostdisk.Through(client)
	host := &hostdisk.Host{Socket: s.Socket, Log: func(format string, a ...any) { fmt.Fprintf(os.Stderr, format+"\n", a...) }}
	if s.Logical {
		lv, err := sharedlv.Parse(s.Volume)
		if err != nil {
			return err
		}
		return (&logicalStep{step: s, lv: lv, host: host, client: client}).run(ctx, res)
	}
	wish := hostdisk.Wish{Volume: s.Volume, WWID: s.WWID, Boot: true}
	if s.Rescan && s.Kind != stepRescan {
		if err := host.Follow(ctx, cluster, s.Volume); err != nil { // the step itself may fix the cause
			host.Log("rescan %s: %v", s.Volume, err)
		}
	}
	switch s.Kind {
	case stepFormat:
		l, err := s.Format.layout(s.ID)
		if err != nil {
			return err
		}
		d, err := host.Attach(ctx, cluster, wish)
		if err == nil {
			err = hostdisk.FormatGFS2(ctx, d.Device, l)
		}
		if err != nil {
			return err
		}
		return s.adopt(ctx, host, cluster, res)
	case stepAdopt:
		return s.adopt(ctx, host, cluster, res)
	case stepIdle:
		return hostdisk.CheckIdle(s.Volume, s.WWID)
	case stepSuspend, stepPause:
		return host.Suspend(ctx, cluster, s.Volume, s.WWID)
	case stepMount:
		// A host that was down has not been checked yet.
		if faults := hostdisk.CheckGFS2(ctx, s.WWID, s.Mount); len(faults) > 0 {
			return api.Errorf(api.CodeRefused, faults[0].Next, "%s", faults[0].What)
		}
		wish.Shared, wish.Protect, wish.Mount, wish.Options = true, true, s.Mount, s.Options
		_, err := host.Attach(ctx, cluster, wish)
		return err
	case stepRescan:
		return host.Follow(ctx, cluster, s.Volume)
	case stepExtend:
		res.Size, res.Journals = s.Size, s.Journals
		return hostdisk.ExtendGFS2(s.Volume, s.WWID, s.Size, s.Journals, s.Format.JournalMB)
	case stepRelease:
		return host.Release(ctx, cluster, s.Volume, s.WWID)
	}
	return fmt.Errorf("unknown filesystem step %q", s.Kind)
}

// adopt gives the filesystem on the volume its identity and its journals, and reads its size.
func (s *step) adopt(ctx context.Context, host *hostdisk.Host, cluster hostdisk.Cluster, res *stepResult) error {
	wish := hostdisk.Wish{Volume: s.Volume, WWID: s.WWID, Boot: true, NoMount: true}
	d, err := host.Attach(ctx, cluster, wish)
	if err != nil {
		return err
	}
	has, err := host.AdoptGFS2(ctx, &d, hostdisk.GFS2Wish{Table: s.Format.Table, UUID: s.ID, NewUUID: s.Clone, Journals: s.Journals})
	if err != nil {
		return err
	}
	res.Size, res.Journals = has.Bytes, has.Journals
	wish.Shared = true // the filesystem may have had lock_nolock, so the disk may still be closed to the other hosts
	_, err = host.Attach(ctx, cluster, wish)
	return err
}
