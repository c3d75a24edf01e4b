package lvmap

import (
	"maps"
	"slices"
)

// Reach checks whether this host can still read the disks of the open volumes of shared groups.
// Lost returns the result. Each volume is checked through its own file descriptors, because a disk
// that disappeared and returned may work only for volumes opened since then.
func Reach(open []*Device) {
	for _, d := range open {
		if d.id == "" {
			continue
		}
		if err := d.reach(); err != nil {
			d.lost.Store(&err)
		} else {
			d.lost.Store(nil)
		}
	}
}

// Lost returns the error with which a disk of the volume failed in the last call of Reach, or nil
// if all disks were readable.
func (d *Device) Lost() error {
	if err := d.lost.Load(); err != nil {
		return *err
	}
	return nil
}

func (d *Device) reach() error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if d.mu.closed {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(d.mu.disks)) {
		if err := d.mu.disks[id].Reach(); err != nil {
			return err
		}
	}
	return nil
}
