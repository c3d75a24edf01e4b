package volumegroups

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mount/fstab"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// The subcommands of "clusterd worker" that clusterd-lvm.service runs.
const (
	MountWorker      = "mount-fstab"
	DeactivateWorker = "deactivate-volumes"
)

// The pause after a failed mount doubles within these limits. systemd waits 90 s for a device.
const (
	minPause = time.Second
	maxPause = 8 * time.Second
)

// MountFstab implements MountWorker. It returns when each GFS2 filesystem that fstab mounts at boot has been
// mounted once. lvm2 activates no volume of a shared group by itself, and systemd never repeats a mount that has
// failed, for example without quorum.
func MountFstab(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	var wg sync.WaitGroup
	for _, e := range bootEntries() {
		record := func(failure error) {
			if err := failureFilesIn(cfg.RunDir).set(e.Dir, failure); err != nil {
				log.Warn("cannot record the state of a mount for status", zap.String("directory", e.Dir), zap.Error(err))
			}
		}
		wg.Go(func() {
			defer record(nil)
			for attempt, logged := 0, ""; ; attempt++ {
				err := mountEntry(ctx, cfg.DataDir, e.Dir)
				if err == nil || ctx.Err() != nil {
					return
				}
				record(err)
				if err.Error() != logged {
					logged = err.Error()
					log.Warn("cannot mount a filesystem of fstab yet", zap.String("directory", e.Dir), zap.Error(err))
				}
				if (env.Real{}).Sleep(ctx, retry.Delay(minPause, maxPause, attempt)) != nil {
					return
				}
			}
		})
	}
	wg.Wait()
	return nil
}

// bootEntries returns the GFS2 filesystems that fstab mounts at boot.
func bootEntries() []fstab.Entry {
	return slices.DeleteFunc(fstab.Read("/"), func(e fstab.Entry) bool { return e.Type != "gfs2" || e.Has("noauto") || e.Has("bind") })
}

// mountEntry activates and mounts the filesystem of dir, unless that is no longer needed.
func mountEntry(ctx context.Context, dataDir, dir string) error {
	all := bootEntries() // the administrator may have corrected the line
	i := slices.IndexFunc(all, func(e fstab.Entry) bool { return e.Dir == dir })
	if i < 0 || mountdir.DeviceOn(dir) != "" || dlmc.ControldRuns() {
		return nil
	}
	e := all[i]
	if !deviceExists(ctx, e.Source) {
		started, err := kernelstate.StartedGroups(dataDir)
		if err != nil {
			return err
		}
		lv, err := volumeOf(e.Source, started)
		if err == nil {
			err = lv.ActivateShared(ctx)
		}
		if err != nil {
			return err
		}
	}
	if e.Has("x-systemd.automount") {
		return nil
	}
	resolved, err := mountdir.Resolve(dir) // systemd names the unit after this path
	if err == nil {
		_, err = run.Output(ctx, "systemctl", "start", "--", resolved)
	}
	if err != nil {
		return err
	}
	return systemd.StartDependents(ctx, resolved)
}

func deviceExists(ctx context.Context, source string) bool {
	if filepath.IsAbs(source) {
		_, err := os.Stat(source)
		return err == nil
	}
	_, err := run.Output(ctx, "findfs", source)
	return err == nil
}

// volumeOf returns the logical volume of a started group that the source of an fstab line refers to.
func volumeOf(source string, started []lockd.Started) (sharedlv.Name, error) {
	if lv, err := sharedlv.Parse(source); err == nil && slices.ContainsFunc(started, func(g lockd.Started) bool { return g.Name == lv.Group }) {
		return lv, nil
	}
	var found []sharedlv.Name
	var unread error
	for _, g := range started {
		unread = errors.Join(unread, sharedlv.WithGroup(g.Name, func(g *groups.Group) error {
			for _, v := range g.LVs {
				sb, _ := sharedlv.Superblock(g, v) // a volume that cannot be read has only its name
				if lv := (sharedlv.Name{Group: g.Name, Volume: v.Name}); lv.IsSource(source, sb) {
					found = append(found, lv)
				}
			}
			return nil
		}))
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		return sharedlv.Name{}, fmt.Errorf("both %s and %s have %s; name the device in /etc/fstab", found[0], found[1], source)
	case unread != nil:
		return sharedlv.Name{}, fmt.Errorf("look for %s: %w", source, unread)
	}
	return sharedlv.Name{}, fmt.Errorf("%s does not exist, and is in no shared volume group that was started with vgchange --lockstart", source)
}
