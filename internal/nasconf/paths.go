package nasconf

// Paths in the mount namespace of a file server.
const (
	// SharesDir has a directory for each share, and is the root that NFS clients see.
	SharesDir = "/run/volume/shares"
	// StateDir has the recovery state, which moves with the volume.
	StateDir = "/run/volume/state"
	// SnapshotsName is the directory in SharesDir that has SHARE/LABEL for each snapshot. It is not
	// inside a share, where a user could replace it with a symbolic link.
	SnapshotsName = ".snapshots"
)
