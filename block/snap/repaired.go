package snap

import (
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
)

// A repair changes what the snapshots read, but Reader.Changed does not list its range. A copy of a
// snapshot that was made earlier, such as a backup, may therefore be wrong outside the changed ranges.
// Each snapshot durably records that a repair has happened during its lifetime (SAFETY §10.16).

// MarkRepaired sets Snapshot.Repaired for all current snapshots. The device calls it before each of
// its repairs. A repair matters more than its record, so MarkRepaired does not fail: if the list of
// snapshots cannot be saved, the mark lasts until the device is closed.
func (d *Device) MarkRepaired() {
	if !d.hasUnmarked() {
		return
	}
	var newest uint64
	err := d.update(func(c *chain) error {
		for i := range c.Layers {
			c.Layers[i].Repaired, newest = true, max(newest, c.Layers[i].ID)
		}
		return nil
	})
	if err != nil {
		d.o.Logger.Warn("cannot record a repair in the list of snapshots", zap.Error(err))
		d.mu.Lock()
		defer d.mu.Unlock()
		d.repairedUpTo = max(d.repairedUpTo, newest)
	}
}

func (d *Device) hasUnmarked() bool {
	return slices.ContainsFunc(d.chain.Load().Layers, func(l layer) bool { return l.State != removed && !l.Repaired })
}

// mustMark reports whether a write with the given flags must wait for MarkRepaired.
func (d *Device) mustMark(fl block.Flags) bool { return fl&block.Repair != 0 && d.hasUnmarked() }
