// Command labwriter appends records to a file that other hosts also append to. It writes each
// record under flock(2), calls fsync(2), and prints the record's number once it is durable. A
// record is "NAME NUMBER\n".
//
//	labwriter [-pause DURATION] FILE NAME FIRST-NUMBER
package main

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"
)

func main() {
	pause := flag.Duration("pause", 0, "time to wait after each record")
	flag.Parse()
	fmt.Fprintln(os.Stderr, "labwriter:", write(flag.Arg(0), flag.Arg(1), flag.Arg(2), *pause))
	os.Exit(1)
}

// write appends records until an error occurs.
func write(path, name, first string, pause time.Duration) error {
	n, err := strconv.Atoi(first)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	for ; ; n++ {
		if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
			return fmt.Errorf("lock: %w", err)
		}
		if _, err := fmt.Fprintf(f, "%s %d\n", name, n); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
		if err := syscall.Flock(int(f.Fd()), syscall.LOCK_UN); err != nil {
			return fmt.Errorf("unlock: %w", err)
		}
		fmt.Println(n)
		time.Sleep(pause)
	}
}
