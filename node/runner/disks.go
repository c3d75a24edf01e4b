package runner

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
	"github.com/blockhouse-san/blockhouse/internal/durable"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

const (
	// attachTime is how long a disk may take, with the repair of its filesystem.
	attachTime = 10 * time.Minute
	// detachTime is how long one attempt to take it away may take. What was written last has to go out.
	detachTime = time.Minute
	// backTime is how long an attempt to give a volume back may take.
	backTime = 5 * time.Second
)

// disks are volumes as disks of this machine (hostdisk), for services.
//
// When a service has ended here its disk is gone from this machine. That the cluster takes it back may
// have to wait, for a leader or until this node is a member again: until then owed remembers it, and
// nobody else is let in. It does so from the attach on, and through a reboot, which takes disks away unasked.
type disks struct {
	host interface { // hostdisk.Host
		Attach(ctx context.Context, c hostdisk.Cluster, w hostdisk.Wish) (hostdisk.Disk, error)
		DetachWithin(ctx context.Context, limit time.Duration, c hostdisk.Cluster, volume string, force bool) error
		Has(volume string) (bool, error)
	}
	cluster hostdisk.Cluster
	has     func(ctx context.Context, volume string) (host string, err error) // "": nobody but us, or who is lost

	mu   sync.Mutex // one change at a time: hostdisk does no more either
	owed string     // folder: a file for each volume that is still to be given back
}

// newDisks asks the cluster through the control of this node.
func newDisks(cfg config.Config, log *zap.Logger) (*disks, error) {
	c, node := api.Dial(cfg.Socket()), cfg.Name
	host := &hostdisk.Host{Log: func(format string, a ...any) { log.Info("disk: " + fmt.Sprintf(format, a...)) }}
	d := &disks{host: host, cluster: kernels{hostdisk.Through(c), c, node}, owed: filepath.Join(cfg.DataDir, "owed")}
	d.has = func(ctx context.Context, volume string) (string, error) {
		l, err := api.Get[api.List[api.Disk]](ctx, c, api.PathDisks)
		for _, x := range l.Items {
			if x.Volume == volume && x.Host != node && !x.Lost && !x.Shared {
				return x.Host, err
			}
		}
		return "", err
	}
	if err := os.MkdirAll(d.owed, 0o700); err != nil {
		return nil, fmt.Errorf("disks of services: %w", err)
	}
	return d, nil
}

// Attach implements resource.Disks. Who had the volume before may not have given it back yet.
func (d *disks) Attach(ctx context.Context, w resource.Disk) error {
	ctx, cancel := context.WithTimeout(ctx, attachTime)
	defer cancel()
	wish := hostdisk.Wish{Volume: w.Volume, Mount: w.Mount, Options: w.Options, Mkfs: w.Mkfs, Shared: w.Shared}
	for end := time.Now().Add(handover); ; {
		err := d.attach(ctx, wish)
		if err == nil || api.AsError(err).Code != api.CodeRefused || time.Now().After(end) {
			return err
		}
		if host, asked := d.has(ctx, w.Volume); asked != nil || host == "" {
			return err
		}
		select {
		case <-time.After(handover / 50):
		case <-ctx.Done():
			return err
		}
	}
}

// handover is how long the node before may take to give a volume back, once its service has ended there.
const handover = 30 * time.Second

func (d *disks) attach(ctx context.Context, w hostdisk.Wish) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := durable.WriteFile(d.mark(w.Volume), nil, 0o600); err != nil {
		return fmt.Errorf("attach %s: %w", w.Volume, err)
	}
	_, err := d.host.Attach(ctx, d.cluster, w)
	if denied(err) && os.Geteuid() != 0 {
		return fmt.Errorf("%w: run clusterd as root", err)
	}
	return err
}

func denied(err error) bool { return err != nil && api.AsError(err).Code == api.CodeDenied }

// Detach implements resource.Disks.
func (d *disks) Detach(ctx context.Context, volume string, force bool) error {
	d.mu.Lock() // the repair of another service's filesystem may have it, and does not count
	defer d.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, attachTime) // nor does a command that attaches another disk
	defer cancel()
	err := d.host.DetachWithin(ctx, detachTime, later{}, volume, force)
	if denied(err) { // who may not take disks away could not attach one either, unless he was root then
		if on, unknown := d.host.Has(volume); unknown == nil && !on {
			err = nil
		}
	}
	if err != nil {
		return err
	}
	_ = d.back(ctx, volume) // else giveBack does it
	return nil
}

// Attached implements resource.Disks.
func (d *disks) Attached(volume string) (bool, error) { return d.host.Has(volume) }

func (d *disks) mark(volume string) string { return filepath.Join(d.owed, filepath.Base(volume)) }

// back gives a volume back that is gone from this machine. d.mu is held.
func (d *disks) back(ctx context.Context, volume string) error {
	if on, err := d.host.Has(volume); err != nil || on {
		return err // its service runs, or somebody has attached it anew, by hand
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

// giveBack gives back what could not be before, until ctx ends.
func (d *disks) giveBack(ctx context.Context, log *zap.Logger) {
	for (env.Real{}).Sleep(ctx, backTime) == nil {
		owed, err := os.ReadDir(d.owed)
		for _, f := range owed {
			d.mu.Lock()
			err = errors.Join(err, d.back(ctx, f.Name()))
			d.mu.Unlock()
		}
		if err != nil && ctx.Err() == nil {
			log.Warn("a volume that no service has here any more cannot be given back yet", zap.Error(err))
		}
	}
}

// kernels is a cluster to which only disks of this machine's kernel are given back.
type kernels struct {
	hostdisk.Cluster
	c    *api.Client
	node string
}

// Detach leaves a volume to the program that has it here (disk serve): no service has got that one.
func (k kernels) Detach(ctx context.Context, volume string) error {
	l, err := api.Get[api.List[api.Disk]](ctx, k.c, api.PathDisks)
	served := func(x api.Disk) bool { return x.Volume == volume && x.Host == k.node && x.Served }
	if err != nil || slices.ContainsFunc(l.Items, served) {
		return err
	}
	return k.Cluster.Detach(ctx, volume)
}

// later is a cluster that is told afterwards.
type later struct{}

func (later) Attach(context.Context, api.DiskAttach) (api.DiskGrant, error) {
	return api.DiskGrant{}, errors.ErrUnsupported
}
func (later) Detach(context.Context, string) error { return nil }
