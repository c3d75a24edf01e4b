package fsck

import (
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
)

// source wraps the device being checked and records read failures. Unreadable data is not damaged
// data, and a repair that treated it as lost would destroy it.
type source struct {
	journal.Device
	mu struct {
		sync.Mutex
		err error // the first read error
	}
}

// readError marks an I/O error from the device, as opposed to a validation error in the data.
type readError struct{ error }

func (e readError) Unwrap() error { return e.error }

func (s *source) ReadAt(p []byte, off int64) (int, error) {
	n, err := s.Device.ReadAt(p, off)
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.err == nil {
		s.mu.err = fmt.Errorf("read %d bytes at device offset %d: %w", len(p), off, err)
	}
	return n, readError{err}
}

// failed returns the first read error, or nil if no read has failed.
func (s *source) failed() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.err
}

// damaged reports whether err describes a missing or invalid on-disk structure, which the check
// repairs. Device read errors and fs.ErrNoSpace do not count as damage.
func damaged(err error) bool {
	var device readError
	return err != nil && !errors.As(err, &device) && !errors.Is(err, fs.ErrNoSpace)
}
