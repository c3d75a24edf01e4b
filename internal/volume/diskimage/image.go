// Package diskimage reads and writes disk images in the formats raw and qcow2.
//
// The library go-qcow2reader decodes qcow2. It trusts its input, follows backing files and cannot
// write, so this package validates an image before the library sees it, and has its own writer. The
// format is specified in docs/interop/qcow2.rst of QEMU.
package diskimage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// Format is the format of an image.
type Format string

// The supported formats.
const (
	Raw   Format = "raw"
	Qcow2 Format = "qcow2"
)

// FormatOfName returns the format that the extension of a file name implies, or "".
func FormatOfName(path string) Format {
	return map[string]Format{".raw": Raw, ".qcow2": Qcow2}[strings.ToLower(filepath.Ext(path))]
}

// The reasons for refusing an image.
var (
	ErrDamaged     = errors.New("the image is damaged")
	ErrTruncated   = errors.New("the image is truncated")
	ErrUnsupported = errors.New("the image is not supported")
	ErrFormat      = errors.New("unexpected image format")
	ErrInUse       = errors.New("the image is in use")
)

func refuse(reason error, format string, a ...any) error {
	return fmt.Errorf("%w: %s", reason, fmt.Sprintf(format, a...))
}

// ChunkSize is the unit in which an Image is read. It is the largest cluster size of qcow2.
const ChunkSize = 2 << 20

const sectorSize = 512

// decoder provides the contents of the disk in an image.
type decoder interface {
	// hasData reports false only if the range reads as zeroes.
	hasData(off, n int64) (bool, error)
	read(p []byte, off int64) error
}

// Image is an image that is open for reading. Its methods are safe for concurrent use.
type Image struct {
	Format Format
	// Size is the size of the disk in bytes.
	Size int64
	// SectorSize is the logical sector size that the disk's partition table or boot sector was written for, or
	// else that of the block device. It is 0 if it is unknown.
	SectorSize int
	// Warnings describes the data in the file that is not a part of the disk, and doubts about the disk.
	Warnings []string

	file    *os.File // nil for a stream
	opened  fs.FileInfo
	decoder decoder
}

// Open opens a file or a block device, and validates its structure. If format is empty, Open
// detects it. Open never opens a file that the image refers to.
func Open(path string, format Format) (*Image, error) {
	st, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	flags := os.O_RDONLY
	if st.Mode().Type() == fs.ModeDevice {
		flags |= os.O_EXCL // fails if the device is mounted
	} else if !st.Mode().IsRegular() {
		return nil, errors.New("an image must be a regular file or a block device")
	}
	f, err := os.OpenFile(path, flags, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, refuse(ErrInUse, "the device is mounted or is a part of another device")
	} else if err != nil {
		return nil, err
	}
	m := &Image{Format: format, file: f, opened: st}
	if err := m.open(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return m, nil
}

func (m *Image) open() error {
	if err := m.CheckUnchanged(); err != nil {
		return err
	}
	length, err := m.file.Seek(0, io.SeekEnd)
	device := m.opened.Mode().Type() == fs.ModeDevice
	guessed := m.Format == "" && !device && !namedLikeRaw(m.file.Name())
	if err == nil && m.Format == "" {
		m.Format, err = detect(&prober{r: m.file, length: length}, m.file.Name())
	} else if err == nil && m.Format == Raw {
		m.warnOfContainer(&prober{r: m.file, length: length})
	}
	switch {
	case err != nil:
		return err
	case length == 0:
		return refuse(ErrTruncated, "the file is empty")
	case m.Format == Qcow2:
		guessed, err = false, m.openQcow2(m.file, length)
	case length%sectorSize != 0:
		return refuse(ErrTruncated, "its size of %d bytes is not a multiple of %d", length, sectorSize)
	default:
		m.Size, m.decoder = length, rawDecoder{m.file}
		if device {
			m.SectorSize, err = unix.IoctlGetInt(int(m.file.Fd()), unix.BLKSSZGET)
		}
	}
	if err != nil {
		return err
	}
	disk := &prober{r: diskReader{m.decoder}, length: m.Size}
	m.inspect(disk, guessed)
	return disk.err
}

// namedLikeRaw reports whether a file has the name of a raw image, or of a flat extent of VMware.
func namedLikeRaw(path string) bool {
	return FormatOfName(path) == Raw || strings.HasSuffix(strings.ToLower(path), "-flat.vmdk")
}

// qemuWriteLock is the byte that QEMU locks while it may write to an image.
const qemuWriteLock = 101

// CheckUnchanged returns ErrInUse if the file was modified after Open, or if QEMU may write to it.
func (m *Image) CheckUnchanged() error {
	if m.file == nil {
		return nil
	}
	if locked, _ := (filelock.Range{Start: qemuWriteLock, Len: 1}).Conflicts(m.file, filelock.Exclusive); locked {
		return refuse(ErrInUse, "another process has locked it for writing")
	}
	st, err := m.file.Stat()
	if err == nil && st.Mode().IsRegular() && (st.Size() != m.opened.Size() || !st.ModTime().Equal(m.opened.ModTime())) {
		return refuse(ErrInUse, "another process modified it while it was being read")
	}
	return err
}

// Chunk returns ChunkSize bytes of the disk, or fewer at its end. The offset is a multiple of
// ChunkSize. Chunk returns nil if the image stores no data there, which means zeroes.
func (m *Image) Chunk(off int64) ([]byte, error) {
	n := min(ChunkSize, m.Size-off)
	if has, err := m.decoder.hasData(off, n); err != nil || !has {
		return nil, err
	}
	p := make([]byte, n, ChunkSize)
	return p, m.decoder.read(p, off)
}

// Close closes the file. It does not close the source of a stream.
func (m *Image) Close() error {
	if m.file == nil {
		return nil
	}
	return m.file.Close()
}
