package fsck

import (
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
)

// source wraps the device being checked and records its failures. Unreadable data is not damaged
// data, and a repair that treated it as lost would destroy it.
type source struct {
	journal.Device
	mu struct {
		sync.Mutex
		err error // the first I/O error
	}
}

// deviceError marks an I/O error from the device, as opposed to a validation error in the data.
type deviceError struct{ error }

func (e deviceError) Unwrap() error { return e.error }

func (s *source) ReadAt(p []byte, off int64) (int, error) {
	n, err := s.Device.ReadAt(p, off)
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	s.record(fmt.Errorf("read %d bytes at device offset %d: %w", len(p), off, err))
	return n, deviceError{err}
}

func (s *source) WriteAt(p []byte, off int64) (int, error) {
	n, err := s.Device.WriteAt(p, off)
	if err == nil {
		return n, nil
	}
	s.record(fmt.Errorf("write %d bytes at device offset %d: %w", len(p), off, err))
	return n, deviceError{err}
}

func (s *source) Flush() error {
	err := s.Device.Flush()
	if err == nil {
		return nil
	}
	s.record(fmt.Errorf("flush: %w", err))
	return deviceError{err}
}

func (s *source) record(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.err == nil {
		s.mu.err = err
	}
}

// failed returns the first I/O error, or nil if there was none.
func (s *source) failed() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.err
}

// damaged reports whether err describes a missing or invalid on-disk structure, which the check
// repairs. Device errors and fs.ErrNoSpace do not count as damage.
func damaged(err error) bool {
	var device deviceError
	return err != nil && !errors.As(err, &device) && !errors.Is(err, fs.ErrNoSpace)
}
