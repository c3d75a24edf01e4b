package storage

import (
	"bytes"
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// rollBack writes a snapshot back to the volume with ordinary replicated writes. The result does not
// depend on how far an earlier attempt got, so a new primary simply starts again.
func (k *snapshotKeeper) rollBack(ctx context.Context, r *fsmstorage.Rollback) error {
	k.rollingBack.begin(r.To, 0)
	s := k.service.reps.stateOf(k.m.uuid)
	if s.rec == nil {
		return nil
	}
	volume, err := k.service.openWithheld(ctx, k.m, r.Undo)
	if err != nil {
		return err
	}
	from, err := k.service.openSnapshot(k.m.uuid, r.To)
	if err != nil {
		return err
	}
	size := from.Info().Size
	var to block.Device = volume
	t := changesSince(from, r.Undo)
	total, _, err := t.measure(ctx)
	if errors.Is(err, snapdata.ErrNotFound) || errors.Is(err, block.ErrUnreachable) {
		// No replica at hand has both snapshots, so the changes must be found by comparing.
		t, to, total, err = transferOf(from, []block.Extent{{Len: size}}), skipEqual{volume}, size, nil
	}
	if err != nil {
		return err
	}
	k.rollingBack.begin(r.To, total)
	if err := t.copyTo(ctx, to, k.rollingBack.advance); err != nil {
		return err
	}
	// A volume never shrinks, so the part that was added after the snapshot becomes zeroes.
	for off, end := size, volume.Info().Size; off < end; off += snapdata.Window {
		if err := volume.WriteZeroes(ctx, off, min(snapdata.Window, end-off), block.MayUnmap); err != nil {
			return err
		}
	}
	if err := volume.Flush(ctx); err != nil {
		return err
	}
	return k.service.requestWithin(ctx, ipc.RollbackEnd,
		fsmstorage.RollbackEnd{UUID: k.m.uuid, Undo: r.Undo, Node: s.want.node, Lineage: s.rec.Config.Lineage})
}

// skipEqual leaves out the blocks of a write that change nothing, because snapshots would need space
// to preserve them.
type skipEqual struct{ block.Device }

func (d skipEqual) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	current := block.Get(len(p))
	defer current.Free()
	if d.Device.ReadAt(ctx, current.B, off) != nil {
		return d.Device.WriteAt(ctx, p, off, fl)
	}
	for from := 0; from < len(p); {
		to := from
		for end := min(to+snap.BlockSize, len(p)); !bytes.Equal(p[to:end], current.B[to:end]); {
			to, end = end, min(end+snap.BlockSize, len(p))
		}
		if to > from {
			if err := d.Device.WriteAt(ctx, p[from:to], off+int64(from), fl); err != nil {
				return err
			}
		}
		from = to + snap.BlockSize
	}
	return nil
}
