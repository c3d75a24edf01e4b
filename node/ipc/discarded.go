package ipc

import "path/filepath"

// DiscardedLogMarker returns the path of a marker file in a node's data directory. The file exists if the
// node's Raft log was replaced by a log that does not continue it. The storage worker then discards
// what its replicas and its promises have recorded about the old log, and removes the file.
func DiscardedLogMarker(dataDir string) string { return filepath.Join(dataDir, "begin-anew") }

// DiscardedSuffix follows the UUID of a volume in the name of a file next to its replica. The file
// marks a replica that the state after a rollback did not know. It is empty if that state did not know
// the volume either. Otherwise the volume continued without this replica, which is then discarded.
const DiscardedSuffix = ".anew"
