package hostdisk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/kernel/sgio"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// errHasData indicates that a disk contains data.
var errHasData = errors.New("the disk contains data")

// These sizes determine how much of a disk is read to find out whether it contains data. Checking
// for signatures is not enough, because a database on a raw disk has none.
const (
	// readMost is the largest amount of written data that is read in full. A disk with more written
	// data is sampled at regular intervals and at both ends, where filesystems, partition tables,
	// LVM and RAID store their labels.
	readMost = 4 << 30
	ends     = 16 << 20
	samples  = 256
	sample   = 64 << 10
)

// span is a byte range of a disk.
type span struct{ from, to int64 }

// writtenRanges returns the ranges of a disk that were written since they were created or last
// discarded, according to the target's GET LBA STATUS data. The target stores nothing for the other
// ranges. If the status is unavailable, written returns the whole disk.
func writtenRanges(f *os.File, size int64) []span {
	whole := []span{{0, size}}
	block, err := unix.IoctlGetInt(int(f.Fd()), unix.BLKSSZGET)
	if err != nil {
		return whole
	}
	var out []span
	for at := int64(0); at < size; {
		in := make([]byte, 8+16*512)
		ask := scsi.GetLBAStatus(uint64(at/int64(block)), uint32(len(in)))
		a, err := sgio.Do(f, ask.Bytes(), nil, in, 10*time.Second)
		if err != nil || a.Status != 0 {
			return whole
		}
		list, err := scsi.ParseLBAStatus(in[:a.N])
		if err != nil || len(list) == 0 {
			return whole
		}
		for _, d := range list {
			from, to := int64(d.LBA)*int64(block), (int64(d.LBA)+int64(d.Blocks))*int64(block)
			if from > at || to <= at {
				return whole // invalid descriptor
			}
			if d.State != scsi.LBADeallocated {
				out = append(out, span{at, min(to, size)})
			}
			at = to
		}
	}
	return out
}

// rangesToRead returns the ranges to read: parts if their total size is at most readMost, and
// otherwise samples of the whole disk.
func rangesToRead(parts []span, size int64) []span {
	sum := int64(0)
	for _, s := range parts {
		sum += s.to - s.from
	}
	if sum <= readMost {
		return parts
	}
	out := []span{{0, ends}, {size - ends, size}}
	for i := range int64(samples) {
		if at := size / samples * i; at >= ends {
			out = append(out, span{at, min(at+sample, size)})
		}
	}
	return out
}

// piece is the unit in which contents are compared, in bytes. mkfs writes nothing smaller. The
// first piece is compared in 512-byte sectors, because a boot sector does not belong to the
// filesystem that follows it.
const piece = 4096

// checkEmpty returns errHasData if the given ranges of r contain a nonzero byte. If like is not
// nil, holds ignores each piece in which like also has nonzero bytes.
func checkEmpty(ctx context.Context, r io.ReaderAt, parts []span, like io.ReaderAt) error {
	buf, has, none := make([]byte, 1<<20), make([]byte, piece), make([]byte, 1<<20)
	for _, s := range parts {
		for at := s.from / piece * piece; at < s.to; at += int64(len(buf)) {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			b := buf[:min(int64(len(buf)), s.to-at)]
			if n, err := r.ReadAt(b, at); err != nil && !errors.Is(err, io.EOF) {
				return err
			} else if b = b[:n]; bytes.Equal(b, none[:len(b)]) {
				continue
			}
			if like == nil {
				return errHasData
			}
			for i := 0; i < len(b); {
				n := min(piece, len(b)-i)
				if at == 0 && i < piece {
					n = min(512, n)
				}
				if !bytes.Equal(b[i:i+n], none[:n]) {
					if _, err := like.ReadAt(has[:n], at+int64(i)); err != nil && !errors.Is(err, io.EOF) {
						return err
					}
					if bytes.Equal(has[:n], none[:n]) {
						return errHasData
					}
				}
				i += n
			}
		}
	}
	return nil
}

// mayFormat returns nil if a disk is empty or contains only the remains of an interrupted mkfs of
// the given layout. Data counts as such remains if it occurs only where a new filesystem of the same
// size also has data.
func (h *Host) mayFormat(ctx context.Context, l layout, dev string) error {
	f, err := os.OpenFile(dev, os.O_RDONLY|unix.O_EXCL, 0)
	for end := time.Now().Add(dying); errors.Is(err, unix.EBUSY) && time.Now().Before(end); {
		if sleep(ctx, dying/50) != nil {
			break
		}
		f, err = os.OpenFile(dev, os.O_RDONLY|unix.O_EXCL, 0)
	}
	if errors.Is(err, unix.EBUSY) {
		return api.Errorf(api.CodeConflict, advice.Shell("fuser -v %s", dev),
			"cannot create a filesystem on %s: the device is in use", dev)
	}
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	parts := rangesToRead(writtenRanges(f, size), size)
	if err := checkEmpty(ctx, f, parts, nil); !errors.Is(err, errHasData) {
		return err
	}
	sector, err := unix.IoctlGetInt(int(f.Fd()), unix.BLKPBSZGET)
	if err != nil {
		return fmt.Errorf("get the sector size of %s: %w", dev, err)
	}
	model, err := blankImage(ctx, l, size, sector)
	if err != nil {
		return err
	}
	defer model.Close()
	err = checkEmpty(ctx, f, parts, model)
	if err == nil {
		h.log("restarting an interrupted mkfs.%s", l.kind)
	}
	return err
}

// dying is how long a killed mkfs may keep the disk open while its writes are flushed.
const dying = 20 * time.Second

// blankImage returns an in-memory image of a new filesystem of the given layout and size. The image
// is sparse, so it needs only a few MB.
func blankImage(ctx context.Context, l layout, size int64, sector int) (*os.File, error) {
	fd, err := unix.MemfdCreate("blank "+l.kind, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create an empty %s image for comparison: %w", l.kind, err)
	}
	f := os.NewFile(uintptr(fd), "blank "+l.kind)
	if err = f.Truncate(size); err == nil {
		err = format(ctx, l, "/proc/self/fd/3", sector, f)
	}
	if err != nil {
		return nil, fmt.Errorf("create an empty %s image for comparison: %w", l.kind, errors.Join(err, f.Close()))
	}
	return f, nil
}

// format runs mkfs. mkfs is killed when this process exits, so that it does not keep the disk busy
// for other processes. The files in more are passed to mkfs as descriptors 3 and up.
func format(ctx context.Context, l layout, dev string, sector int, more ...*os.File) error {
	c := run.Program{Args: append([]string{"mkfs." + l.kind}, l.mkfsArgs(ctx, dev, sector)...), Files: more,
		DeathSignal: syscall.SIGKILL}
	if _, err := runProgram(ctx, c); err != nil {
		return fmt.Errorf("create %s filesystem on %s: %w", l.kind, dev, err)
	}
	return nil
}

// mkfs creates a filesystem on a disk. It refuses a disk that contains data.
func (h *Host) mkfs(ctx context.Context, l layout, dev string) error {
	is, err := filesystemOf(ctx, dev)
	if err != nil {
		return err
	}
	if is != "" {
		return refuseContents(ErrOtherContents, advice.Shell("wipefs %s", dev),
			"refusing to create a filesystem: %s already contains %s", dev, is)
	}
	if err := h.mayFormat(ctx, l, dev); errors.Is(err, errHasData) {
		next := "if the data is no longer needed: blkdiscard " + dev
		return refuseContents(ErrOtherContents, next, "refusing to create a filesystem on %s: %v", dev, err)
	} else if err != nil {
		return err
	}
	f, err := os.Open(dev)
	if err != nil {
		return err
	}
	sector, err := unix.IoctlGetInt(int(f.Fd()), unix.BLKPBSZGET)
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("get the sector size of %s: %w", dev, err)
	}
	return format(ctx, l, dev, sector)
}
