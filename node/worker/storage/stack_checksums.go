package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// adoptMark is the suffix of a file that an operator creates next to a checksum file to allow
// rebuilding the checksums from the current data.
const adoptMark = ".adopt"

// withSums stacks the checksum layer on a backing store.
func (s deviceStack) withSums(ctx context.Context, v *fsmstorage.Volume, d block.Device, making bool) (block.Device, error) {
	id, err := uuid.Parse(v.Config.UUID)
	if err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	path, size := s.sumsPath(v.Config.UUID), d.Info().Size
	_, noMark := os.Stat(path + adoptMark)
	adopt, full := noMark == nil, false
	if making && !adopt {
		if full, err = filled(ctx, v, d); err != nil {
			return nil, fmt.Errorf("checksums: %w", err)
		}
		if full {
			if sums := s.keptSums(ctx, v, d, id); sums != nil {
				return sums, nil
			}
		}
	}
	if making || adopt {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("make checksums anew: %w", err)
		}
	}
	// The checksums go through the page cache, so they stay complete if this process crashes.
	side, err := s.openPath(path, making || adopt, integrity.SideSize(size), file.Options{Cache: file.Buffered, Logger: s.log})
	if err != nil {
		return nil, fmt.Errorf("checksums: %w; to have them made anew from the data as they are: touch %s%s", err, path, adoptMark)
	}
	if making || adopt {
		// A backing store that already holds data is read once to compute the checksums.
		err = integrity.Format(ctx, side, size, id, adopt || full)
		if err == nil && adopt {
			s.log.Warn("checksums are made anew from the data as they are", zap.String("volume", v.Name))
			if err = os.Remove(path + adoptMark); err == nil {
				err = file.SyncDir(s.dir)
			}
		}
	}
	var sums *integrity.Device
	if err == nil {
		sums, err = integrity.Open(ctx, d, side, s.sumsOptions(v, id))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("checksums %s: %w; to have them made anew from the data as they are: touch %s%s", path, err, path, adoptMark), side.Close())
	}
	return sums, nil
}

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
func (s deviceStack) keptSums(ctx context.Context, v *fsmstorage.Volume, d block.Device, id uuid.UUID) *integrity.Device {
	if v.Store != "" {
		return nil // something else may have written to it meanwhile
	}
	side, err := file.Open(s.sumsPath(v.Config.UUID), file.Options{Cache: file.Buffered, Logger: s.log})
	if err != nil {
		return nil
	}
	sums, err := integrity.Open(ctx, d, side, s.sumsOptions(v, id))
	if err != nil {
		s.log.Warn("the checksums of a copy that is being made are made anew", zap.String("volume", v.Name), zap.Error(err))
		_ = side.Close()
		return nil
	}
	return sums
}

func (s deviceStack) sumsOptions(v *fsmstorage.Volume, id uuid.UUID) integrity.Options {
	return integrity.Options{UUID: id, Logger: s.log.With(zap.String("volume", v.Name)), OnBad: func(int64) { s.onBadBlock(v.Config.UUID) },
		Holds: v.Store != "", Elsewhere: func() bool { return s.hasOtherReplica(v) }}
}
