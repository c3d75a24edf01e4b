package lvmap

import (
	"context"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/internal/kernel/dmioctl"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/placeholder"
)

// keepPlaceholder shows lvm2 that a volume of a local group is in use for as long as it is open and
// not stopped. In a shared group, the volume's lock does that. Without root or device-mapper there
// is no placeholder, and only Watch protects the extents.
func (d *Device) keepPlaceholder(ctx context.Context) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	d.shown.Lock()
	defer d.shown.Unlock()
	p, needed := d.shown.placeholder, !d.shared && !d.mu.closed && d.Taken() == nil && d.onBlockDevices() && dmioctl.Available()
	if needed == (p != nil) && (p == nil || !p.Replaced()) {
		return
	}
	// A command of lvm2 that is running must not lose the device. The next check tries again.
	ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	lock, err := d.host.Locker.Lock(ctx, locks.Resource{Group: d.group}, locks.Shared)
	if err != nil {
		return
	}
	defer func() { _ = lock.Unlock(0) }()
	d.dropPlaceholder()
	if needed {
		d.shown.placeholder, _ = placeholder.Create(groups.MapperID(*d.vgNow.Load(), d.lv))
	}
}

// dropPlaceholder removes the placeholder. The caller holds d.shown, or d.mu for writing.
func (d *Device) dropPlaceholder() {
	if p := d.shown.placeholder; p != nil {
		_ = p.Close() // the kernel removes the device after its last close in any case
		d.shown.placeholder = nil
	}
}

// onBlockDevices reports whether lvm2 can see the volume's disks. The caller holds d.mu.
func (d *Device) onBlockDevices() bool {
	for _, disk := range d.mu.disks {
		if info, err := os.Stat(disk.Path); err == nil && info.Mode().IsRegular() {
			return false
		}
	}
	return true
}
