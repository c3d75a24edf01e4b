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

// Stores that are logical volumes, which lvm2 changes without a word to us.

// lvPath is the file with the UUID of the logical volume that a volume of a local group lies on.
func (w *worker) lvPath(uuid string) string { return filepath.Join(w.cfg.VolumeDir(), uuid+".lv") }

// sameLV refuses a logical volume that only has the name of the one that was served before: hosts would take its blocks
// for their disk, and write over them. Of one that hosts share the record has the UUID.
func (w *worker) sameLV(v *fsmstorage.Volume, d block.Device) error {
	lv := lvOf(d)
	if lv == nil || v.Reaches() {
		return nil
	}
	path := w.lvPath(v.Config.UUID)
	b, err := os.ReadFile(path)
	switch was := strings.TrimSpace(string(b)); {
	case errors.Is(err, fs.ErrNotExist):
		// Nothing is known that would speak against this one, and the next opening tries it again.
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

// lookLVs is how often open logical volumes are looked at: lvm2 may have made them larger, and disks may be gone.
const lookLVs = 3 * time.Second

// watchLVs has volumes on logical volumes looked at when these have grown or were taken away, or their disks are gone or back.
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

// lvOf finds the logical volume on which a device lies; nil: it does on none.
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

// grownTo is the size that a volume can have on its logical volume; 0 on another store. A file or a disk grows when
// somebody says so.
func grownTo(d block.Device, v *fsmstorage.Volume) int64 {
	lv := lvOf(d)
	if lv == nil {
		return 0
	}
	return lv.Has() - lv.Has()%int64(v.Config.BlockSize)
}
