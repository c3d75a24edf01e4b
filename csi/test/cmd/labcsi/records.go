package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// A record is the line "FILE NUMBER WRITER", padded with zeros. Record n is stored at n*recordSize.
const recordSize = 512

// appendRecords appends a record to each file in turn, and copies it to the file notes once it is
// durable. It continues after the last record of an earlier writer, so a record that was lost is
// replaced by one with another writer's name. The base name of notes is the name of this writer.
func appendRecords(notes string, paths []string) error {
	noted, err := os.OpenFile(notes, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	files, next := make([]*os.File, len(paths)), make([]int64, len(paths))
	for i, path := range paths {
		if files[i], err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_DSYNC, 0o600); err != nil {
			return err
		}
		if next[i], err = copyRecords(io.Discard, files[i]); err != nil {
			return err
		}
	}
	for ; ; time.Sleep(200 * time.Millisecond) {
		for i, f := range files {
			line, record := fmt.Sprintln(paths[i], next[i], filepath.Base(notes)), make([]byte, recordSize)
			copy(record, line)
			if _, err := f.WriteAt(record, next[i]*recordSize); err != nil {
				return err
			}
			if _, err := noted.WriteString(line); err != nil {
				return err
			}
			next[i]++
		}
	}
}

// printRecords prints the records of the files.
func printRecords(paths []string) error {
	out := bufio.NewWriter(os.Stdout)
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		_, err = copyRecords(out, f)
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return out.Flush()
}

// copyRecords copies the lines of the records up to the first empty one, and returns their number.
func copyRecords(to io.Writer, from io.Reader) (n int64, err error) {
	in, record := bufio.NewReaderSize(from, 1<<16), make([]byte, recordSize)
	for ; ; n++ {
		switch _, err := io.ReadFull(in, record); {
		case errors.Is(err, io.EOF), err == nil && record[0] == 0:
			return n, nil
		case err != nil:
			return n, err
		}
		if _, err := to.Write(bytes.TrimRight(record, "\x00")); err != nil {
			return n, err
		}
	}
}
