package undo

import (
	"fmt"
	"hash/crc32"
	"os"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

const (
	magic      = "BHUNDO\x00"
	version    = 2
	headLen    = len(magic) + 1 + 8 + 16 + 4
	recordHead = 12
	pieceHead  = 12 // without the kind
)

// These are the kinds of pieces. Version 1 has only kindOld, and does not store the kind.
const (
	kindOld  = 1 // the data that the repair has overwritten
	kindSums = 2 // the checksum of each sector that the repair has written
	kindHead = 3 // the sequence number of a journal's newest header
)

// piece is one entry of a record. Its data belongs to the device at the offset off.
type piece struct {
	kind byte
	off  int64
	data []byte
}

func (p piece) appendTo(b []byte) []byte {
	b = be.AppendUint64(append(b, p.kind), uint64(p.off))
	return append(be.AppendUint32(b, uint32(len(p.data))), p.data...)
}

// valid reports whether the piece has the shape of its kind, and lies on a device of that size.
func (p piece) valid(size int64) bool {
	switch n := int64(len(p.data)); {
	case p.off < 0 || p.off > size:
		return false
	case p.kind == kindOld:
		return n <= size-p.off
	case p.kind == kindSums:
		return n%4 == 0
	default:
		return p.kind == kindHead && n == 8
	}
}

// appendRecord appends the encoded pieces to the file, and makes them durable.
func appendRecord(f *os.File, pieces []byte) error {
	if len(pieces) == 0 {
		return nil
	}
	_, err := f.Write(be.AppendUint32(be.AppendUint64(nil, uint64(len(pieces))), crc32.Checksum(pieces, castagnoli)))
	if err == nil {
		_, err = f.Write(pieces)
	}
	if err == nil {
		err = f.Sync()
	}
	return err
}

// reader reads an undo file.
type reader struct {
	*os.File
	version    byte
	deviceSize int64
	uuid       [16]byte
}

// openFile opens an undo file and validates its header.
func openFile(path string) (*reader, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	h := make([]byte, headLen)
	_, err = f.ReadAt(h, 0)
	r := &reader{f, h[len(magic)], int64(be.Uint64(h[len(magic)+1:])), [16]byte(h[len(magic)+9:])}
	if err != nil || string(h[:len(magic)]) != magic || r.version < 1 || r.version > version ||
		crc32.Checksum(h[:headLen-4], castagnoli) != be.Uint32(h[headLen-4:]) {
		_ = f.Close() // the file was only read
		return nil, ErrFile
	}
	return r, nil
}

// checkDevice returns ErrDevice unless the file was recorded for dev.
func (r *reader) checkDevice(dev Device) error {
	if r.deviceSize != dev.Size() {
		return fmt.Errorf("%w: that device had %d bytes, but this one has %d", ErrDevice, r.deviceSize, dev.Size())
	}
	if is := uuid(dev); r.uuid != is && r.uuid != [16]byte{} && is != [16]byte{} {
		return fmt.Errorf("%w: it was recorded for filesystem %s, but this filesystem is %s", ErrDevice,
			ondisk.FormatUUID(r.uuid), ondisk.FormatUUID(is))
	}
	return nil
}

// each calls f for every piece in the file. It ignores a torn last record.
func (r *reader) each(f func(piece) error) error {
	st, err := r.Stat()
	if err != nil {
		return err
	}
	h := make([]byte, recordHead)
	for at := int64(headLen); at+recordHead <= st.Size(); {
		if _, err := r.ReadAt(h, at); err != nil {
			return err
		}
		n, rest := int64(be.Uint64(h)), st.Size()-at-recordHead
		if n < 0 || n > rest {
			return nil // torn
		}
		b := make([]byte, n)
		if _, err := r.ReadAt(b, at+recordHead); err != nil {
			return err
		}
		if crc32.Checksum(b, castagnoli) != be.Uint32(h[8:]) {
			if n == rest {
				return nil // torn
			}
			return fmt.Errorf("%w: wrong checksum at offset %d", ErrFile, at)
		}
		if err := r.eachInRecord(b, at, f); err != nil {
			return err
		}
		at += recordHead + n
	}
	return nil
}

// eachInRecord calls f for every piece in b, the content of the record at offset at of the file.
func (r *reader) eachInRecord(b []byte, at int64, f func(piece) error) error {
	for len(b) > 0 {
		p := piece{kind: kindOld}
		if r.version > 1 {
			p.kind, b = b[0], b[1:]
		}
		if len(b) < pieceHead || int64(len(b)-pieceHead) < int64(be.Uint32(b[8:])) {
			return fmt.Errorf("%w: the record at offset %d is truncated", ErrFile, at)
		}
		end := pieceHead + int(be.Uint32(b[8:]))
		p.off, p.data, b = int64(be.Uint64(b)), b[pieceHead:end], b[end:]
		if !p.valid(r.deviceSize) {
			return fmt.Errorf("%w: the record at offset %d has an invalid piece of kind %d, with %d bytes for device offset %d",
				ErrFile, at, p.kind, len(p.data), p.off)
		}
		if err := f(p); err != nil {
			return err
		}
	}
	return nil
}
