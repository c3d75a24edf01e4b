package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// holderTimeout is how long a replica may take for one request before the next replica is tried.
const holderTimeout = 10 * time.Second

// readySnapshot returns the record of a snapshot that some replica has.
func (s volumeState) readySnapshot(id uint64) (*fsmstorage.Snapshot, error) {
	if s.want == nil {
		return nil, fmt.Errorf("%w: the storage worker is starting", block.ErrUnreachable)
	}
	if s.rec != nil {
		if x := s.rec.Snapshot(id); x != nil && x.State == fsmstorage.SnapshotReady {
			return x, nil
		}
	}
	return nil, snapdata.ErrNotFound
}

// localSource is the plaintext of a snapshot in the local replica.
type localSource struct {
	block.Device
	raw   *snap.Reader
	state volumeState
}

// localSnapshot returns a snapshot of the local replica.
func (s volumeState) localSnapshot(id uint64) (snapdata.Source, error) {
	if err := s.checkHolder(id); err != nil {
		return nil, err
	}
	raw, err := s.local.snapshots.Reader(id)
	if err != nil {
		return nil, sourceError(err)
	}
	return localSource{plaintextView(s.local.rep.Device(), raw), raw, s}, nil
}

// checkHolder returns an error unless the record lists the local replica for a snapshot. A snapshot
// from an abandoned attempt has the same ID but other contents.
func (s volumeState) checkHolder(id uint64) error {
	switch x, err := s.readySnapshot(id); {
	case err != nil:
		return err
	case !x.On(s.want.node):
		return snapdata.ErrNotFound
	case s.local == nil || s.local.snapshots == nil:
		return fmt.Errorf("%w: the replica is not open", block.ErrUnreachable)
	}
	return nil
}

// sourceError translates an error of the snapshot layer for the users of a snapdata.Source.
func sourceError(err error) error {
	switch {
	case errors.Is(err, snap.ErrNotFound):
		return snapdata.ErrNotFound
	case errors.Is(err, block.ErrClosed):
		return fmt.Errorf("%w: the replica was closed", block.ErrUnreachable)
	}
	return err
}

func (s localSource) ReadAt(ctx context.Context, p []byte, off int64) error {
	return sourceError(s.Device.ReadAt(ctx, p, off))
}

func (s localSource) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	extents, err := s.raw.Extents(ctx, off, n)
	return extents, sourceError(err)
}

func (s localSource) Changed(ctx context.Context, since uint64, off, n int64) ([]block.Extent, error) {
	if err := s.state.checkHolder(since); err != nil && since != snap.Current {
		return nil, err
	}
	extents, err := s.raw.Changed(ctx, since, off, n)
	return extents, sourceError(err)
}

// anySource reads a snapshot from whichever replica can supply it.
type anySource struct {
	block.RefuseWrites
	service *snapshotService
	volume  string
	id      uint64
	info    block.Info
}

// openSnapshot returns a snapshot of any volume in the cluster. It does not block. While no replica
// that has the snapshot is reachable, the errors of the result match block.ErrUnreachable.
func (ss *snapshotService) openSnapshot(volume string, id uint64) (snapdata.Source, error) {
	s := ss.reps.stateOf(volume)
	x, err := s.readySnapshot(id)
	if err != nil {
		return nil, err
	}
	return &anySource{service: ss, volume: volume, id: id, info: block.Info{Size: x.Size, BlockSize: s.rec.Config.BlockSize,
		PhysBlock: snap.BlockSize, Caps: block.Caps{Thin: true, UnmapZeroes: true, ReadOnly: true}}}, nil
}

// holders returns the nodes that have a snapshot: this node, those in sync, and then the others.
func (s volumeState) holders(x *fsmstorage.Snapshot) []string {
	distance := func(node string) int {
		switch {
		case node == s.want.node:
			return 0
		case s.rec.Config.InSync(node):
			return 1
		}
		return 2
	}
	return slices.SortedStableFunc(slices.Values(x.Nodes), func(a, b string) int { return cmp.Compare(distance(a), distance(b)) })
}

// try calls read for one holder after the other until it succeeds. It returns the error that is most
// likely to be temporary.
func (a *anySource) try(ctx context.Context, read func(context.Context, snapdata.Source) error) error {
	s := a.service.reps.stateOf(a.volume)
	x, failure := s.readySnapshot(a.id)
	if failure != nil {
		return failure
	}
	failure = snapdata.ErrNotFound
	holders := s.holders(x)
	for i, node := range holders {
		err := a.tryHolder(ctx, s, node, i == len(holders)-1, read)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if errors.Is(failure, snapdata.ErrNotFound) || errors.Is(err, block.ErrUnreachable) {
			failure = fmt.Errorf("snapshot %s@%s on %s: %w", s.rec.Name, x.Name, node, err)
		}
	}
	return failure
}

func (a *anySource) tryHolder(ctx context.Context, s volumeState, node string, last bool,
	read func(context.Context, snapdata.Source) error) error {
	if node == s.want.node {
		local, err := s.localSnapshot(a.id)
		if err != nil {
			return err
		}
		return read(ctx, local)
	}
	if !last {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, holderTimeout)
		defer cancel()
	}
	return read(ctx, a.service.snapshotPeer(node).Source(a.volume, a.id, a.info))
}

func (a *anySource) Info() block.Info { return a.info }
func (*anySource) Close() error       { return nil }

func (a *anySource) ReadAt(ctx context.Context, p []byte, off int64) error {
	err := a.try(ctx, func(ctx context.Context, s snapdata.Source) error { return s.ReadAt(ctx, p, off) })
	half := (off+int64(len(p))/2+snap.BlockSize-1)/snap.BlockSize*snap.BlockSize - off
	if !errors.Is(err, block.ErrMedium) || half >= int64(len(p)) {
		return err
	}
	// The replicas may be damaged in different places.
	if err := a.ReadAt(ctx, p[:half], off); err != nil {
		return err
	}
	return a.ReadAt(ctx, p[half:], off+half)
}

func (a *anySource) Extents(ctx context.Context, off, n int64) (extents []block.Extent, err error) {
	err = a.try(ctx, func(ctx context.Context, s snapdata.Source) (err error) {
		extents, err = s.Extents(ctx, off, n)
		return err
	})
	return extents, err
}

func (a *anySource) Changed(ctx context.Context, since uint64, off, n int64) (extents []block.Extent, err error) {
	err = a.try(ctx, func(ctx context.Context, s snapdata.Source) (err error) {
		extents, err = s.Changed(ctx, since, off, n)
		return err
	})
	return extents, err
}
