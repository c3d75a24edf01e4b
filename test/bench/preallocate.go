package main

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// blockSet is a set of blocks of one length.
type blockSet struct {
	length  int64
	offsets []int64
}

// wholeFile returns all blocks of a file whose size is a multiple of 1 MiB.
func wholeFile(size int64) blockSet {
	s := blockSet{length: 1 << 20}
	for at := int64(0); at < size; at += s.length {
		s.offsets = append(s.offsets, at)
	}
	return s
}

// first returns the first n blocks of the walk, in a file of the given size.
func (w *walk) first(n, length, size int64) blockSet {
	s := blockSet{length: length}
	for i := range n {
		s.offsets = append(s.offsets, i*w.step%(size/length)*length)
	}
	slices.Sort(s.offsets)
	return s
}

// preallocate writes zeros to blocks of an empty backing store, so that later writes to them allocate
// nothing. The contents do not change, so the volume may be open. Writing through a volume with
// replicas would take much longer.
func preallocate(path string, blocks blockSet) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	fd, zeros := int(f.Fd()), make([]byte, blocks.length)
	for _, at := range blocks.offsets {
		// Without fallocate, ext4 searches for several MiB of free space around each block.
		if err = unix.Fallocate(fd, 0, at, blocks.length); err == nil {
			_, err = f.WriteAt(zeros, at)
		}
		if err != nil {
			break
		}
	}
	// Direct writes would have to invalidate the cached pages.
	if err := errors.Join(err, f.Sync(), unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED), f.Close()); err != nil {
		return fmt.Errorf("preallocate %s: %w", path, err)
	}
	return nil
}
