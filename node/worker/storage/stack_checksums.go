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

// withChecksums stacks the checksum layer on a backing store.
func (s deviceStack) withChecksums(ctx context.Context, v *fsmstorage.Volume, d block.Device, making bool) (block.Device, error) {
	id, err := uuid.Parse(v.Config.UUID)
	if err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	path, size := s.checksumPath(v.Config.UUID), d.Info().Size
	_, noMark := os.Stat(path + adoptMark)
	adopt, full := noMark == nil, false
	if making && !adopt {
		if full, err = holdsData(ctx, v, d); err != nil {
			return nil, fmt.Errorf("checksums: %w", err)
		}
		if full {
			if sums := s.reuseChecksums(ctx, v, d, id); sums != nil {
				return sums, nil
			}
		}
	}
	if making || adopt {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("recreate the checksum file: %w", err)
		}
	}
	// The checksums go through the page cache, so they stay complete if this process crashes.
	side, err := s.openPath(path, making || adopt, integrity.SideSize(size), file.Options{Cache: file.Buffered, Logger: s.log})
	if err != nil {
		return nil, fmt.Errorf("checksums: %w; to rebuild the checksums from the current data: touch %s%s", err, path, adoptMark)
	}
	if making || adopt {
		// A backing store that already holds data is read once to compute the checksums.
		err = integrity.Format(ctx, side, size, id, adopt || full)
		if err == nil && adopt {
			s.log.Warn("checksums rebuilt from the current data", zap.String("volume", v.Name))
			if err = os.Remove(path + adoptMark); err == nil {
				err = file.SyncDir(s.dir)
			}
		}
	}
	var sums *integrity.Device
	if err == nil {
		sums, err = integrity.Open(ctx, d, side, s.checksumOptions(v, id))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("checksums %s: %w; to rebuild the checksums from the current "+
			"data: touch %s%s", path, err, path, adoptMark), side.Close())
	}
	return sums, nil
}

// holdsData reports whether a replica that is being created already holds data. That happens if
// creation was interrupted after other replicas had started to fill it, and its metadata records
// that part as done. A user-specified backing store may always hold data.
func holdsData(ctx context.Context, v *fsmstorage.Volume, d block.Device) (bool, error) {
	if v.Store != "" {
		return true, nil
	}
	es, err := d.Extents(ctx, 0, d.Info().Size)
	return slices.ContainsFunc(es, func(e block.Extent) bool { return e.Mapped }), err
}

// reuseChecksums opens the checksums from the interrupted creation of a replica. It returns nil if there
// are no intact checksums.
func (s deviceStack) reuseChecksums(ctx context.Context, v *fsmstorage.Volume, d block.Device, id uuid.UUID) *integrity.Device {
	if v.Store != "" {
		return nil // something else may have written to it meanwhile
	}
	side, err := file.Open(s.checksumPath(v.Config.UUID), file.Options{Cache: file.Buffered, Logger: s.log})
	if err != nil {
		return nil
	}
	sums, err := integrity.Open(ctx, d, side, s.checksumOptions(v, id))
	if err != nil {
		s.log.Warn("rebuilding the checksums of a partly created replica", zap.String("volume", v.Name), zap.Error(err))
		_ = side.Close()
		return nil
	}
	return sums
}

func (s deviceStack) checksumOptions(v *fsmstorage.Volume, id uuid.UUID) integrity.Options {
	return integrity.Options{UUID: id, Logger: s.log.With(zap.String("volume", v.Name)), Budget: s.budgetOf(v), OnBad: func(int64) {
		s.onBadBlock(v.Config.UUID)
	},
		Holds: v.Store != "", Elsewhere: func() bool { return s.hasOtherReplica(v) },
		Awaited: func() bool { return s.awaitsReplica(v) }, UnverifiedPath: s.unverifiedPath(v.Config.UUID),
		OnUnverified: func() { s.onBadBlock(v.Config.UUID) }}
}

// checksumFiles lists the files of the checksum layer.
func (f volumeFiles) checksumFiles(uuid string) []string {
	return []string{f.checksumPath(uuid), f.checksumPath(uuid) + adoptMark, f.unverifiedPath(uuid)}
}
