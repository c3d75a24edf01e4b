package storage

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// This file handles backing stores that are logical volumes, which lvm2 can change without notice.

// lvPollInterval is the polling interval for open logical volumes. lvm2 may have extended them, and disks
// may have disappeared.
const lvPollInterval = 3 * time.Second

// watchLVs makes the loop check a volume when its logical volume has grown or was taken away, or
// when its disks disappear or return.
func (w *worker) watchLVs(ctx context.Context) {
	var watches lvmap.Watches
	defer watches.Wait()
	for w.clock.Sleep(ctx, lvPollInterval) == nil {
		var open []*lvmap.Device
		of := map[*lvmap.Device]string{}
		w.reps.mu.Lock()
		for id, m := range w.reps.list {
			if d := lvOf(m.rep.Device()); d != nil {
				open, of[d] = append(open, d), id
			}
		}
		w.reps.mu.Unlock()
		watches.Look(ctx, open, func(d *lvmap.Device) {
			if err := d.Taken(); err != nil && !d.Reopenable() {
				w.log.Error("stopped serving a logical volume", zap.String("volume", of[d]), zap.Error(err))
			}
			w.checkVolume(of[d])
			w.stack().keepInactive(ctx, d)
		})
	}
}

// grownTo returns the size that a volume can have on its logical volume. It returns 0 for other
// backing stores, because a file or a disk grows only on request.
func grownTo(d block.Device, v *fsmstorage.Volume) int64 {
	lv := lvOf(d)
	if lv == nil {
		return 0
	}
	return lv.Has() - lv.Has()%int64(v.Config.BlockSize)
}
