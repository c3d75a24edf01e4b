package hostdisk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// FormatGFS2 writes the filesystem that l describes to a device, unless the device already has the
// filesystem with that UUID. It refuses a device that cannot be read, or that contains anything
// except the remains of an interrupted call with the same layout. l.Rand must be nil, so that every
// call writes the same bytes. The caller must make sure that no other host writes to the device.
func FormatGFS2(ctx context.Context, device string, l *mkfs.Layout) error {
	f, err := os.Open(device)
	if err != nil {
		return fmt.Errorf("format %s: %w", device, err)
	}
	defer f.Close()
	// The page cache may be older than what another host has written.
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		return fmt.Errorf("drop the cached data of %s: %w", device, err)
	}
	b := make([]byte, 512)
	if _, err := f.ReadAt(b, ondisk.SBOffset); err != nil {
		return fmt.Errorf("refusing to format %s, which cannot be read: %w", device, err)
	}
	if sb, _, err := ondisk.ReadSuperblock(b); err == nil && sb.UUID == l.UUID {
		return nil // mkfs writes the superblock last, so the filesystem is complete
	}

	d, err := disk.Open(device, true)
	if err != nil {
		return fmt.Errorf("format %s: %w", device, err)
	}
	switch err = checkOnlyRemains(ctx, f, d.Size(), l); {
	case errors.Is(err, errHasData):
		err = api.Errorf(api.CodeRefused, "if the data is no longer needed: blkdiscard -f "+device,
			"refusing to format %s: %v", device, errHasData)
	case err != nil:
		err = fmt.Errorf("refusing to format %s, which cannot be read: %w", device, err)
	default:
		if _, err = mkfs.Make(ctx, d, l, nil); err != nil {
			err = fmt.Errorf("format %s: %w", device, err)
		}
	}
	closing := d.Close()
	if err == nil {
		err = closing
	}
	return err
}

// checkOnlyRemains returns errHasData unless each sector of f is zero or already has the contents
// that l gives it.
func checkOnlyRemains(ctx context.Context, f *os.File, size int64, l *mkfs.Layout) error {
	if need := int64(l.DevBlocks) * int64(l.BlockSize); size < need {
		return fmt.Errorf("the device has only %d of %d bytes", size, need)
	}
	parts := rangesToRead(writtenRanges(f, size), size)
	if err := checkEmpty(ctx, f, parts, nil); !errors.Is(err, errHasData) {
		return err
	}
	c := &comparingDevice{File: f, size: size}
	if _, err := mkfs.Make(ctx, c, l, nil); err != nil {
		return err
	}
	return checkEmpty(ctx, f, subtractSpans(parts, c.compared), nil)
}

// comparingDevice is an mkfs.Device that compares instead of writing.
type comparingDevice struct {
	*os.File
	size int64

	mu       sync.Mutex
	compared []span
}

func (c *comparingDevice) Size() int64  { return c.size }
func (c *comparingDevice) Flush() error { return nil }

// WriteAt returns errHasData if a sector of the range is neither zero nor equal to that of want.
func (c *comparingDevice) WriteAt(want []byte, off int64) (int, error) {
	has := make([]byte, len(want))
	if _, err := c.ReadAt(has, off); err != nil {
		return 0, err
	}
	var zero [512]byte
	for i := 0; i < len(has); i += len(zero) {
		if sector := has[i : i+len(zero)]; !bytes.Equal(sector, zero[:]) && !bytes.Equal(sector, want[i:i+len(zero)]) {
			return 0, errHasData
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.compared = append(c.compared, span{off, off + int64(len(want))})
	return len(want), nil
}

// subtractSpans returns the ranges of parts that are in none of the ranges of minus. It sorts minus.
func subtractSpans(parts, minus []span) (out []span) {
	slices.SortFunc(minus, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for _, p := range parts {
		first, _ := slices.BinarySearchFunc(minus, p.from, func(m span, at int64) int { return cmp.Compare(m.to, at) })
		for _, m := range minus[first:] {
			if m.from >= p.to {
				break
			}
			if m.from > p.from {
				out = append(out, span{p.from, m.from})
			}
			p.from = max(p.from, m.to)
		}
		if p.from < p.to {
			out = append(out, p)
		}
	}
	return out
}
