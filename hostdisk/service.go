package hostdisk

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// mayChangeForService refuses an operator's request to change a disk that a service has attached.
// Repairing the disk is allowed.
func mayChangeForService(ctx context.Context, c Cluster, w *Wish, was *runtimeRecord) error {
	if !w.Boot || was.WWID == "" || was.Manual || w.Mount == was.Mount && !w.Shared && w.Mkfs == "" {
		return nil
	}
	g, err := c.Attach(ctx, api.DiskAttach{Volume: w.Volume, Held: true})
	switch {
	case err != nil && !isNotAttached(err):
		return err
	case err != nil, g.Service == "", w.Mount == was.Mount && (g.Shared || !w.Shared) && w.Mkfs == "":
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("disk attach %s", w.Volume)+" to repair it, or "+
		advice.Run("service stop %s", g.Service),
		"%s is attached by service %s, which controls how it is mounted", w.Volume, g.Service)
}

// leaveToService ensures that a service's volume is not attached at boot, where the host would
// compete with the service for it. It removes an existing boot record. If that record caused this
// attach, leaveToService releases the volume and returns an error.
func (h *Host) leaveToService(ctx context.Context, c Cluster, w *Wish, g *api.DiskGrant, was *runtimeRecord) error {
	if g.Service == "" {
		return nil
	}
	w.Boot = false
	var recorded Wish
	if err := readRecord(wishDir, w.Volume, &recorded); err != nil || recorded.Volume == "" {
		return err
	}
	atBoot := w.WWID != "" && was.WWID == ""
	if atBoot {
		if err := c.Detach(ctx, w.Volume); err != nil {
			return fmt.Errorf("return %s to the service %s: %w", w.Volume, g.Service, err)
		}
	}
	if err := h.removeMountUnit(ctx, &recorded); err != nil {
		return err
	}
	if err := remove(filepath.Join(wishDir, w.Volume+".json")); err != nil || !atBoot {
		return err
	}
	return api.Errorf(api.CodeRefused, advice.Run("service show %s", g.Service),
		"%s belongs to the service %s, so it is no longer attached at boot", w.Volume, g.Service)
}
