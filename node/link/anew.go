package link

import "path/filepath"

// AnewFile exists below a node's data folder when its log was set aside for one that is not
// its continuation. The storage worker then forgets what its copies and its promises know of
// the old one, and removes the file.
func AnewFile(dataDir string) string { return filepath.Join(dataDir, "begin-anew") }

// DiscardedSuffix follows the UUID of a volume in the name of a file next to its replica. The file
// marks a replica that the state after a rollback did not know. It is empty if that state did not know
// the volume either. Otherwise the volume continued without this replica, which is then discarded.
const DiscardedSuffix = ".anew"
