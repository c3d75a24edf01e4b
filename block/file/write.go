package file

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// write writes p at off, and makes it durable if dsync is set.
func (s *File) write(p []byte, off int64, dsync bool) error {
	if !dsync {
		return s.put(p, off, 0)
	}
	if s.uncached() {
		return s.runSync(func() error { return s.synced(s.put(p, off, unix.RWF_DSYNC), p, off) })
	}
	// A sync may also report that the kernel has lost other pages. It does so only once, to the
	// first caller, and the error may be ENOSPC. Write without a sync first, to find out whether
	// this write itself has space.
	if err := s.put(p, off, 0); err != nil {
		return err
	}
	if s.direct { // the data may have reached the disk, so a second write would double the I/O
		return s.flush()
	}
	return s.runSync(func() error { return s.synced(s.put(p, off, unix.RWF_DSYNC), p, off) })
}

// synced handles the result err of a write with RWF_DSYNC and returns the final error.
func (s *File) synced(err error, p []byte, off int64) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EOPNOTSUPP): // an old kernel
		if err := s.put(p, off, 0); err != nil {
			return err
		}
		return s.datasync()
	case s.uncached() && (s.cache == Sync || errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)):
		return err // nothing else was unflushed, or the write has not reached its sync
	}
	// The write may have reached the cache before the sync failed, which is equivalent to a failed
	// flush.
	return s.flushFailed(err)
}

// Writes through the page cache are limited to cachedWriters at a time, because they contend for
// the inode lock, and are split into pieces of cachedMost bytes. The kernel allocates large folios
// for long writes, and every later short write into such a folio takes up to ten times as long.
// With 64 KiB pieces it takes twice as long, and with 8 KiB pieces no longer (BenchmarkHistory).
// Splitting makes long writes about 50% more expensive.
const (
	cachedWriters = 2
	cachedMost    = 8 << 10
)

func (s *File) put(p []byte, off int64, flags int) error {
	most := len(p)
	// Do not split a write with RWF_DSYNC. Its pages are already cached, and each piece would cost
	// a flush.
	if !s.direct && flags == 0 {
		most = cachedMost
		s.writers <- struct{}{}
		defer func() { <-s.writers }()
	}
	try := 0
	return s.each(p, off, true, func(b []byte, off int64) error {
		for len(b) > 0 {
			n, err := pwritev2(s.fd, [][]byte{b[:min(len(b), most)]}, off, flags)
			switch {
			case errors.Is(err, unix.EINTR):
				continue
			case (flags == 0 || s.uncached()) && s.shouldRetry(err, int64(len(b)), &try):
				continue
			case err != nil:
				return err
			case n == 0:
				return fmt.Errorf("%w: nothing was written at %d", block.ErrMedium, off)
			}
			b, off = b[n:], off+int64(n)
		}
		return nil
	})
}

// A filesystem may report ENOSPC although it has free space: ext4 sometimes does for a direct write
// into a sparse file. All pauses together stay well below the time after which a replica is
// dropped.
const (
	spaceRetries = 8
	spacePause   = 2 * time.Millisecond // doubles with each retry
	spaceMargin  = 16 << 20             // the filesystem needs space for its own blocks too
)

// shouldRetry reports whether to retry an operation that needs n bytes and failed with err. If so,
// it pauses before returning. try counts the retries.
func (s *File) shouldRetry(err error, n int64, try *int) bool {
	if !errors.Is(err, unix.ENOSPC) || s.blockDev || *try == spaceRetries || !s.hasFreeSpace(n) {
		return false
	}
	time.Sleep(retry.Delay(spacePause, time.Second, *try))
	*try++
	return true
}

// hasFreeSpace reports whether the filesystem can easily allocate n more bytes.
func (s *File) hasFreeSpace(n int64) bool {
	var st unix.Statfs_t
	return unix.Fstatfs(s.fd, &st) == nil && int64(st.Bavail)*st.Bsize >= n+spaceMargin
}
