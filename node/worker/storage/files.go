package storage

import (
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// volumeFiles names the files that a node keeps for each volume. They are in the node's own
// directories even when the volume's data is stored elsewhere. Every method takes a volume's UUID.
type volumeFiles struct {
	dir    string // dir is the node's volume directory.
	runDir string // runDir is the directory for files that must not survive a reboot.
}

func (f volumeFiles) path(uuid, suffix string) string { return filepath.Join(f.dir, uuid+suffix) }

// storePath returns the path of the data file, which exists unless the user specified a store.
func (f volumeFiles) storePath(uuid string) string { return f.path(uuid, ".img") }

// checksumPath returns the path of the checksum file.
func (f volumeFiles) checksumPath(uuid string) string { return f.path(uuid, ".crc") }

// unverifiedPath returns the path of the list of blocks that were accepted without verification.
func (f volumeFiles) unverifiedPath(uuid string) string { return f.path(uuid, ".unverified") }

// journalPath returns the path of the journal of atomic writes.
func (f volumeFiles) journalPath(uuid string) string { return f.path(uuid, ".img.atomic") }

// snapshotPath returns the path of the directory that holds the snapshots.
func (f volumeFiles) snapshotPath(uuid string) string { return f.path(uuid, ".snap") }

// replicaPath returns the path of the replica's metadata file.
func (f volumeFiles) replicaPath(uuid string) string { return f.path(uuid, ".rep") }

// labelPath returns the path of the file that names the volume, for use without the Raft log.
func (f volumeFiles) labelPath(uuid string) string { return f.path(uuid, fsmstorage.LabelSuffix) }

// lvPath returns the path of the file that holds the UUID of the volume's logical volume in a local
// volume group.
func (f volumeFiles) lvPath(uuid string) string { return f.path(uuid, volumedir.LVSuffix) }

// discardedMarkPath returns the path of the file that marks a replica from a discarded history. The mark
// is needed if the volume was already deleted when this was detected, because the volume may be
// undeleted.
func (f volumeFiles) discardedMarkPath(uuid string) string { return f.path(uuid, ipc.DiscardedSuffix) }

// markerPath returns the path of the volume's file.SyncMarker.
func (f volumeFiles) markerPath(uuid string) string { return filepath.Join(f.runDir, "syncs", uuid) }

// storeFiles lists the files of the backing store.
func (f volumeFiles) storeFiles(uuid string) []string {
	return []string{f.storePath(uuid), f.lvPath(uuid), f.reserveMarkPath(uuid)}
}

// layerFiles lists the files of the device layers, except for the key.
func (f volumeFiles) layerFiles(uuid string) []string {
	return slices.Concat(f.snapshotFiles(uuid), f.storeFiles(uuid), f.checksumFiles(uuid), f.journalFiles(uuid), f.cloneFiles(uuid))
}

// metadataFiles lists the files that describe the replica's place in its volume.
func (f volumeFiles) metadataFiles(uuid string) []string {
	rep := f.replicaPath(uuid)
	return []string{rep, rep + ".new", rep + ".damaged", f.labelPath(uuid), f.discardedMarkPath(uuid), f.rebuildMarkPath(uuid),
		f.examinedMarkPath(uuid), f.unfilledMarkPath(uuid)}
}

// replicaFiles lists everything that a replica may have in the volume directory.
func (f volumeFiles) replicaFiles(uuid string) []string {
	return slices.Concat(f.layerFiles(uuid), f.metadataFiles(uuid), f.keyFile(uuid).Paths())
}
