package file

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

// lastWrite records the flags of the last write to any file, and fails writes that have a flag in
// bad.
func lastWrite(t *testing.T, bad int, err error) *int {
	t.Helper()
	last := new(int)
	pwritev2 = func(fd int, b [][]byte, off int64, flags int) (int, error) {
		*last = flags
		if flags&bad != 0 {
			return 0, err
		}
		return unix.Pwritev2(fd, b, off, flags)
	}
	t.Cleanup(func() { pwritev2 = unix.Pwritev2 })
	return last
}

// A store without a write cache is never flushed, so each of its writes must be durable.
func TestWritesAreDurableAsAsked(t *testing.T) {
	ctx := context.Background()
	p := make([]byte, 4096)
	for _, tc := range []struct {
		cache Cache
		fl    block.Flags
		want  int
	}{
		{Direct, 0, 0}, {Buffered, 0, 0}, {Direct, block.FUA, unix.RWF_DSYNC}, {Buffered, block.FUA, unix.RWF_DSYNC},
		{Sync, 0, unix.RWF_DSYNC}, {Sync, block.FUA, unix.RWF_DSYNC},
	} {
		d := fresh(t, t.TempDir(), Options{Cache: tc.cache})
		last := lastWrite(t, 0, nil)
		if err := errors.Join(d.WriteAt(ctx, p, 0, tc.fl), d.Close()); err != nil || *last != tc.want {
			t.Errorf("cache %s, flags %d: written with %#x, want %#x; %v", tc.cache, tc.fl, *last, tc.want, err)
		}
	}
}

// With the page cache, the sync of a write may report the loss of an earlier write, even as ENOSPC,
// and the error is not repeated. A write that itself finds no space loses nothing.
func TestNoSpaceMayBeALostWrite(t *testing.T) {
	ctx := context.Background()
	p := make([]byte, 4096)
	d := fresh(t, t.TempDir(), Options{Cache: Buffered})
	lastWrite(t, unix.RWF_DSYNC, unix.ENOSPC)
	if err := d.WriteAt(ctx, p, 0, block.FUA); !errors.Is(err, block.ErrFlushFailed) {
		t.Errorf("a sync that failed: %v", err)
	}
	if err := d.Flush(ctx); !errors.Is(err, block.ErrFlushFailed) {
		t.Errorf("the flush after it: %v", err)
	}
	_ = d.Close()

	d = fresh(t, t.TempDir(), Options{Cache: Buffered})
	pwritev2 = func(int, [][]byte, int64, int) (int, error) { return 0, unix.ENOSPC }
	if err := d.WriteAt(ctx, p, 0, block.FUA); !errors.Is(err, block.ErrNoSpace) || errors.Is(err, block.ErrFlushFailed) {
		t.Errorf("a write without free space: %v", err)
	}
	if err := errors.Join(d.Flush(ctx), d.Close()); err != nil {
		t.Errorf("after it: %v", err)
	}
}

// The kernel reports a lost page only once. Either of two concurrent syncs may get the error, and
// the other may return first.
func TestLostWriteIsReportedToAnotherSync(t *testing.T) {
	ctx := context.Background()
	syncs := map[string]func(*File) error{
		"flush": func(d *File) error { return d.Flush(ctx) },
		"FUA":   func(d *File) error { return d.WriteAt(ctx, make([]byte, 4096), 0, block.FUA) },
	}
	t.Cleanup(func() { fdatasync, pwritev2 = unix.Fdatasync, unix.Pwritev2 })
	for first, told := range syncs {
		for second, other := range syncs {
			var once atomic.Bool
			inside, back := make(chan struct{}), make(chan struct{})
			kernel := func(int) error {
				if once.Swap(true) {
					return nil
				}
				close(inside)
				select {
				case <-back:
				case <-time.After(50 * time.Millisecond):
				}
				return unix.EIO
			}
			fdatasync = kernel
			pwritev2 = func(fd int, b [][]byte, _ int64, flags int) (int, error) {
				if flags == 0 {
					return len(b[0]), nil
				}
				return len(b[0]), kernel(fd)
			}

			d := fresh(t, t.TempDir(), Options{Cache: Buffered})
			errs := make(chan error)
			go func() { errs <- told(d) }()
			<-inside
			err := other(d)
			close(back)
			if e := <-errs; !errors.Is(e, block.ErrFlushFailed) || !errors.Is(err, block.ErrFlushFailed) {
				t.Errorf("%s, which is notified: %v; %s beside it: %v", first, e, second, err)
			}
			_ = d.Close()
		}
	}
}
