// Command lablockrate measures how often a process can take and release an exclusive POSIX lock (fcntl) on the first
// byte of a file. It prints the number of locks per second.
//
//	lablockrate FILE DURATION BARRIER-DIRECTORY PROCESSES
//
// The measurement begins when the given number of processes, on any hosts, have added a file to the barrier directory.
// Run it with GODEBUG=asyncpreemptoff=1, because the runtime's signals would interrupt a waiting request.
package main

import (
	"fmt"
	"os"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// batch is the number of locks between two readings of the clock, which is a system call in a guest.
const batch = 16

func main() {
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4]); err != nil {
		fmt.Fprintln(os.Stderr, "lablockrate:", err)
		os.Exit(1)
	}
}

func run(path, duration, barrier, processes string) error {
	limit, err := time.ParseDuration(duration)
	if err != nil {
		return err
	}
	n, err := strconv.Atoi(processes)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := lockBatch(f.Fd()); err != nil { // the first locks may have to wait for a connection
		return err
	}
	if err := awaitOthers(barrier, n); err != nil {
		return err
	}
	locks, begin := 0, time.Now()
	for ; time.Since(begin) < limit; locks += batch {
		if err := lockBatch(f.Fd()); err != nil {
			return err
		}
	}
	fmt.Println(float64(locks) / time.Since(begin).Seconds())
	return nil
}

// awaitOthers adds a file to the directory, and waits until the directory has n files.
func awaitOthers(dir string, n int) error {
	f, err := os.CreateTemp(dir, "")
	if err != nil {
		return err
	}
	defer f.Close()
	for {
		if files, err := os.ReadDir(dir); err != nil || len(files) >= n {
			return err
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// lockBatch takes and releases the lock batch times. It uses raw system calls, so that Go's scheduler does not compete
// with the lock daemons for the guest's only processor.
func lockBatch(fd uintptr) error {
	for range batch {
		for _, kind := range []int16{unix.F_WRLCK, unix.F_UNLCK} {
			l := unix.Flock_t{Type: kind, Len: 1}
			if _, _, errno := unix.RawSyscall(unix.SYS_FCNTL, fd, unix.F_SETLKW, uintptr(unsafe.Pointer(&l))); errno != 0 {
				return os.NewSyscallError("fcntl", errno)
			}
		}
	}
	return nil
}
