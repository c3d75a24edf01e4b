package storage

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// checkLVIdentity rejects a logical volume that has the name but not the UUID of the one served before.
// Hosts would otherwise mistake its blocks for their disk and overwrite them. For a shared logical
// volume, the UUID is in the volume's record instead.
func (s deviceStack) checkLVIdentity(v *fsmstorage.Volume, d block.Device) error {
	lv := lvOf(d)
	if lv == nil || v.Reaches() {
		return nil
	}
	path := s.lvPath(v.Config.UUID)
	switch was, err := volumedir.RecordedLV(s.dir, v.Config.UUID); {
	case err == nil && was == "":
		// No UUID is recorded, so accept this logical volume. A failed write is retried at the next
		// open.
		if err := durable.WriteFile(path, []byte(lv.ID()+"\n"), 0o600); err != nil {
			s.log.Warn("cannot record the UUID of a volume's logical volume", zap.String("volume", v.Name), zap.Error(err))
		}
	case err != nil:
		return fmt.Errorf("read the recorded UUID of logical volume %s: %w", v.Store, err)
	case was != lv.ID():
		return fmt.Errorf("logical volume %s has the UUID %s, but the one that was served before has %.38q; "+
			"restore the old logical volume in this volume group, or serve the new one instead: %s", v.Store,
			lv.ID(), was, advice.Shell("rm %s", path))
	}
	return nil
}

// keepInactive keeps lvm2 from activating a served logical volume at the next boot. A failure does not affect the LUN
// until then, so it is only logged.
func (s deviceStack) keepInactive(ctx context.Context, lv *lvmap.Device) {
	if lv == nil || lv.Taken() != nil {
		return
	}
	if err := lv.Excluded(); err != nil {
		s.log.Warn("serving a logical volume from a disk that lvm2 would not use", zap.String("uuid", lv.ID()), zap.Error(err))
	}
	ctx, cancel := context.WithTimeout(ctx, lvPollInterval) // a command of lvm2 may hold the group's lock
	defer cancel()
	if err := lv.DisableAutoactivation(ctx); err != nil {
		s.log.Warn("cannot disable the autoactivation of a logical volume; it will not be served after a reboot",
			zap.String("uuid", lv.ID()), zap.Error(err),
			zap.String("next", advice.Shell("lvchange --setautoactivation n -S lv_uuid=%s", lv.ID())))
	}
}
