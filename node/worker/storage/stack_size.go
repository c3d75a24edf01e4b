package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// This file handles backing stores whose size differs from the volume's record.

// createManagedFile creates the file of a new replica, or reuses an existing file and keeps its contents. The
// file can exist if this node started creating the replica and the size has changed since.
func (s deviceStack) createManagedFile(path string, size int64, o file.Options) (block.Device, error) {
	// An empty file means that creation was interrupted before any data was written.
	if st, err := os.Stat(path); err == nil && st.Size() == 0 {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("recreate the backing store: %w", err)
		}
	}
	f, err := file.Open(path, o)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = file.Create(path, size, o)
	}
	if err != nil {
		return nil, err // not a nil *File in an interface
	}
	if f.Info().Size < size {
		if err := f.Resize(size); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, nil
}

// minimumSize returns the minimum size in bytes of the local replica's backing store. A replica that
// was in sync when the volume grew has already grown. A replica that was offline has the size that
// it last recorded, and grows when a primary installs the current record. The same applies to a
// force-promoted replica.
func (s deviceStack) minimumSize(node string, v *fsmstorage.Volume) (int64, error) {
	c := &v.Config
	known, err := meta.Peek(s.replicaPath(c.UUID), c.UUID)
	empty := errors.Is(err, fs.ErrNotExist) || errors.Is(err, meta.ErrDamaged)
	if err != nil && !empty {
		return 0, err
	}
	if c.InSync(node) && (empty || known.UUID == "" || known.Lineage == c.Lineage) {
		return c.Size, nil
	}
	return min(known.Size, c.Size), nil // 0: treated as empty and compared in full
}

// truncatedError returns the error for a truncated backing store.
func truncatedError(store string, got, want int64, v *fsmstorage.Volume) error {
	err := fmt.Errorf("backing store %s is truncated to %d bytes and is not served, because the volume has %d bytes",
		store, got, want)
	if len(v.Config.Members()) > 1 {
		return fmt.Errorf("%w; restore the file, or rebuild the replica: %s, "+
			"then %s",
			err, advice.Run("volume replica remove %s NODE", v.Name), advice.Run("volume replica add %s NODE", v.Name))
	}
	return fmt.Errorf("%w; restore the file, or replace the lost data with zeros: truncate -s %d %s", err, want, store)
}
