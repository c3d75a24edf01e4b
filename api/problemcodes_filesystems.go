package api

// These codes identify problems with GFS2 filesystems and lockspaces.
const (
	// ProblemFilesystemNotMounted means that a filesystem is not mounted on a host that is online
	// and should have it mounted.
	ProblemFilesystemNotMounted ProblemCode = "filesystem.not-mounted"
	// ProblemFilesystemStillMounted means that a host that was removed from a filesystem has not
	// unmounted it yet.
	ProblemFilesystemStillMounted ProblemCode = "filesystem.still-mounted"
	// ProblemFilesystemNotGrown means that a filesystem is smaller than its volume, or has fewer
	// journals than hosts.
	ProblemFilesystemNotGrown ProblemCode = "filesystem.not-grown"
	// ProblemFilesystemIncomplete means that the creation or the removal of a filesystem has not
	// finished, or its volume was deleted.
	ProblemFilesystemIncomplete ProblemCode = "filesystem.incomplete"
	// ProblemFilesystemOutOfService means that an error in a GFS2 filesystem has crashed a host, so
	// all hosts keep the filesystem unmounted until it has been checked.
	ProblemFilesystemOutOfService ProblemCode = "filesystem.out-of-service"
	// ProblemFilesystemBlocked means that access to a mounted GFS2 filesystem hangs.
	ProblemFilesystemBlocked ProblemCode = "filesystem.blocked"
	// ProblemFilesystemUnsafeMount means that a host has mounted a shared GFS2 filesystem without
	// errors=panic.
	ProblemFilesystemUnsafeMount ProblemCode = "filesystem.unsafe-mount"
	// ProblemFilesystemUnknownJournal means that a host uses a GFS2 journal that was added after another
	// host had mounted the filesystem, so that host cannot replay it.
	ProblemFilesystemUnknownJournal ProblemCode = "filesystem.unknown-journal"
	// ProblemFilesystemFstab means that a host's fstab makes systemd unmount a GFS2 filesystem whenever
	// clusterd restarts.
	ProblemFilesystemFstab ProblemCode = "filesystem.fstab"
	// ProblemFilesystemDeviceSmaller means that a host still has the old size of a GFS2 filesystem's device.
	ProblemFilesystemDeviceSmaller ProblemCode = "filesystem.device-smaller"
	// ProblemNodeFstabNotMounted means that a host cannot mount a GFS2 filesystem of its fstab.
	ProblemNodeFstabNotMounted ProblemCode = "node.fstab-not-mounted"
	// ProblemVolumeGroupUnlocked means that a LUN is served from a local volume group, where no lock keeps
	// lvm2 from reducing or moving its logical volume.
	ProblemVolumeGroupUnlocked ProblemCode = "node.unlocked-volume-group"
	// ProblemLockspaceStalled means that a lockspace grants no locks, because a running member has not
	// finished a membership change.
	ProblemLockspaceStalled ProblemCode = "lockspace.stalled"
	// ProblemNodeNoCrashReports means that the kernel of a GFS2 host cannot tell other nodes about a
	// filesystem error that crashes it.
	ProblemNodeNoCrashReports ProblemCode = "node.no-crash-reports"
)
