package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/store"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// deviceStack opens, creates and erases the block devices below a replica. From the bottom up, the
// layers are:
//
//  1. the backing store: a file in the volume directory, or a store that the user specified
//  2. the checksums, if the volume has them
//  3. the snapshots
//  4. the journal of atomic writes
//  5. the encryption, if the volume is encrypted, so that all layers below it store ciphertext
//
// A deviceStack has no mutable state, so any goroutine may use it.
type deviceStack struct {
	volumeFiles
	cache string     // cache is the value of storage.cache in the configuration file.
	room  *file.Room // room is the free space that backing stores must leave for the Raft log.
	log   *zap.Logger

	extentHint bool           // extentHint is the value of storage.extent_hint.
	budget     *budget.Budget // budget paces the background work on the volume directory's disk.

	snapshots *snapshotService
	pins      fsmstorage.Pins // pins lists the snapshots that other volumes or rollbacks use.
	keys      *replicaKeys

	// onBadBlock is called with a volume's UUID when a block does not match its checksum.
	onBadBlock func(uuid string)
	// hasOtherReplica reports whether another node has an in-sync replica of a volume.
	hasOtherReplica func(v *fsmstorage.Volume) bool
	// awaitsReplica reports whether a replica that is out of sync may yet supply blocks in doubt.
	awaitsReplica func(v *fsmstorage.Volume) bool
	// lvSettings returns the settings for finding and opening a volume's logical volume.
	lvSettings func(v *fsmstorage.Volume) lvmap.Here
}

// budgetOf returns the budget of the disk that holds a volume. A store that the user has specified counts as a
// disk of its own.
func (s deviceStack) budgetOf(v *fsmstorage.Volume) *budget.Budget {
	if v.Store != "" {
		return nil
	}
	return s.budget
}

func (s deviceStack) fileOptions(blockSize int) file.Options {
	o := file.Options{BlockSize: blockSize, Logger: s.log, Room: s.room}
	switch s.cache {
	case "sync":
		o.Cache = file.Sync
	case "buffered":
		o.Cache = file.Buffered
	}
	return o
}

// open creates the backing store of a new replica or opens an existing one. Once the replica
// has existed, a missing backing store is never recreated, because that would replace the user's
// data with an empty disk.
func (s deviceStack) open(ctx context.Context, node string, v *fsmstorage.Volume, marker *file.SyncMarker) (block.Device, error) {
	making := !v.Made(node)
	key, err := s.replicaKey(ctx, node, v)
	if err != nil {
		return nil, err
	}
	defer clear(key)
	var d block.Device
	if v.Store != "" {
		d, err = s.openUserStore(ctx, v, making)
	} else {
		d, err = s.openManagedFile(node, v, making, marker)
	}
	if err != nil {
		return nil, err
	}
	if err := errors.Join(s.checkLVIdentity(v, d), s.checkJournalPresent(node, v)); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	s.keepInactive(ctx, lvOf(d))
	if v.Integrity {
		sums, err := s.withChecksums(ctx, v, d, making)
		if err != nil {
			return nil, errors.Join(err, d.Close())
		}
		d = sums
	}
	if d, err = s.withSnapshots(v, d); err != nil {
		return nil, err
	}
	// The journal is stacked above the checksums, so that restored data gets matching checksums and
	// saved data has been verified. If it were below them, an undo would leave old data under new
	// checksums, which is corruption.
	a, err := s.withJournal(ctx, v, d)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return withEncryption(a, key)
}

func (s deviceStack) openManagedFile(node string, v *fsmstorage.Volume, making bool,
	marker *file.SyncMarker) (block.Device, error) {
	path, o := s.storePath(v.Config.UUID), s.fileOptions(v.Config.BlockSize)
	o.Marker, o.KeepAllocated = marker, v.IsReserved()
	if s.extentHint {
		o.ExtentHint = core.ChunkSize // a resync then frees and copies whole pieces
	}
	if making {
		return s.createManagedFile(path, v.Config.Size, o)
	}
	f, err := s.openPath(path, false, v.Config.Size, o)
	if err != nil {
		return nil, err // not a nil *File in an interface
	}

	// A replica grows before the record shows the new size. A replica that was offline grows when
	// it returns.
	least, err := s.minimumSize(node, v)
	if got := f.Info().Size; err == nil && got < least {
		err = truncatedError(path, got, least, v)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// openPath opens a file that the worker owns. If making is set, it may create the file.
func (s deviceStack) openPath(path string, making bool, size int64, o file.Options) (*file.File, error) {
	f, err := file.Open(path, o)
	if errors.Is(err, fs.ErrNotExist) {
		if !making {
			return nil, fmt.Errorf("backing store %s is missing; restore the file or mount its filesystem", path)
		}
		return file.Create(path, size, o)
	}
	if err != nil {
		return nil, err
	}
	if got := f.Info().Size; got != size && making {
		// Creation was interrupted, and no data has been written yet.
		if err := errors.Join(f.Close(), os.Remove(path)); err != nil {
			return nil, fmt.Errorf("recreate backing store %s: %w", path, err)
		}
		return file.Create(path, size, o)
	}
	return f, nil
}

// openUserStore opens a user-specified backing store. The store must exist, because a missing path
// means an unplugged disk or an unmounted filesystem.
func (s deviceStack) openUserStore(ctx context.Context, v *fsmstorage.Volume, making bool) (block.Device, error) {
	u, err := storeurl.Parse(v.Store)
	if err != nil {
		return nil, err
	}
	if p := u.Base().Path; p != "" && u.Base().Scheme != storeurl.NBDUnix {
		if rel, err := filepath.Rel(s.dir, p); err == nil && filepath.IsLocal(rel) {
			return nil, fmt.Errorf("open backing store %s: the path must not be inside the node's volume directory", p)
		}
	}
	return store.Open(ctx, u, store.Options{BlockSize: v.Config.BlockSize, Size: v.Config.Size, Cache: s.fileOptions(0).Cache,
		New: making, Logger: s.log, Room: s.room, LVM: s.lvSettings(v)})
}

// openMarker opens the sync marker of a volume in the node's own directory. Other stores have none.
func (s deviceStack) openMarker(rec *fsmstorage.Volume) (*file.SyncMarker, error) {
	if rec.Store != "" {
		return nil, nil
	}
	path := s.markerPath(rec.Config.UUID)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, fmt.Errorf("open sync marker: %w", err)
	}
	return file.OpenSyncMarker(path)
}

// erase removes a deleted volume's files from the node's directories. It leaves a
// user-specified backing store alone.
func (s deviceStack) erase(id string) (err error) {
	found := false
	err = os.RemoveAll(s.snapshotPath(id))
	for _, p := range slices.Concat(s.layerFiles(id), s.metadataFiles(id), []string{s.markerPath(id)}) {
		switch e := os.Remove(p); {
		case e == nil:
			found = true
		case !errors.Is(e, fs.ErrNotExist):
			err = errors.Join(err, e)
		}
	}
	if found { // a power cut must not bring the data file back without its key
		err = errors.Join(err, file.SyncDir(s.dir))
	}
	err = errors.Join(err, s.keys.destroy(s.keyFile(id)))
	if found {
		s.log.Info("erased the local files of a removed volume", zap.String("uuid", id))
	}
	return err
}
