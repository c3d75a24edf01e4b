package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/clone"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// cloneMapPath returns the path of the file that lists the chunks that a clone has copied. The file
// stays when it is complete, because a restored cluster state may not show that.
func (f volumeFiles) cloneMapPath(uuid string) string { return f.path(uuid, ".clone") }

// cloneFiles lists the files of the clone layer.
func (f volumeFiles) cloneFiles(uuid string) []string { return []string{f.cloneMapPath(uuid)} }

// cloneOf returns the clone layer in a device stack, or nil.
func cloneOf(d block.Device) *clone.Device { return layerOf[*clone.Device](d) }

// withClone stacks the clone layer on d if the replica still reads from a snapshot. The map decides
// that, because the record and the disk can each be put back to an older state (SAFETY §9.16). d is
// closed on failure.
func (cs *cloneService) withClone(ctx context.Context, node string, v *fsmstorage.Volume, d block.Device) (block.Device, error) {
	if v.IsView() {
		return clone.NewView(d, originSource{cs.snapshots, v.Source.Origin}), nil
	}
	m, err := cs.openCloneMap(ctx, node, v)
	switch {
	case err != nil:
		return nil, errors.Join(err, d.Close())
	case m == nil:
		return d, nil
	}
	c, err := clone.New(d, m, originSource{cs.snapshots, fsmstorage.Origin{Volume: uuid.UUID(m.Source).String(), Snapshot: m.Snapshot}})
	if err != nil {
		return nil, errors.Join(err, m.Close(), d.Close())
	}
	return c, nil
}

// openCloneMap opens or creates the map of a replica. It returns nil if nothing is left to copy.
func (cs *cloneService) openCloneMap(ctx context.Context, node string, v *fsmstorage.Volume) (*clone.Map, error) {
	path := cs.files().cloneMapPath(v.Config.UUID)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if v.Source != nil && !v.Made(node) {
			if err := cs.createCloneMap(ctx, path, node, v); err != nil {
				return nil, err
			}
		} else if !v.IsFilling(node) {
			return nil, nil
		}
	}
	m, err := cs.readCloneMap(ctx, path, v.Config.UUID)
	switch {
	case err != nil && v.IsFilling(node):
		return nil, fmt.Errorf("clone map %s: %w; restore the file, or replace the replica", path, err)
	case err != nil:
		return nil, fmt.Errorf("clone map %s: %w; the replica had finished copying, so you can remove the file", path, err)
	case m.Complete():
		return nil, m.Close()
	}
	return m, nil
}

func (cs *cloneService) readCloneMap(ctx context.Context, path, volume string) (*clone.Map, error) {
	f, err := file.Open(path, file.Options{Cache: file.Buffered, Logger: cs.log})
	if err != nil {
		return nil, err
	}
	m, err := clone.OpenMap(ctx, f)
	if err == nil && uuid.UUID(m.Clone).String() != volume {
		err = fmt.Errorf("the file belongs to volume %s", uuid.UUID(m.Clone))
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return m, nil
}

// createCloneMap creates the map of a new replica. The map of a replica that gets its data through
// a resync is complete from the start.
func (cs *cloneService) createCloneMap(ctx context.Context, path, node string, v *fsmstorage.Volume) error {
	own, ownErr := uuid.Parse(v.Config.UUID)
	source, sourceErr := uuid.Parse(v.Source.Volume)
	if err := errors.Join(ownErr, sourceErr); err != nil {
		return fmt.Errorf("create the clone map: %w", err)
	}
	h := clone.Header{Clone: own, Source: source, Snapshot: v.Source.Snapshot}
	if v.IsFilling(node) {
		if err := cs.checkSpaceForClone(ctx, v.Source); err != nil {
			return err
		}
		h.Size = v.Source.Size
	}
	return durable.WriteFile(path, clone.EmptyMap(h), 0o600)
}

// spaceForClones returns the bytes that clones, restores and imports may still write before they pause.
func (ss *snapshotService) spaceForClones() int64 {
	return max(0, ss.space.Free()-2*ss.space.Margin)
}

// checkSpaceForClone returns an error if the data of a snapshot is known not to fit. It counts only
// for a short time, because the copy pauses anyway before the disk is full.
func (cs *cloneService) checkSpaceForClone(ctx context.Context, source *fsmstorage.Source) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	free, data := cs.snapshots.spaceForClones(), int64(0)
	for off := int64(0); off < source.Size && data+source.Size-off > free; off += snapdata.Window {
		extents, err := originSource{cs.snapshots, source.Origin}.Extents(ctx, off, min(snapdata.Window, source.Size-off))
		if err != nil || ctx.Err() != nil {
			break
		}
		for _, e := range extents {
			if e.Mapped {
				data += e.Len
			}
		}
	}
	if data > free {
		return fmt.Errorf("%w: the clone needs at least %d MiB, and %d MiB are available; free some space, or choose other nodes",
			block.ErrNoSpace, data>>20, free>>20)
	}
	return nil
}

// originSource reads the snapshot of a clone. It opens the snapshot for each request, so that a clone
// can be opened before its source.
type originSource struct {
	service *snapshotService
	origin  fsmstorage.Origin
}

func (s originSource) ReadAt(ctx context.Context, p []byte, off int64) error {
	return s.use(ctx, func(ctx context.Context, from snapdata.Source) error { return from.ReadAt(ctx, p, off) })
}

func (s originSource) Extents(ctx context.Context, off, n int64) (extents []block.Extent, err error) {
	err = s.use(ctx, func(ctx context.Context, from snapdata.Source) (err error) {
		extents, err = from.Extents(ctx, off, n)
		return err
	})
	return extents, err
}

// use runs read on the snapshot. Its error matches only block.ErrMedium or block.ErrUnreachable,
// because the replica would take an error such as a failed flush for a failure of its own store.
func (s originSource) use(ctx context.Context, read func(context.Context, snapdata.Source) error) error {
	from, err := s.service.openSnapshot(s.origin.Volume, s.origin.Snapshot)
	if err == nil {
		defer from.Close()
		ctx, cancel := context.WithTimeout(ctx, 3*holderTimeout)
		defer cancel()
		err = read(ctx, from)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, snapdata.ErrNotFound), errors.Is(err, block.ErrMedium):
		return originError{err.Error(), block.ErrMedium}
	}
	return originError{err.Error(), block.ErrUnreachable}
}

// originError has the text of one error and the identity of another.
type originError struct {
	text string
	kind error
}

func (e originError) Error() string { return e.text }
func (e originError) Unwrap() error { return e.kind }
