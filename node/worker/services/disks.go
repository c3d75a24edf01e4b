package services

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

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

const (
	// attachTime limits an attach whose context has no deadline. The repair of a filesystem may
	// outlast both this limit and a deadline.
	attachTime = 10 * time.Minute
	// detachTime limits a detach whose context has no deadline. The last writes have to reach the
	// disk in that time.
	detachTime = time.Minute
	// growTime limits how long a start waits for a filesystem to grow.
	growTime = 2 * time.Minute
	// backTime limits one attempt to release a volume to the cluster.
	backTime = 5 * time.Second
)

// disks attaches volumes as local disks of this node (hostdisk), for use by services.
//
// When a service stops here, its disk is removed from this node. Releasing the volume in the
// cluster state may have to wait until there is a leader or until this node is a member again.
// Until then a marker file in the owed directory records the pending release, and no other node can
// attach the volume. The marker is written before the attach and survives a reboot, which removes
// disks without a detach.
type disks struct {
	host interface { // hostdisk.Host
		Attach(ctx context.Context, c hostdisk.Cluster, w hostdisk.Wish) (hostdisk.Disk, error)
		DetachWithin(ctx context.Context, limit time.Duration, c hostdisk.Cluster, volume string, force bool) error
		Has(volume string) (bool, error)
		PendingLogouts() ([]string, error)
		Follow(ctx context.Context, c hostdisk.Cluster, volume string) error
		Grow(ctx context.Context, c hostdisk.Cluster, volume string) (size int64, err error)
	}
	log     *zap.Logger
	cluster hostdisk.Cluster
	// has returns another host that has attached the volume exclusively and is not lost, or "".
	has func(ctx context.Context, volume string) (host string, err error)

	locks sync.Map // a *sync.Mutex for each volume, so that a slow volume delays no other
	owed  string   // directory with a marker file for each volume that is not released yet
}

// lockOf returns the mutex that serializes the changes to one volume.
func (d *disks) lockOf(volume string) *sync.Mutex {
	mu, _ := d.locks.LoadOrStore(volume, new(sync.Mutex))
	return mu.(*sync.Mutex)
}

// newDisks returns a disks that reaches the cluster through this node's control process.
func newDisks(cfg config.Config, log *zap.Logger) (*disks, error) {
	c, node := api.Dial(cfg.Socket()), cfg.Name
	host := &hostdisk.Host{Socket: cfg.Socket(),
		Log:  func(format string, a ...any) { log.Info("disk: " + fmt.Sprintf(format, a...)) },
		Warn: func(format string, a ...any) { log.Warn("disk: " + fmt.Sprintf(format, a...)) }}
	d := &disks{host: host, log: log,
		cluster: kernelDisksOnly{hostdisk.Through(c), c, node}, owed: filepath.Join(cfg.DataDir, "owed")}
	d.has = func(ctx context.Context, volume string) (string, error) {
		l, err := api.Call(ctx, c, api.RouteListDisks, api.None{})
		for _, x := range l.Items {
			if x.Volume == volume && x.Host != node && !x.Lost && !x.Shared {
				return x.Host, err
			}
		}
		return "", err
	}
	if err := os.MkdirAll(d.owed, 0o700); err != nil {
		return nil, fmt.Errorf("prepare the disks of services: %w", err)
	}
	return d, nil
}

// Attach implements resource.Disks. It retries for a while if the previous node has not released
// the volume yet, or if no portal answers, as when the nodes of a site boot together.
func (d *disks) Attach(ctx context.Context, w resource.Disk) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(hostdisk.KeepCancellation(ctx), attachTime)
		defer cancel()
	}
	wish := hostdisk.Wish{Volume: w.Volume, Mount: w.Mount, Options: w.Options, Mkfs: w.Mkfs, Shared: w.Shared,
		NoAutoactivation: w.Mount == ""} // only the service's resources may activate anything, because they also stop it
	for end := (time.Time{}); ; {
		_, err := d.attach(ctx, wish)
		if end.IsZero() {
			end = time.Now().Add(handover)
		}
		if err == nil && w.Mount != "" && !w.Shared {
			d.grow(ctx, w.Volume)
		}
		if err == nil || time.Now().After(end) || !d.mayPass(ctx, w.Volume, err) {
			return err
		}
		select {
		case <-time.After(handover / 50):
		case <-ctx.Done():
			return err
		}
	}
}

// mayPass reports whether the cause of a failed attach may end by itself.
func (d *disks) mayPass(ctx context.Context, volume string, failure error) bool {
	if code := api.AsError(failure).Code; code != api.CodeRefused {
		return code == api.CodeUnreachable
	}
	host, err := d.has(ctx, volume)
	return err == nil && host != ""
}

// grow grows the filesystem of a volume that was resized while its service was stopped, because the
// service may need the space to start. After a failure the service starts anyway, and maintain retries.
func (d *disks) grow(ctx context.Context, volume string) {
	ctx, cancel := context.WithTimeout(ctx, growTime)
	defer cancel()
	if _, err := d.host.Grow(ctx, d.cluster, volume); err != nil {
		d.log.Warn("cannot grow the filesystem of a service before its start", zap.String("volume", volume), zap.Error(err))
	}
}

// handover is how long the previous node may take to release a volume after the service has stopped
// there.
const handover = 30 * time.Second

func (d *disks) attach(ctx context.Context, w hostdisk.Wish) (hostdisk.Disk, error) {
	mu := d.lockOf(w.Volume)
	mu.Lock()
	defer mu.Unlock()
	if err := durable.WriteFile(d.mark(w.Volume), nil, 0o600); err != nil {
		return hostdisk.Disk{}, fmt.Errorf("attach %s: %w", w.Volume, err)
	}
	disk, err := d.host.Attach(ctx, d.cluster, w)
	if denied(err) && os.Geteuid() != 0 {
		return disk, fmt.Errorf("%w: run clusterd as root", err)
	}
	return disk, err
}

func denied(err error) bool { return err != nil && api.AsError(err).Code == api.CodeDenied }

// Detach implements resource.Disks.
func (d *disks) Detach(ctx context.Context, volume string, force bool) error {
	mu := d.lockOf(volume)
	mu.Lock()
	defer mu.Unlock()
	limit := detachTime
	if end, ok := ctx.Deadline(); ok {
		limit = time.Until(end)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, attachTime) // waiting for a command that repairs this disk is not part of detachTime
		defer cancel()
	}
	err := d.host.DetachWithin(ctx, limit, noCluster{}, volume, force)
	if denied(err) { // attaching needs the same privileges, but the worker may have been root then
		if on, unknown := d.host.Has(volume); unknown == nil && !on {
			err = nil
		}
	}
	if err != nil {
		return err
	}
	_ = d.release(ctx, volume) // on failure, retryReleases retries
	return nil
}

// Attached implements resource.Disks.
func (d *disks) Attached(volume string) (bool, error) { return d.host.Has(volume) }

func (d *disks) mark(volume string) string { return filepath.Join(d.owed, filepath.Base(volume)) }

// release releases a volume to the cluster if it is no longer attached on this node. The caller holds
// the volume's lock.
func (d *disks) release(ctx context.Context, volume string) error {
	if on, err := d.host.Has(volume); err != nil || on {
		return err // its service is running, or an operator has attached it again
	}
	ctx, cancel := context.WithTimeout(ctx, backTime)
	defer cancel()
	if err := d.cluster.Detach(ctx, volume); err != nil && api.AsError(err).Code != api.CodeNotFound {
		return err
	}
	if err := os.Remove(d.mark(volume)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// maintain keeps the disks of services up to date and releases unused volumes to the cluster, until
// ctx is done.
func (d *disks) maintain(ctx context.Context, log *zap.Logger) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { d.retryReleases(ctx, log) })
	hostdisk.Watch(ctx, backTime, d.volumes, func(ctx context.Context, volume string) error {
		return d.host.Follow(ctx, d.cluster, volume)
	}, func(volume string, err error) {
		log.Warn("cannot update the disk of a service", zap.String("volume", volume), zap.Error(err))
	})
}

// volumes returns the volumes that services have attached on this node, and those whose logout is pending.
func (d *disks) volumes() ([]string, error) {
	names, err := d.host.PendingLogouts()
	if err != nil && !errors.Is(err, os.ErrPermission) { // without root there are no disks
		return nil, err
	}
	owed, err := os.ReadDir(d.owed)
	for _, f := range owed {
		names = append(names, f.Name())
	}
	return names, err
}

// retryReleases periodically retries the pending releases of volumes until ctx is done.
func (d *disks) retryReleases(ctx context.Context, log *zap.Logger) {
	for (env.Real{}).Sleep(ctx, backTime) == nil {
		owed, err := os.ReadDir(d.owed)
		for _, f := range owed {
			if mu := d.lockOf(f.Name()); mu.TryLock() { // otherwise it is being attached or detached
				err = errors.Join(err, d.release(ctx, f.Name()))
				mu.Unlock()
			}
		}
		if err != nil && ctx.Err() == nil {
			log.Warn("cannot detach a volume yet that no service on this node uses", zap.Error(err))
		}
	}
}

// kernelDisksOnly wraps a hostdisk.Cluster so that it releases only volumes that were attached as kernel
// disks of this node.
type kernelDisksOnly struct {
	hostdisk.Cluster
	c    *api.Client
	node string
}

// Detach releases a volume, unless a "disk serve" process on this node uses it. In that case the
// attachment does not belong to a service.
func (k kernelDisksOnly) Detach(ctx context.Context, volume string) error {
	l, err := api.Call(ctx, k.c, api.RouteListDisks, api.None{})
	served := func(x api.Disk) bool { return x.Volume == volume && x.Host == k.node && x.Served }
	if err != nil || slices.ContainsFunc(l.Items, served) {
		return err
	}
	return k.Cluster.Detach(ctx, volume)
}

// noCluster is a hostdisk.Cluster that does nothing. The caller notifies the real cluster afterward.
type noCluster struct{}

func (noCluster) Attach(context.Context, api.DiskAttach) (api.DiskGrant, error) {
	return api.DiskGrant{}, errors.ErrUnsupported
}
func (noCluster) Detach(context.Context, string) error { return nil }
