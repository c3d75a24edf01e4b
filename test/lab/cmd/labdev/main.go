// Command labdev opens a device in a guest and accesses it on behalf of a test that runs outside
// the guest. It connects to the test, which sends requests that consist of a letter and a 4-byte
// big-endian length:
//
//	w  write the length bytes that follow, in one call
//	r  read at most length bytes
//	p  wait until the device is readable
//	c  close the device and exit
//
// Each response is the result of the system call, or -errno, in 4 bytes, followed by any data that
// was read.
//
//	labdev DEVICE ADDRESS
package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

func main() {
	runtime.LockOSThread() // the kernel's lock manager tracks threads, not processes
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "labdev:", err)
		os.Exit(1)
	}
}

func run(device, test string) error {
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", device, err)
	}
	c, err := net.Dial("tcp", test)
	if err != nil {
		return err
	}
	in, out := bufio.NewReader(c), bufio.NewWriter(c)
	for {
		var head [5]byte
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return err
		}
		n, data, err := call(fd, head[0], int(binary.BigEndian.Uint32(head[1:])), in)
		var no unix.Errno
		if errors.As(err, &no) {
			n, data = -int(no), nil
		} else if err != nil {
			return err
		}
		_, err = out.Write(append(binary.BigEndian.AppendUint32(nil, uint32(n)), data...))
		if in.Buffered() == 0 {
			err = out.Flush()
		}
		if err != nil || head[0] == 'c' {
			return err
		}
	}
}

func call(fd int, what byte, size int, in io.Reader) (n int, data []byte, err error) {
	switch what {
	case 'w':
		b := make([]byte, size)
		if _, err := io.ReadFull(in, b); err != nil {
			return 0, nil, err
		}
		n, err = unix.Write(fd, b)
		return n, nil, err
	case 'r':
		b := make([]byte, size)
		if n, err = unix.Read(fd, b); err != nil {
			return 0, nil, err
		}
		return n, b[:n], nil
	case 'p':
		n, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
		for errors.Is(err, unix.EINTR) {
			n, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
		}
		return n, nil, err
	case 'c':
		return 0, nil, unix.Close(fd)
	}
	return 0, nil, fmt.Errorf("no call %q", what)
}
