package diskimage

import (
	"errors"
	"io"
	"io/fs"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/zstd"
	"github.com/lima-vm/go-qcow2reader/image/qcow2"
	qcow2log "github.com/lima-vm/go-qcow2reader/log"
)

func init() {
	// The library warns about conditions that checkQcow2 refuses, and about parts of the file that
	// do not affect the disk's contents.
	qcow2log.SetWarnFunc(func(string) {})
	qcow2.SetDecompressor(qcow2.CompressionTypeZlib, func(r io.Reader) (io.ReadCloser, error) {
		return fullReader{flate.NewReader(r)}, nil
	})
	qcow2.SetDecompressor(qcow2.CompressionTypeZstd, func(r io.Reader) (io.ReadCloser, error) {
		d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(4*ChunkSize))
		if err != nil {
			return nil, err
		}
		return fullReader{d.IOReadCloser()}, nil
	})
}

// fullReader fills the buffer of every Read. After a short read, the library would decompress the
// cluster again from its start.
type fullReader struct{ io.ReadCloser }

func (r fullReader) Read(p []byte) (int, error) { return io.ReadFull(r.ReadCloser, p) }

func (m *Image) openQcow2(file io.ReaderAt, length int64) (err error) {
	if m.Warnings, err = checkQcow2(file, length); err != nil {
		return err
	}
	image, err := qcow2.Open(file, nil)
	if err == nil {
		err = image.Readable()
	}
	if err != nil {
		return refuse(ErrUnsupported, "%v", err)
	}
	m.Size, m.decoder = image.Size(), qcow2Decoder{image}
	return nil
}

type qcow2Decoder struct{ image *qcow2.Qcow2 }

func (d qcow2Decoder) hasData(off, n int64) (bool, error) {
	e, err := d.image.Extent(off, n)
	return !e.Zero || e.Length < n, err
}

func (d qcow2Decoder) read(p []byte, off int64) error {
	n, err := d.image.ReadAt(p, off)
	if n == len(p) {
		return nil
	}
	if _, system := errors.AsType[*fs.PathError](err); system {
		return err
	}
	return refuse(ErrDamaged, "cannot decode the data at offset %d of the disk: %v", off+int64(n), err)
}
