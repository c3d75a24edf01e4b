package crypt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
)

// Files stores a key in a file with two slots and mode 0600. A new key is written durably to the
// unused slot, and then the other slot is durably overwritten with zeroes in place. The file always
// holds one key, or briefly two. In that case Load returns the newer key and destroys the other.
//
// Overwriting in place destroys a key only as far as the filesystem and the disk allow. A copy may
// remain on copy-on-write filesystems, in snapshots and on flash. If that matters, the key must be
// stored elsewhere.
type Files struct {
	path  string
	mu    sync.Mutex
	slots *slotWriter // a pointer, so that Files stays comparable
}

// slotWriter writes the slots of a key file. Tests replace its function to inject errors.
type slotWriter struct {
	put func(h *os.File, slot int, seq uint64, key []byte) error
}

// Layout of the slots at offsets 0 and 4096. This is format 1, which must not change.
//
//	byte 0  magic "BHKEY\x00\x00\x01"   8  sequence number(8)   16  key(64)   80  crc32c of bytes 0 to 80
const (
	slotSize  = 4096
	slotBytes = 84
)

var (
	slotMagic  = [8]byte{'B', 'H', 'K', 'E', 'Y', 0, 0, 1}
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// ErrNoKey means that a key file contains no valid key.
var ErrNoKey = errors.New("the key file contains no valid key, so the encrypted data cannot be read")

// KeyFile returns the key store for the file at path.
func KeyFile(path string) *Files { return &Files{path: path, slots: &slotWriter{put}} }

// Create creates the file with a random key. It returns fs.ErrExist if the path exists.
func (f *Files) Create() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	h, err := os.OpenFile(f.path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("create key file: %w", err)
	}
	undo := func(err error) error {
		return errors.Join(fmt.Errorf("create key file %s: %w", f.path, err), h.Close(), os.Remove(f.path))
	}
	key, err := NewKey()
	if err != nil {
		return undo(err)
	}
	defer clear(key)
	if err := h.Truncate(2 * slotSize); err != nil {
		return undo(err)
	}
	if err := f.slots.put(h, 0, 1, key); err != nil {
		return undo(err)
	}
	dir, err := os.Open(filepath.Dir(f.path))
	if err != nil {
		return undo(err)
	}
	if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
		return undo(err)
	}
	if err := h.Close(); err != nil {
		return fmt.Errorf("create key file: %w", err)
	}
	return nil
}

// put writes a slot durably; a nil key wipes it.
func put(h *os.File, slot int, seq uint64, key []byte) error {
	b := make([]byte, slotSize)
	defer clear(b)
	if key != nil {
		copy(b, slotMagic[:])
		binary.BigEndian.PutUint64(b[8:], seq)
		copy(b[16:], key)
		binary.BigEndian.PutUint32(b[80:], crc32.Checksum(b[:80], castagnoli))
	}
	if _, err := h.WriteAt(b, int64(slot)*slotSize); err != nil {
		return err
	}
	return h.Sync()
}

type slot struct {
	seq uint64 // 0 = none
	key []byte
	raw bool // the slot is not all zeroes; it holds a key or a torn write
}

func slots(h *os.File) (out [2]slot, err error) {
	for i := range out {
		b := make([]byte, slotBytes)
		if _, err := h.ReadAt(b, int64(i)*slotSize); err != nil {
			if errors.Is(err, io.EOF) {
				continue
			}
			return out, err
		}
		out[i].raw = !zero(b[:80])
		if [8]byte(b) == slotMagic && binary.BigEndian.Uint32(b[80:]) == crc32.Checksum(b[:80], castagnoli) {
			out[i].seq, out[i].key = binary.BigEndian.Uint64(b[8:]), b[16:80]
		}
	}
	return out, nil
}

// newest returns the slot in use.
func newest(ss [2]slot) (int, error) {
	switch {
	case ss[0].seq == 0 && ss[1].seq == 0:
		return 0, ErrNoKey
	case ss[1].seq > ss[0].seq:
		return 1, nil
	}
	return 0, nil
}

func (f *Files) open() (*os.File, error) {
	h, err := os.OpenFile(f.path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("open key file: %w; restore the file, because the data cannot be decrypted without it", err)
	}
	return h, err
}

// Load implements Keys. It completes an interrupted erase.
func (f *Files) Load() (key []byte, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	h, err := f.open()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, h.Close()) }()
	ss, err := slots(h)
	if err != nil {
		return nil, fmt.Errorf("read key file: %w", err)
	}
	i, err := newest(ss)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.path, err)
	}
	if ss[1-i].raw {
		// After a failed sync the newest key may be only in the page cache, so write it again
		// before the other key is destroyed.
		if err := f.slots.put(h, i, ss[i].seq, ss[i].key); err != nil {
			return nil, fmt.Errorf("make the current key durable: %w", err)
		}
		if err := f.slots.put(h, 1-i, 0, nil); err != nil {
			return nil, fmt.Errorf("destroy the previous key: %w", err)
		}
	}
	return ss[i].key, nil
}

// Replace implements Keys.
func (f *Files) Replace(key []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	h, err := f.open()
	if err != nil {
		return err
	}
	// Every write is synced, so an error from Close cannot change which key is stored.
	defer func() { _ = h.Close() }()
	ss, err := slots(h)
	if err != nil {
		return fmt.Errorf("read key file: %w", err)
	}
	i, err := newest(ss)
	if err != nil {
		return fmt.Errorf("%s: %w", f.path, err)
	}
	if err := f.slots.put(h, 1-i, ss[i].seq+1, key); err != nil {
		// Wipe the slot, so that the next start loads the key that is still in use.
		if wipeErr := f.slots.put(h, 1-i, 0, nil); wipeErr != nil {
			return fmt.Errorf("%w: write the new key: %w; remove it again: %w", ErrKeyUnknown, err, wipeErr)
		}
		return fmt.Errorf("write the new key: %w", err)
	}
	if err := f.slots.put(h, i, 0, nil); err != nil {
		// There is no way back: the new key is durable, and the old slot may be partly wiped.
		return fmt.Errorf("%w: %w", ErrOldKeyRemains, err)
	}
	return nil
}
