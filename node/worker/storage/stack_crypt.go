package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/crypt"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (f volumeFiles) keyFile(uuid string) volumekey.File {
	return volumekey.File{Dir: f.dir, Volume: uuid}
}

// replicaKey returns the key of the local replica, or nil if the volume is not encrypted. A key is
// created only before the data file, because a new key would turn existing data into noise.
func (s deviceStack) replicaKey(ctx context.Context, node string, v *fsmstorage.Volume) (seal.Key, error) {
	f := s.keyFile(v.Config.UUID)
	if !v.Encrypted {
		if f.Encrypted() {
			return nil, fmt.Errorf("the replica has the key file %s, but the volume is not recorded as encrypted", f.Path())
		}
		return nil, nil
	}
	_, noData := os.Lstat(s.storePath(f.Volume))
	key, err := s.keys.load(ctx, f, !v.Made(node) && errors.Is(noData, fs.ErrNotExist))
	if err != nil {
		return nil, fmt.Errorf("unlock the encrypted replica: %w%s", err, unlockAdvice(err, f, node, v))
	}
	return key, nil
}

// unlockAdvice returns what an operator can do about an error of a key file, as a message suffix.
func unlockAdvice(err error, f volumekey.File, node string, v *fsmstorage.Volume) string {
	switch {
	case errors.Is(err, volumekey.ErrCommand), errors.Is(err, volumekey.ErrNoSecret):
		return "; check storage.key_command in clusterd.toml on " + node + ", and run that command there as root"
	case errors.Is(err, volumekey.ErrNoMaster):
		return "; import it from a backup of the cluster that created the volume: clusteradm volume key import FILE"
	case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, volumekey.ErrDamaged) && !errors.Is(err, volumekey.ErrForeign):
		return ""
	case len(v.Config.Members()) > 1:
		return fmt.Sprintf("; restore this node's own %s, or rebuild the replica: %s",
			f.Path(), advice.Run("volume replica replace %s %s", v.Name, node))
	}
	return "; restore " + f.Path() + " or mount its filesystem, because the data cannot be decrypted without that file"
}

// withEncryption stacks the encryption layer on d, unless key is nil. It closes d after an error.
func withEncryption(d block.Device, key seal.Key) (block.Device, error) {
	if key == nil {
		return d, nil
	}
	c, err := crypt.New(d, key)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return c, nil
}

// plaintextView returns a device that reads and writes raw with the key of a replica's device
// stack. The device raw holds data from below the encryption layer, such as a snapshot. If the
// replica is not encrypted, the result is raw itself. Closing the result closes raw.
func plaintextView(stack, raw block.Device) block.Device {
	if c := layerOf[*crypt.Device](stack); c != nil {
		return c.View(raw)
	}
	return raw
}
