package file

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"
)

// ReadCached fills p from the page cache, and reports whether it could do so without waiting for
// the disk or a lock. The range need not be aligned.
func (s *File) ReadCached(p []byte, off int64) bool {
	if s.direct || !s.life.TryRLock() {
		return false
	}
	defer s.life.RUnlock()
	if s.closed || off < 0 {
		return false
	}
	n, err := unix.Preadv2(s.fd, [][]byte{p}, off, unix.RWF_NOWAIT)
	return err == nil && n == len(p)
}

// WriteCached is like WriteAt without FUA, for a range that need not be aligned. It returns
// errors.ErrUnsupported if the store does not leave writes in the page cache.
func (s *File) WriteCached(ctx context.Context, p []byte, off int64) error {
	if s.direct || s.cache == Sync || off < 0 {
		return errors.ErrUnsupported
	}
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.life.RUnlock()
	bs := int64(s.Info().BlockSize)
	from, to := off/bs*bs, (off+int64(len(p))+bs-1)/bs*bs
	if err := s.writable(from, to-from); err != nil {
		return err
	}
	err := s.checkReserve(from, to-from)
	if err == nil {
		err = s.write(p, off, false)
	}
	if err != nil {
		return s.fail("write", off, int64(len(p)), err)
	}
	return nil
}
