// Package placeholder makes lvm2 see a logical volume as in use while it is served without
// device-mapper. lvm2 then refuses to remove the volume.
//
// A placeholder is an open device-mapper device that has the volume's UUID and no table. The
// kernel removes it after the last close, so it does not outlive a process that crashes.
package placeholder

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/kernel/dmioctl"
)

// prefix starts the name of every placeholder. lvm2 finds the device by its UUID.
const prefix = "blockhouse-served-"

// Is reports whether the device with the given directory in /sys/block is a placeholder.
func Is(dir string) bool {
	name, _ := os.ReadFile(filepath.Join(dir, "dm/name")) // a device that cannot be read is none
	size, _ := os.ReadFile(filepath.Join(dir, "size"))
	return strings.HasPrefix(string(name), prefix) && strings.TrimSpace(string(size)) == "0"
}

// Placeholder is an open placeholder.
type Placeholder struct {
	name, uuid string
	open       *os.File
}

// Create creates the placeholder of the volume whose group's UUID and own UUID are joined in id.
func Create(id string) (*Placeholder, error) {
	p := &Placeholder{name: prefix + id, uuid: "LVM-" + id}
	created, err := p.create()
	if err != nil {
		return nil, err
	}
	if err := p.hold(created.Dev); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// create creates the device. It first removes a predecessor, whose removal may still be pending.
func (p *Placeholder) create() (unix.DmIoctl, error) {
	for attempt := 1; ; attempt++ {
		created, err := dmioctl.Call(unix.DM_DEV_CREATE, dmioctl.Request{Name: p.name, UUID: p.uuid})
		if !errors.Is(err, unix.EBUSY) || attempt == 10 {
			return created, err
		}
		_, _ = dmioctl.Call(unix.DM_DEV_REMOVE, dmioctl.Request{Name: p.name}) // the next attempt shows the result
		time.Sleep(20 * time.Millisecond)
	}
}

// hold opens the device. The kernel shows a new device only after a table was loaded for it.
func (p *Placeholder) hold(dev uint64) (err error) {
	table := &dmioctl.Table{Spec: unix.DmTargetSpec{Length: 8, Next: uint32(unsafe.Sizeof(dmioctl.Table{}))}}
	copy(table.Spec.Target_type[:], "error")
	if _, err := dmioctl.Call(unix.DM_TABLE_LOAD, dmioctl.Request{Name: p.name, Table: table}); err != nil {
		return err
	}
	if _, err := dmioctl.Call(unix.DM_TABLE_CLEAR, dmioctl.Request{Name: p.name}); err != nil {
		return err
	}
	// The exclusive open prevents a mount if lvm2 loads the volume's table.
	p.open, err = os.OpenFile(fmt.Sprintf("/dev/dm-%d", unix.Minor(dev)), os.O_RDONLY|os.O_EXCL, 0)
	if err != nil {
		return err
	}
	_, err = dmioctl.Call(unix.DM_DEV_REMOVE, dmioctl.Request{Name: p.name, Flags: unix.DM_DEFERRED_REMOVE})
	return err
}

// Replaced reports whether lvm2 has turned the placeholder into the active volume. It does that
// when it activates or changes the volume, and it may also rename the device.
func (p *Placeholder) Replaced() bool {
	status, err := dmioctl.Call(unix.DM_DEV_STATUS, dmioctl.Request{UUID: p.uuid})
	return err != nil || status.Flags&unix.DM_ACTIVE_PRESENT_FLAG != 0
}

// Close removes the device, also if lvm2 has replaced it. If another process has it open, the
// kernel removes it after that process has closed it.
func (p *Placeholder) Close() error {
	if p.open != nil {
		_ = p.open.Close() // nothing was written
	}
	_, err := dmioctl.Call(unix.DM_DEV_REMOVE, dmioctl.Request{UUID: p.uuid, Flags: unix.DM_DEFERRED_REMOVE})
	if errors.Is(err, unix.ENXIO) {
		return nil
	}
	return err
}
