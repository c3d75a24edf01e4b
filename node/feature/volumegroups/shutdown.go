package volumegroups

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// Deactivate implements DeactivateWorker. During a shutdown, it deactivates the unused volumes of the shared
// groups. A host that stopped with an active volume would keep its lock, and would have to be fenced.
func Deactivate(ctx context.Context, cfg config.Config, _ *zap.Logger) error {
	if !systemd.Stopping(ctx) {
		return nil
	}
	// The disks are logged out next, and a filesystem that cannot be unmounted would then panic. If this host has
	// no lease, the control process stops the machine in the meantime.
	for hasStoppedLockspace() && controlRuns(cfg) {
		_, _ = daemon.SdNotify(false, "EXTEND_TIMEOUT_USEC=90000000") // otherwise the unit's timeout ends the wait
		if err := (env.Real{}).Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	started, err := kernelstate.StartedGroups(cfg.DataDir)
	failures := make([]error, len(started))
	var wg sync.WaitGroup
	for i, g := range started {
		if active, _ := kernelstate.ActiveIn(g); len(active) > 0 { // the stop of clusterd reports what remains
			wg.Go(func() { failures[i] = sharedlv.DeactivateUnused(ctx, g.Name) })
		}
	}
	wg.Wait()
	return errors.Join(append(failures, err)...)
}

// hasStoppedLockspace reports whether a mounted GFS2 filesystem waits for this cluster.
func hasStoppedLockspace() bool {
	mounts, _ := kernelstate.ListGFS2("/") // the control process logs this error
	return slices.ContainsFunc(mounts, func(m kernelstate.GFS2) bool { return m.LockspaceStopped() }) && !dlmc.ControldRuns()
}

// controlRuns reports whether the control process accepts connections.
func controlRuns(cfg config.Config) bool {
	c, err := net.Dial("unix", cfg.Socket())
	return err == nil && c.Close() == nil
}
