package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Stores that are larger or smaller than the record says.

// makeOwn makes the file of a new copy, or takes the one that is there: this node may have
// begun already, and been told of another size since. What lies in it stays.
func (w *worker) makeOwn(path string, size int64, o file.Options) (block.Device, error) {
	// Its making was cut short: nobody has written to it.
	if st, err := os.Stat(path); err == nil && st.Size() == 0 {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("make the store anew: %w", err)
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

// leastSize is how many bytes the store of this node's copy must have. A copy that was in
// sync when the volume grew has grown first. One that was away has what the volume had when
// the copy last knew it, and grows when a primary installs the record of today; so does one
// that was promoted by force.
func (w *worker) leastSize(node string, v *fsmstorage.Volume) (int64, error) {
	c := &v.Config
	known, err := meta.Peek(w.replicaPath(c.UUID), c.UUID)
	empty := errors.Is(err, fs.ErrNotExist) || errors.Is(err, meta.ErrDamaged)
	if err != nil && !empty {
		return 0, err
	}
	if c.InSync(node) && (empty || known.UUID == "" || known.Lineage == c.Lineage) {
		return c.Size, nil
	}
	return min(known.Size, c.Size), nil // 0: it counts as empty, and is compared as a whole
}

// shortened refuses a store that has lost its end.
func shortened(store string, got, want int64, v *fsmstorage.Volume) error {
	err := fmt.Errorf("the store %s has %d bytes, the volume has %d: its end is gone, and nothing of it is served", store, got, want)
	if len(v.Config.Members()) > 1 {
		return fmt.Errorf("%w; bring the file back, or have the copy made anew: clusteradm volume replica remove %s NODE, then clusteradm volume replica add %s NODE",
			err, v.Name, v.Name)
	}
	return fmt.Errorf("%w; bring it back, or to go on with zeroes in place of what is lost: truncate -s %d %s", err, want, store)
}
