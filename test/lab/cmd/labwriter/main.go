// Command labwriter appends records to a file that other hosts also append to. It writes each
// record under flock(2), calls fsync(2), and prints the record's number once it is durable. A
// record is "NAME NUMBER\n".
//
//	labwriter [-pause DURATION] [-files DIRECTORY] FILE NAME FIRST-NUMBER
//
// With -files, it also creates and syncs the file DIRECTORY/NAME-NUMBER before each record. That file
// contains the record 400 times, so it does not fit into a GFS2 inode.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

func main() {
	pause := flag.Duration("pause", 0, "time to wait after each record")
	files := flag.String("files", "", "directory in which to create a file for each record")
	flag.Parse()
	fmt.Fprintln(os.Stderr, "labwriter:", write(flag.Arg(0), flag.Arg(1), flag.Arg(2), *files, *pause))
	os.Exit(1)
}

// write appends records until an error occurs.
func write(path, name, first, files string, pause time.Duration) error {
	n, err := strconv.Atoi(first)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	for ; ; n++ {
		if files != "" {
			if err := createFile(files, name, n); err != nil {
				return err
			}
		}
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

// createFile creates the file of record n, and makes its data and its directory entry durable.
func createFile(dir, name string, n int) error {
	f, err := os.OpenFile(filepath.Join(dir, fmt.Sprintf("%s-%d", name, n)), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(strings.Repeat(fmt.Sprintf("%s %d\n", name, n), 400))
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
