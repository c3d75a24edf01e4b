package storage

import (
	"context"
	"slices"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// filled reports whether a replica that is being created already holds data. That happens if
// creation was interrupted after other replicas had started to fill it, and its metadata records
// that part as done. A user-specified backing store may always hold data.
func filled(ctx context.Context, v *fsmstorage.Volume, d block.Device) (bool, error) {
	if v.Store != "" {
		return true, nil
	}
	es, err := d.Extents(ctx, 0, d.Info().Size)
	return slices.ContainsFunc(es, func(e block.Extent) bool { return e.Mapped }), err
}

// keptSums opens the checksums from the interrupted creation of a replica. It returns nil if there
// are no intact checksums.
func (w *worker) keptSums(ctx context.Context, v *fsmstorage.Volume, d block.Device, id uuid.UUID) *integrity.Device {
	if v.Store != "" {
		return nil // something else may have written to it meanwhile
	}
	side, err := file.Open(w.sumsPath(v.Config.UUID), file.Options{Cache: file.Buffered, Logger: w.log})
	if err != nil {
		return nil
	}
	s, err := integrity.Open(ctx, d, side, w.sumsOptions(v, id))
	if err != nil {
		w.log.Warn("the checksums of a copy that is being made are made anew", zap.String("volume", v.Name), zap.Error(err))
		_ = side.Close()
		return nil
	}
	return s
}

func (w *worker) sumsOptions(v *fsmstorage.Volume, id uuid.UUID) integrity.Options {
	return integrity.Options{UUID: id, Logger: w.log.With(zap.String("volume", v.Name)), OnBad: func(int64) { w.stir(v.Config.UUID) },
		Holds: v.Store != "", Elsewhere: func() bool { return w.elsewhere(v) }}
}

// elsewhere reports whether another node has an in-sync replica of the volume, as far as this node
// knows. v is the record from when the backing store was opened.
func (w *worker) elsewhere(v *fsmstorage.Volume) bool {
	w.reps.mu.Lock()
	want := w.reps.want
	w.reps.mu.Unlock()
	if want == nil {
		return len(v.Config.ISR) > 1
	}
	if r := want.storage.Volumes[v.Config.UUID]; r != nil {
		v = r
	}
	return slices.ContainsFunc(v.Config.ISR, func(n string) bool { return n != want.node })
}
