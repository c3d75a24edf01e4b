// Labnfs is a client for the tests of NFS shares.
//
//	labnfs hold FILE                   lock FILE, and append synced records until an error occurs
//	labnfs inspect SERVER SHARE FILE   print what the kernel's client hides, as JSON
package main

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
)

func main() {
	err := errors.New("usage: labnfs hold FILE | inspect SERVER SHARE FILE")
	switch a := os.Args[1:]; {
	case len(a) == 2 && a[0] == "hold":
		err = hold(a[1])
	case len(a) == 4 && a[0] == "inspect":
		err = inspect(a[1], a[2], a[3])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "labnfs:", err)
		os.Exit(1)
	}
}

// hold also prints each record when it is durable.
func hold(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_SYNC, 0o666)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := syscall.FcntlFlock(f.Fd(), syscall.F_SETLKW, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		return err
	}
	for n := 1; ; n++ {
		if _, err := fmt.Fprintln(f, n); err != nil {
			return err
		}
		fmt.Println(n)
		time.Sleep(200 * time.Millisecond)
	}
}
