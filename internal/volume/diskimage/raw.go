package diskimage

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
)

type rawDecoder struct{ file *os.File }

func (d rawDecoder) hasData(off, n int64) (bool, error) {
	next, err := d.file.Seek(off, unix.SEEK_DATA)
	if err != nil { // ENXIO means that only a hole follows; a block device cannot report holes
		return !errors.Is(err, unix.ENXIO), nil
	}
	return next < off+n, nil
}

func (d rawDecoder) read(p []byte, off int64) error {
	_, err := d.file.ReadAt(p, off)
	if errors.Is(err, io.EOF) {
		return refuse(ErrInUse, "another process shortened it while it was being read")
	}
	return err
}

// WriteUnit is the alignment that a Writer needs. It is the cluster size of the qcow2 images that
// this package writes.
const WriteUnit = 1 << writtenClusterBits

// Writer writes an image. The parts of the disk that are not written read as zeroes.
type Writer interface {
	// Write adds the data at an offset of the disk. The ranges must ascend, and must begin and end
	// at a multiple of WriteUnit or at the end of the disk.
	Write(p []byte, off int64) error
	// Finish completes the image. It neither syncs nor closes the file.
	Finish() error
}

// NewRawWriter returns a Writer that makes the empty file f a sparse raw image of size bytes.
func NewRawWriter(f *os.File, size int64) Writer { return rawWriter{f, size} }

type rawWriter struct {
	file *os.File
	size int64
}

func (w rawWriter) Write(p []byte, off int64) error {
	for run := range sparse.Runs(p, 4096) {
		if run.Zero {
			continue
		}
		if _, err := w.file.WriteAt(run.Data, off+run.Off); err != nil {
			return err
		}
	}
	// The disk then works during the copy, and not only in the final sync, which also reports any error.
	_ = unix.SyncFileRange(int(w.file.Fd()), off, int64(len(p)), unix.SYNC_FILE_RANGE_WRITE)
	return nil
}

func (w rawWriter) Finish() error { return w.file.Truncate(w.size) }

// NewStreamWriter returns a Writer that sends every byte of a raw image of size bytes to out.
func NewStreamWriter(out io.Writer, size int64) Writer {
	return &streamWriter{out: out, size: size, zeroes: make([]byte, ChunkSize)}
}

type streamWriter struct {
	out        io.Writer
	size, sent int64
	zeroes     []byte
}

func (w *streamWriter) Write(p []byte, off int64) error {
	for w.sent < off {
		if err := w.send(w.zeroes[:min(off-w.sent, ChunkSize)]); err != nil {
			return err
		}
	}
	return w.send(p)
}

func (w *streamWriter) send(p []byte) error {
	n, err := w.out.Write(p)
	w.sent += int64(n)
	return err
}

func (w *streamWriter) Finish() error { return w.Write(nil, w.size) }
