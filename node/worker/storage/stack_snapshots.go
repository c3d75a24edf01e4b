package storage

import (
	"errors"
	"math"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// newSnapshotSpace returns the manager of the free space in the volume directory. Snapshots leave the
// same reserve as file.Room does.
func newSnapshotSpace(dir string) (*snap.Space, error) {
	_, size, err := file.Space(dir)
	return &snap.Space{Margin: file.Margin(size), Free: func() int64 {
		free, size, err := file.Space(dir)
		if err != nil {
			return math.MaxInt64 // the write itself will report any problem
		}
		return free - file.Kept(size)
	}}, err
}

// withSnapshots stacks the snapshot layer on a backing store. The layer has no files until the first
// snapshot. It closes d after an error.
func (s deviceStack) withSnapshots(v *fsmstorage.Volume, d block.Device) (block.Device, error) {
	if d.Info().Caps.ReadOnly || v.Reaches() { // the next node to serve it would not have the snapshots
		return d, nil
	}
	id := v.Config.UUID
	o := snap.Options{Files: snap.Dir(s.snapshotPath(id)), Space: s.snapshots.space, Indexes: true,
		OnChange: func() { s.snapshots.wakeKeeper(id) }, Logger: s.log.With(zap.String("volume", v.Name))}
	if f := fileOf(d); f != nil && v.Store == "" {
		o.Allocates = f.Allocates
		if !f.LeavesRoom() { // the Raft log is on another filesystem
			_, size, _ := file.Space(s.dir) // the size is 0 after an error
			o.Extra = file.Kept(size)
		}
	}
	layer, err := snap.OpenWithRanks(d, o, snapshotRanks(v, s.pins))
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return layer, nil
}

// snapshotsOf returns the snapshot layer in a device stack, or nil.
func snapshotsOf(d block.Device) *snap.Device { return layerOf[*snap.Device](d) }

// snapshotFiles lists the files of the snapshot layer.
func (f volumeFiles) snapshotFiles(uuid string) []string { return []string{f.snapshotPath(uuid)} }
