package storage

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/atomic"
	"github.com/blockhouse-san/blockhouse/block/clone"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// releaseSetAside turns a set-aside replica into the only replica of a lost volume with the UUID s.ID,
// which can then be adopted like any other. Every step can be repeated after a crash. The metadata
// comes last, because that file makes the volume visible.
func (sa *setAsideStore) releaseSetAside(s ipc.SetAside) error {
	to := sa.files()
	from := to.setAsideFiles(s.ID)
	if !isMissing(to.replicaPath(s.ID)) {
		return nil
	}
	id, err := uuid.Parse(s.ID)
	if err != nil {
		return err
	}
	if key := from.keyFile(s.Volume); key.Encrypted() {
		if err := sa.keys.copy(context.Background(), key, to.keyFile(s.ID)); err != nil {
			return fmt.Errorf("unlock the encrypted replica: %w", err)
		}
	}
	if err := errors.Join(releaseLabel(from, to, s, id), rebind(from.checksumPath(s.Volume), id, integrity.Rebind),
		rebind(from.journalPath(s.Volume), id, atomic.Rebind), rebind(from.cloneMapPath(s.Volume), id, clone.Rebind)); err != nil {
		return err
	}
	if err := moveFiles(from.layerFiles(s.Volume), to.layerFiles(s.ID)); err != nil {
		return err
	}
	if err := createSoleMetadata(from.replicaPath(s.ID), s, sa.cfg.Name); err != nil {
		return err
	}
	return moveFiles([]string{from.replicaPath(s.ID)}, []string{to.replicaPath(s.ID)})
}

// readLabel returns the contents of a replica's label file.
func (f volumeFiles) readLabel(uuid string) (label fsmstorage.Label, err error) {
	b, err := os.ReadFile(f.labelPath(uuid))
	if err == nil {
		err = json.Unmarshal(b, &label)
	}
	return label, err
}

// releaseLabel writes the label of the new volume. It has the settings of the old volume, but another
// identity, so that hosts do not take the two for paths to the same disk.
func releaseLabel(from, to volumeFiles, s ipc.SetAside, id uuid.UUID) error {
	label, err := from.readLabel(s.Volume)
	if err != nil { // the data is worth more than the settings
		label = fsmstorage.Label{}
		label.Name = s.Name
		label.Integrity = !isMissing(from.checksumPath(s.Volume)) || !isMissing(to.checksumPath(s.ID))
	}
	if label.Identity, err = fsmstorage.NewIdentity(id, rand.Reader); err != nil {
		return err
	}
	b, err := json.Marshal(label)
	if err != nil {
		return err
	}
	return durable.WriteFile(to.labelPath(s.ID), b, 0o600)
}

// rebind makes a layer's file, if it exists, belong to the volume id. The function change receives
// enough of the file for a whole journal, and may modify the first two sectors.
func rebind(path string, id uuid.UUID, change func(b []byte, id [16]byte)) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	b, err := io.ReadAll(io.LimitReader(f, atomic.JournalSize))
	if err == nil {
		change(b, id)
		_, err = f.WriteAt(b[:min(len(b), 1024)], 0)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// createSoleMetadata creates the metadata of a complete replica that has no peers.
func createSoleMetadata(path string, s ipc.SetAside, node string) error {
	boot, err := env.BootID()
	if err != nil {
		return err
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := meta.Create(path, s.ID)
	if err != nil {
		return err
	}
	c := core.Config{UUID: s.ID, Size: s.Size, BlockSize: s.BlockSize, Epoch: 1, Primary: node, ISR: []string{node},
		Lineage: uuid.NewString()}
	err = f.Apply(&core.Persist{Promised: c.Epoch, Lineage: c.Lineage, Config: &c, Boot: boot, Sync: true})
	return errors.Join(err, f.Close(err == nil))
}
