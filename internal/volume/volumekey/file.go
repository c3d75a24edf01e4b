package volumekey

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// The suffixes that follow a volume's UUID in the names of the files.
const (
	keySuffix = ".key"
	// The ID file names the key of the data file. XTS decrypts with any key, so without the ID, a
	// key file that was copied from another replica would turn the data into noise unnoticed.
	idSuffix = ".img.keyid"
)

// File is the key file of a replica. The caller must serialize all calls for the same replica.
type File struct {
	Dir    string // Dir is the node's volume directory.
	Volume string // Volume is the volume's UUID.
}

// List returns the key files in a volume directory.
func List(dir string) (files []File, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if volume, ok := strings.CutSuffix(e.Name(), keySuffix); ok {
			files = append(files, File{dir, volume})
		}
	}
	return files, err
}

// Path returns the path of the key file.
func (f File) Path() string { return filepath.Join(f.Dir, f.Volume+keySuffix) }

func (f File) idPath() string { return filepath.Join(f.Dir, f.Volume+idSuffix) }

// Encrypted reports whether the replica has or had a key, even if its key file is lost.
func (f File) Encrypted() bool {
	_, keyErr := os.Lstat(f.Path())
	_, idErr := os.Lstat(f.idPath())
	return keyErr == nil || idErr == nil
}

// Create durably stores a new random key. It never replaces a file that may hold a key, and returns
// fs.ErrExist instead.
func (f File) Create(keys Keys) error {
	switch _, err := os.Lstat(f.Path()); {
	case err == nil && !f.isWiped():
		return fs.ErrExist
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	case len(keys.Masters) == 0:
		return ErrNoMaster
	}
	s := slot{key: make(seal.Key, KeySize), master: keys.Masters[0], secret: keys.currentSecret()}
	defer clear(s.key)
	if _, err := rand.Read(s.key); err != nil {
		return err
	}
	return f.write(s)
}

// isWiped reports whether the key file has only zeroes, which is how an interrupted Destroy leaves it.
func (f File) isWiped() bool {
	b, err := os.ReadFile(f.Path())
	return err == nil && len(bytes.Trim(b, "\x00")) == 0
}

// Load returns the replica's key. One intact slot is sufficient.
func (f File) Load(keys Keys) (seal.Key, error) {
	h, err := os.Open(f.Path())
	if err != nil {
		return nil, err
	}
	defer h.Close()
	c, err := f.read(h, keys)
	if err != nil {
		return nil, err
	}
	// The ID is only a safeguard, so the loss of its file must not make the data inaccessible.
	text, _ := os.ReadFile(f.idPath())
	if id := strings.TrimSpace(string(text)); len(id) == len(c.key.ID()) && id != c.key.ID() {
		return nil, fmt.Errorf("%w: its key has the ID %q, but %s expects %q", ErrForeign, c.key.ID(), f.idPath(), id)
	}
	return c.key, nil
}

// contents is an opened key file.
type contents struct {
	slot
	index int       // the slot that was opened
	raw   [2][]byte // both slots
}

func (f File) read(h io.ReaderAt, keys Keys) (c contents, err error) {
	var failures [2]error
	for i := range c.raw {
		c.raw[i] = make([]byte, slotSize)
		if _, err := h.ReadAt(c.raw[i], int64(i)*slotSize); !errors.Is(err, io.EOF) {
			failures[i] = err
		}
	}
	for i, b := range c.raw {
		if failures[i] != nil {
			continue
		}
		if c.slot, failures[i] = decodeSlot(b, f.Volume, keys); failures[i] == nil {
			c.index = i
			return c, nil
		}
	}
	if errors.Is(failures[0], ErrDamaged) {
		return c, failures[1] // the operator may be able to open the other slot
	}
	return c, failures[0]
}

// Reseal seals the key with the current secret, and repairs a damaged slot. It writes in place, so
// that the disk does not keep the previous form.
func (f File) Reseal(keys Keys) error {
	h, err := os.OpenFile(f.Path(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.reseal(h, keys), h.Close())
}

// slotFile is the part of os.File that reseal uses.
type slotFile interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
}

func (f File) reseal(h slotFile, keys Keys) error {
	c, err := f.read(h, keys)
	if err != nil {
		return err
	}
	defer clear(c.key)
	if c.secret.ID() == keys.currentSecret().ID() && bytes.Equal(c.raw[0], c.raw[1]) {
		return nil
	}
	// The slot that was opened may be only in the page cache, if a process died before its sync.
	if err := h.Sync(); err != nil {
		return err
	}
	c.secret = keys.currentSecret()
	b, err := c.encode(f.Volume)
	if err != nil {
		return err
	}
	for _, i := range []int{1 - c.index, c.index} { // the slot that is known to be intact comes last
		if _, err := h.WriteAt(b, int64(i)*slotSize); err != nil {
			return err
		}
		if err := h.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// Destroy overwrites and removes the key file. It succeeds if there is no key file.
func (f File) Destroy() error {
	return errors.Join(durable.Wipe(f.Path()), durable.Wipe(f.idPath()), durable.RemoveTemporary(f.Path()),
		durable.RemoveTemporary(f.idPath()))
}
