package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/internal/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// This file handles backing stores that are logical volumes, which lvm2 can change without notice.

// lvPath returns the path of the file that holds the UUID of a volume's logical volume in a local
// volume group.
func (w *worker) lvPath(uuid string) string { return filepath.Join(w.cfg.VolumeDir(), uuid+".lv") }

// sameLV rejects a logical volume that has the name but not the UUID of the one served before.
// Hosts would otherwise mistake its blocks for their disk and overwrite them. For a shared logical
// volume, the UUID is in the volume's record instead.
func (w *worker) sameLV(v *fsmstorage.Volume, d block.Device) error {
	lv := lvOf(d)
	if lv == nil || v.Reaches() {
		return nil
	}
	path := w.lvPath(v.Config.UUID)
	b, err := os.ReadFile(path)
	switch was := strings.TrimSpace(string(b)); {
	case errors.Is(err, fs.ErrNotExist):
		// No UUID is recorded, so accept this logical volume. A failed write is retried at the next
		// open.
		if err := durable.WriteFile(path, []byte(lv.ID()+"\n"), 0o600); err != nil {
			w.log.Warn("cannot note on which logical volume a volume lies", zap.String("volume", v.Name), zap.Error(err))
		}
	case err != nil:
		return fmt.Errorf("find out which logical volume %s was: %w", v.Store, err)
	case was != lv.ID():
		return fmt.Errorf("%s is another logical volume (%s) than the one that was served (%.38q): "+
			"give that one its name back with lvm2's lvrename; or to serve this one in its place: rm %s", v.Store, lv.ID(), was, path)
	}
	return nil
}

// keepInactive keeps lvm2 from activating a served logical volume at the next boot. A failure does not affect the LUN
// until then, so it is only logged.
func (w *worker) keepInactive(ctx context.Context, lv *lvmap.Device) {
	if lv == nil || lv.Taken() != nil {
		return
	}
	if err := lv.Excluded(); err != nil {
		w.log.Warn("serving a logical volume from a disk that lvm2 would not use", zap.String("uuid", lv.ID()), zap.Error(err))
	}
	ctx, cancel := context.WithTimeout(ctx, lookLVs) // a command of lvm2 may hold the group's lock
	defer cancel()
	if err := lv.DisableAutoactivation(ctx); err != nil {
		w.log.Warn("cannot disable the autoactivation of a logical volume; it will not be served after a reboot",
			zap.String("uuid", lv.ID()), zap.Error(err), zap.String("next", "lvchange --setautoactivation n -S lv_uuid="+lv.ID()))
	}
}

// lookLVs is the polling interval for open logical volumes. lvm2 may have extended them, and disks
// may have disappeared.
const lookLVs = 3 * time.Second

// watchLVs makes the loop check a volume when its logical volume has grown or was taken away, or
// when its disks disappear or return.
func (w *worker) watchLVs(ctx context.Context) {
	var watches lvmap.Watches
	defer watches.Wait()
	for w.clock.Sleep(ctx, lookLVs) == nil {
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
			w.stir(of[d])
			w.keepInactive(ctx, d)
		})
	}
}

// lvOf returns the logical volume below a device, or nil.
func lvOf(d block.Device) *lvmap.Device {
	for {
		switch x := d.(type) {
		case *lvmap.Device:
			return x
		case block.Wrapper:
			d = x.Inner()
		default:
			return nil
		}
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
