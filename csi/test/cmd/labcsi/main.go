// Command labcsi runs in the guests of the CSI driver's tests.
//
//	labcsi forward ADDRESS SOCKET   forwards TCP connections to a Unix socket
//	labcsi write FILE OWNER         writes numbered blocks until it is killed, even after errors
//	labcsi read FILE                prints the owner and the number of each block
//	labcsi append NOTES FILE...     appends records until it is killed, and notes the durable ones
//	labcsi records FILE...          prints those records
package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// The writer cycles through this many blocks.
const (
	blocks    = 8
	blockSize = 4096
)

func main() {
	err := errors.New("usage: labcsi forward ADDRESS SOCKET | write FILE OWNER | read FILE | append NOTES FILE [FILE...] | records FILE [FILE...]")
	switch a := os.Args[1:]; {
	case len(a) == 3 && a[0] == "forward":
		err = forward(a[1], a[2])
	case len(a) == 3 && a[0] == "write":
		err = write(a[1], a[2])
	case len(a) == 2 && a[0] == "read":
		err = read(a[1])
	case len(a) > 2 && a[0] == "append":
		err = appendRecords(a[1], a[2:])
	case len(a) > 1 && a[0] == "records":
		err = printRecords(a[1:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func forward(address, socket string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	for {
		outer, err := l.Accept()
		if err != nil {
			return err
		}
		inner, err := net.Dial("unix", socket)
		if err != nil {
			outer.Close()
			continue
		}
		go pipe(outer, inner)
		go pipe(inner, outer)
	}
}

// write prints the number of each block once it is durable. It uses the page cache, so that a node
// that is cut off has dirty pages.
func write(path, owner string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|syscall.O_DSYNC, 0o600)
	if err != nil {
		return err
	}
	for n := int64(0); ; time.Sleep(50 * time.Millisecond) {
		block := make([]byte, blockSize)
		copy(block, fmt.Sprintln(owner, n))
		if _, err := f.WriteAt(block, n%blocks*blockSize); err != nil {
			fmt.Println("failed:", err)
			continue
		}
		fmt.Println("written", n)
		n++
	}
}

func read(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	all := make([]byte, blocks*blockSize)
	if _, err := io.ReadFull(f, all); err != nil {
		return err
	}
	_, err = os.Stdout.Write(bytes.ReplaceAll(all, []byte{0}, nil))
	return err
}
