package services

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

const (
	// versionInterval is how often the mounted snapshots are compared with the cluster state.
	versionInterval = 2 * time.Second
	// versionRetry is the pause after a failure.
	versionRetry = 15 * time.Second
	// versionTime limits the mount of one snapshot.
	versionTime = 2 * time.Minute
	// versionDetachTime limits the detach of snapshots. They are read-only, so a service may move
	// while they are still attached.
	versionDetachTime = 20 * time.Second
)

// followVersions mounts the previous versions of shares until ctx is done. It starts only when a
// service is running, so that snapshots never delay a failover.
func (f *fileServers) followVersions(ctx context.Context) {
	for pause := versionInterval; f.w.clock.Sleep(ctx, pause) == nil; {
		state := f.w.latest()
		if state.Node == "" {
			continue
		}
		servers, s := runningServers(&state)
		unused, err := f.attachedVersions()
		for name, in := range servers {
			wanted := s.Sharing.Snapshots[name]
			unused = slices.DeleteFunc(unused, func(volume string) bool { return hasVolume(wanted, volume) })
			if o := s.Services[name].Owner; o.Phase == service.Started && o.Stop == "" {
				err = errors.Join(err, f.updateVersions(ctx, name, in, wanted))
			}
		}
		pause = versionInterval
		if err = errors.Join(err, f.detachVersions(ctx, unused)); err != nil && ctx.Err() == nil {
			f.log.Warn("cannot update the previous versions of shares", zap.Error(err))
			pause = versionRetry
		}
	}
}

func hasVolume(list []nasconf.Snapshot, volume string) bool {
	return slices.ContainsFunc(list, func(s nasconf.Snapshot) bool { return s.Volume == volume })
}

// updateVersions mounts the wanted snapshots, the newest first, and unmounts the others.
func (f *fileServers) updateVersions(ctx context.Context, name string, in nashost.Instance, wanted []nasconf.Snapshot) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var released bool
	if f.update(in, func(s *fileServer) { s.interrupt, released = cancel, s.released }); released {
		return nil
	}
	mounted, err := in.MountedSnapshots()
	for _, volume := range mounted {
		if !hasVolume(wanted, volume) {
			err = errors.Join(err, in.UnmountSnapshot(ctx, volume))
		}
	}
	for _, s := range slices.Backward(wanted) {
		var failed error
		if slices.Contains(mounted, s.Volume) {
			failed = checkConnected(s.Volume)
		} else if ctx.Err() == nil {
			failed = errors.Join(f.mountVersion(ctx, in, s.Volume), f.publish(name, in))
		}
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("previous version %s: %w", s.Label(), failed))
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	f.update(in, func(s *fileServer) { s.versionErr = err })
	return err
}

func checkConnected(volume string) error {
	state, err := new(hostdisk.Host).State(volume)
	if err == nil && !state.Connected {
		err = fmt.Errorf("no path to volume %s is up", volume)
	}
	return err
}

func (f *fileServers) mountVersion(ctx context.Context, in nashost.Instance, volume string) error {
	ctx, cancel := context.WithTimeout(ctx, versionTime)
	defer cancel()
	disk, err := f.disks.attach(ctx, hostdisk.Wish{Volume: volume, ReadOnly: true})
	if err != nil {
		return err
	}
	return in.MountSnapshot(ctx, volume, disk.Device, disk.Size)
}

// attachedVersions returns the snapshot volumes that this worker or an earlier one has attached.
func (f *fileServers) attachedVersions() ([]string, error) {
	all, err := f.disks.volumes()
	return slices.DeleteFunc(all, func(volume string) bool { return !nasconf.IsSnapshotVolume(volume) }), err
}

// detachVersions detaches snapshot volumes concurrently.
func (f *fileServers) detachVersions(ctx context.Context, volumes []string) error {
	ctx, cancel := context.WithTimeout(ctx, versionDetachTime)
	defer cancel()
	errs := make([]error, len(volumes))
	var wg sync.WaitGroup
	for i, volume := range volumes {
		wg.Go(func() {
			if errs[i] = nashost.RemoveOverlay(ctx, volume); errs[i] == nil {
				errs[i] = f.disks.Detach(ctx, volume, true)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
