package savemeta

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Errors returned when reading or restoring a saved file.
var (
	ErrFormat  = errors.New("not a GFS2 metadata dump")
	ErrDamaged = errors.New("the metadata dump is damaged or truncated")
	ErrVerify  = errors.New("data read back from the device differs from the data written")
	ErrSize    = errors.New("the device is too small")
)

const (
	magic   = "BHGFSMET"
	version = 1
	endMark = ^uint64(0)

	headerSize  = 32
	flagNoNames = 1
)

// Header is the start of a saved file.
type Header struct {
	BlockSize int   `json:"block_size"`
	Size      int64 `json:"size"` // device size in bytes
	NoNames   bool  `json:"no_names"`
}

func (h Header) encode() []byte {
	b := make([]byte, headerSize)
	copy(b, magic)
	be.PutUint32(b[8:], version)
	if h.NoNames {
		be.PutUint32(b[12:], flagNoNames)
	}
	be.PutUint32(b[16:], uint32(h.BlockSize))
	be.PutUint64(b[24:], uint64(h.Size))
	return b
}

// ReadHeader reads the start of a saved file.
func ReadHeader(r io.Reader) (Header, error) {
	b := make([]byte, headerSize)
	if _, err := io.ReadFull(r, b); err != nil {
		return Header{}, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	h := Header{BlockSize: int(be.Uint32(b[16:])), Size: int64(be.Uint64(b[24:])), NoNames: be.Uint32(b[12:])&flagNoNames != 0}
	_, err := ondisk.NewGeometry(h.BlockSize)
	switch {
	case string(b[:8]) != magic:
		return h, ErrFormat
	case be.Uint32(b[8:]) != version:
		return h, fmt.Errorf("%w in a supported format: version is %d, expected %d", ErrFormat, be.Uint32(b[8:]), version)
	case err != nil || h.Size < ondisk.SBOffset+ondisk.BasicBlock:
		return h, fmt.Errorf("%w: invalid header with block size %d and device size %d", ErrDamaged, h.BlockSize, h.Size)
	}
	return h, nil
}

// Device is the device that Restore writes to. Flush makes earlier writes durable.
type Device interface {
	io.ReaderAt
	io.WriterAt
	Size() int64
	Flush() error
}

// each calls f for every block of a saved file. b is a whole block and is valid only during the
// call. The end mark and the checksum are verified last, so the data passed to f can be trusted
// only after each has returned nil.
func each(r io.ReadSeeker, f func(addr uint64, b []byte) error) (Header, Stats, error) {
	var st Stats
	if _, err := r.Seek(0, io.SeekStart); err != nil {
		return Header{}, st, err
	}
	in := bufio.NewReaderSize(r, 1<<16)
	h, err := ReadHeader(in)
	if err != nil {
		return h, st, err
	}
	damaged := func(err error) error {
		if err == nil || errors.Is(err, io.EOF) {
			return ErrDamaged
		}
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	z, err := gzip.NewReader(in)
	if err != nil {
		return h, st, damaged(err)
	}
	sum := sha256.New()
	sum.Write(h.encode())
	read := func(p []byte, w hash.Hash) error {
		if _, err := io.ReadFull(z, p); err != nil {
			return damaged(err)
		}
		if w != nil {
			w.Write(p)
		}
		return nil
	}
	block, blocks := make([]byte, h.BlockSize), uint64(h.Size)/uint64(h.BlockSize)
	var rec [12]byte
	for {
		if err := read(rec[:], sum); err != nil {
			return h, st, err
		}
		addr, n := be.Uint64(rec[:]), be.Uint32(rec[8:])
		if addr == endMark {
			break
		}
		if addr >= blocks || int64(n) > int64(len(block)) {
			return h, st, fmt.Errorf("%w: invalid record of %d bytes for block %d of %d", ErrDamaged, n, addr, blocks)
		}
		if err := read(block[:n], sum); err != nil {
			return h, st, err
		}
		clear(block[n:])
		st.Blocks++
		if err := f(addr, block); err != nil {
			return h, st, err
		}
	}
	var tail [8 + sha256.Size]byte
	if err := read(tail[:8], sum); err != nil {
		return h, st, err
	}
	if err := read(tail[8:], nil); err != nil {
		return h, st, err
	}
	if be.Uint64(tail[:]) != st.Blocks || !bytes.Equal(tail[8:], sum.Sum(nil)) {
		return h, st, fmt.Errorf("%w: wrong checksum", ErrDamaged)
	}
	// The rest of the stream is empty; reading it verifies gzip's own checksum.
	if n, err := z.Read(tail[:1]); n != 0 || !errors.Is(err, io.EOF) {
		return h, st, damaged(err)
	}
	return h, st, nil
}

// Check reads a whole saved file and verifies it.
func Check(r io.ReadSeeker) (Header, Stats, error) {
	return each(r, func(uint64, []byte) error { return nil })
}

// Restore writes a saved file to dev. It verifies the whole file before it writes anything, and
// reads the written blocks back to verify them. Blocks that are not in the file keep their content,
// so the device should be zeroed beforehand.
func Restore(dev Device, r io.ReadSeeker) (Stats, error) {
	h, st, err := Check(r)
	if err != nil {
		return st, err
	}
	if dev.Size() < h.Size {
		return st, fmt.Errorf("%w: the original device had %d bytes, but this device has %d", ErrSize, h.Size, dev.Size())
	}
	if _, _, err := each(r, func(addr uint64, b []byte) error {
		if _, err := dev.WriteAt(b, int64(addr)*int64(len(b))); err != nil {
			return fmt.Errorf("write block %d: %w", addr, err)
		}
		return nil
	}); err != nil {
		return st, err
	}
	if err := dev.Flush(); err != nil {
		return st, fmt.Errorf("flush: %w", err)
	}
	got := make([]byte, h.BlockSize)
	_, _, err = each(r, func(addr uint64, b []byte) error {
		if _, err := dev.ReadAt(got, int64(addr)*int64(len(b))); err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("read block %d back: %w", addr, err)
		}
		if !bytes.Equal(got, b) {
			return fmt.Errorf("%w: block %d", ErrVerify, addr)
		}
		return nil
	})
	return st, err
}
