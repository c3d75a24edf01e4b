// Package dmioctl sends requests to the kernel's device-mapper.
package dmioctl

import (
	"cmp"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Request addresses a device by its name or by its UUID. Only the creation of a device takes both.
type Request struct {
	Name, UUID string
	Flags      uint32
	// Table is the table to load, or nil.
	Table *Table
}

// Table is a table with one target that has no parameters.
type Table struct {
	Spec unix.DmTargetSpec
	_    [8]byte // the empty string of parameters
}

// Available reports whether this process can send requests.
func Available() bool {
	_, err := Call(unix.DM_VERSION, Request{})
	return err == nil
}

// Call sends one request and returns the header of the response.
func Call(command uintptr, r Request) (unix.DmIoctl, error) {
	control, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0)
	if err != nil {
		return unix.DmIoctl{}, err
	}
	defer control.Close()
	var message struct {
		head  unix.DmIoctl
		table Table
	}
	h := &message.head
	h.Version[0], h.Flags = unix.DM_VERSION_MAJOR, r.Flags
	h.Data_start, h.Data_size = unix.SizeofDmIoctl, uint32(unsafe.Sizeof(message))
	copy(h.Name[:len(h.Name)-1], r.Name)
	copy(h.Uuid[:len(h.Uuid)-1], r.UUID)
	if r.Table != nil {
		h.Target_count, message.table = 1, *r.Table
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, control.Fd(), command, uintptr(unsafe.Pointer(&message))); errno != 0 {
		return unix.DmIoctl{}, fmt.Errorf("device-mapper device %s: %w", cmp.Or(r.Name, r.UUID), errno)
	}
	return *h, nil
}
