package volumekey

import (
	"os"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// Paths returns the paths of all files that belong to the key.
func (f File) Paths() []string { return []string{f.Path(), f.idPath()} }

// CopyTo durably stores the key in to, which may belong to another volume.
func (f File) CopyTo(to File, keys Keys) error {
	h, err := os.Open(f.Path())
	if err != nil {
		return err
	}
	defer h.Close()
	c, err := f.read(h, keys)
	if err != nil {
		return err
	}
	defer clear(c.key)
	c.secret = keys.currentSecret()
	return to.write(c.slot)
}

// write durably replaces the files with ones that hold the key in s.
func (f File) write(s slot) error {
	b, err := s.encode(f.Volume)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(f.idPath(), []byte(s.key.ID()+"\n"), 0o600); err != nil {
		return err
	}
	return durable.WriteFile(f.Path(), slices.Concat(b, b), 0o600)
}
