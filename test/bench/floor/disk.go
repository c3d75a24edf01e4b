package floor

import (
	"fmt"
	"io"
	"unsafe"

	"golang.org/x/sys/unix"
)

// iocb is struct iocb of linux/aio_abi.h on a little-endian machine.
type iocb struct {
	data                uint64
	_                   [2]uint32
	opcode, _           uint16
	fd                  uint32
	buf, length, offset uint64
	_                   uint64
	flags, eventFD      uint32
}

// ioEvent is struct io_event of linux/aio_abi.h.
type ioEvent struct {
	data, _   uint64
	result, _ int64
}

const (
	iocbCmdPwrite = 1
	iocbFlagResFD = 1
)

// disk is a file with direct and asynchronous I/O.
type disk struct {
	fd       int
	context  uintptr
	event    int // event is an eventfd that becomes readable when an asynchronous write completes.
	inFlight int
	counter  uint64
	iocbs    []*iocb
	events   [maxRequests]ioEvent
}

func openDisk(path string) (_ *disk, err error) {
	d := &disk{}
	if d.fd, err = unix.Open(path, unix.O_RDWR|unix.O_DIRECT, 0); err != nil {
		return nil, err
	}
	if d.event, err = unix.Eventfd(0, 0); err != nil {
		return nil, err
	}
	_, err = raw(unix.SYS_IO_SETUP, maxRequests, uintptr(unsafe.Pointer(&d.context)), 0, 0)
	return d, err
}

// start starts a batch, and calls complete for the requests that it executes synchronously. Those
// are the flushes, which share one fdatasync, and a small write that is alone.
func (d *disk) start(batch []*request, complete func(*request)) error {
	if len(batch) == 1 && d.inFlight == 0 && len(batch[0].data) > 0 && len(batch[0].data) <= smallWrite {
		q := batch[0]
		n, err := raw(unix.SYS_PWRITE64, uintptr(d.fd), uintptr(unsafe.Pointer(&q.data[0])), uintptr(len(q.data)), uintptr(q.offset))
		if err == nil && n < len(q.data) {
			err = io.ErrShortWrite
		}
		if err != nil {
			return fmt.Errorf("write at %d: %w", q.offset, err)
		}
		complete(q)
		return nil
	}
	d.iocbs = d.iocbs[:0]
	for _, q := range batch {
		if len(q.data) > 0 {
			q.iocb = iocb{data: uint64(q.id), opcode: iocbCmdPwrite, fd: uint32(d.fd), buf: uint64(uintptr(unsafe.Pointer(&q.data[0]))),
				length: uint64(len(q.data)), offset: q.offset, flags: iocbFlagResFD, eventFD: uint32(d.event)}
			d.iocbs = append(d.iocbs, &q.iocb)
		}
	}
	if len(d.iocbs) < len(batch) { // flush first, so that the new writes do not delay the flush
		if _, err := raw(unix.SYS_FDATASYNC, uintptr(d.fd), 0, 0, 0); err != nil {
			return fmt.Errorf("flush: %w", err)
		}
		for _, q := range batch {
			if len(q.data) == 0 {
				complete(q)
			}
		}
	}
	d.inFlight += len(d.iocbs)
	for rest := d.iocbs; len(rest) > 0; {
		n, err := raw(unix.SYS_IO_SUBMIT, d.context, uintptr(len(rest)), uintptr(unsafe.Pointer(&rest[0])), 0)
		if err != nil {
			return fmt.Errorf("submit writes: %w", err)
		}
		rest = rest[n:]
	}
	return nil
}

// reap calls complete for the asynchronous writes that have finished. The eventfd must be readable.
func (d *disk) reap(requests *[maxRequests]request, complete func(*request)) error {
	if _, err := raw(unix.SYS_READ, uintptr(d.event), uintptr(unsafe.Pointer(&d.counter)), 8, 0); err != nil {
		return fmt.Errorf("read the eventfd: %w", err)
	}
	n, err := raw(unix.SYS_IO_GETEVENTS, d.context, 0, maxRequests, uintptr(unsafe.Pointer(&d.events)))
	if err != nil {
		return fmt.Errorf("get completed writes: %w", err)
	}
	d.inFlight -= n
	for _, e := range d.events[:n] {
		q := &requests[e.data]
		if e.result != int64(len(q.data)) {
			return fmt.Errorf("write %d bytes at %d: the kernel returned %d", len(q.data), q.offset, e.result)
		}
		complete(q)
	}
	return nil
}
