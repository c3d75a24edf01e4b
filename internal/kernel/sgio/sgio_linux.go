// Package sgio sends individual SCSI commands to the local kernel's disks with the SG_IO ioctl.
package sgio

import (
	"fmt"
	"os"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// request is SG_IO from <scsi/sg.h>. The type header is its struct sg_io_hdr.
const request = 0x2285

type header struct {
	interfaceID    int32 // 'S'
	direction      int32 // -2 to the disk, -3 from it
	commandLen     uint8
	maxSenseLen    uint8
	iovecCount     uint16
	dataLen        uint32
	data           unsafe.Pointer
	command        unsafe.Pointer
	sense          unsafe.Pointer
	timeout        uint32 // ms
	flags          uint32
	packID         int32
	usrPtr         unsafe.Pointer
	status         uint8
	maskedStatus   uint8
	msgStatus      uint8
	senseLen       uint8
	hostStatus     uint16
	driverStatus   uint16
	residual       int32
	duration, info uint32
}

// Answer is the disk's response to a command.
type Answer struct {
	Status uint8 // SAM-5 5.3.1
	Sense  []byte
	N      int // bytes that were transferred
}

// Do sends a command. It reads data into in if in is not nil, and otherwise sends out as the data.
// The kernel aborts the command after limit. An error means that there was no response.
func Do(f *os.File, cdb, out, in []byte, limit time.Duration) (Answer, error) {
	sense, data := make([]byte, 96), out
	h := header{interfaceID: 'S', direction: -2, timeout: uint32(limit.Milliseconds())}
	if in != nil {
		h.direction, data = -3, in
	}
	var pin runtime.Pinner
	defer pin.Unpin()
	pin.Pin(&cdb[0])
	pin.Pin(&sense[0])
	pin.Pin(&data[0])
	h.commandLen, h.command = uint8(len(cdb)), unsafe.Pointer(&cdb[0])
	h.maxSenseLen, h.sense = uint8(len(sense)), unsafe.Pointer(&sense[0])
	h.dataLen, h.data = uint32(len(data)), unsafe.Pointer(&data[0])
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(&h))); errno != 0 {
		return Answer{}, fmt.Errorf("SG_IO: %w", errno)
	}
	if h.status == 0 && h.hostStatus != 0 {
		return Answer{}, fmt.Errorf("SG_IO: the command did not reach the disk, or its response was lost (host status %#x)",
			h.hostStatus)
	}
	return Answer{Status: h.status, Sense: sense[:h.senseLen], N: len(data) - int(h.residual)}, nil
}
