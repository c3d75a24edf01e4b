package api

// Paths for the claims of GFS2 disks, and for filesystems that are out of service.
const (
	PathDiskClaims       = "/v1/disk-claims"
	PathFilesystemResume = "/v1/filesystem-resume"
)

// FormatWithDiskClaims is the cluster format that these paths need. Only a cluster of an earlier
// release can have a lower format.
const FormatWithDiskClaims = 4

// These are the routes for the claims of GFS2 disks.
var (
	RouteClaimDisk = declare[DiskClaim, Done]("POST", PathDiskClaims, ForRoot, shellOnly,
		"claims a GFS2 disk for a process on the receiving node; only Blockhouse's own tools can keep a claim")
	RouteReleaseDiskClaim = declare[DiskClaimRelease, Done]("DELETE", PathDiskClaims+"/{id}", ForRoot, shellOnly,
		"?sound=1 reports that the filesystem has been checked or replaced")
	RouteResumeFilesystem = declare[FilesystemResume, Done]("POST", PathFilesystemResume, ForAdmins, privileged,
		"puts a filesystem back into service without a check")
)

// DiskClaimRelease is the request to release a claim.
type DiskClaimRelease struct {
	ID string `path:"id"`
	// Sound reports that the filesystem has been checked or replaced.
	Sound bool `query:"sound"`
}

// DiskClaimKind describes how the holder of a claim uses the disk.
type DiskClaimKind string

// The kinds of claims. Only mounts with cluster locks can share a disk.
const (
	ClaimSharedMount DiskClaimKind = "mount"  // a mount with lock_dlm
	ClaimSoleMount   DiskClaimKind = "nolock" // a mount with lock_nolock
	ClaimTool        DiskClaimKind = "tool"   // a process that writes to the unmounted filesystem
)

// DiskClaim requests the right to write to the disk of a GFS2 filesystem.
type DiskClaim struct {
	ID     string        `json:"id" audit:"show"`
	Kind   DiskClaimKind `json:"kind" audit:"show"`
	Holder string        `json:"holder,omitempty" audit:"show"` // Holder names a tool's process for operators.
	Path   string        `json:"path,omitempty" audit:"show"`   // Path is the file or device on the node.
	Device string        `json:"device,omitempty" audit:"show"` // Device is MAJOR:MINOR on the node.
	Table  string        `json:"table,omitempty" audit:"show"`  // Table is the lock table.
	UUID   string        `json:"uuid,omitempty" audit:"show"`   // UUID is the filesystem's.
	WWIDs  []string      `json:"wwids,omitempty" audit:"show"`  // WWIDs identifies the logical units below the disk.
	Part   string        `json:"part,omitempty" audit:"show"`   // Part identifies a partition or logical volume.
	Image  bool          `json:"image,omitempty"`               // Image is set for a file, or a loop device on a file.
	// Confirmed carries an operator's confirmation that no node uses the disk.
	Confirmed bool `json:"confirmed,omitempty"`
}

// FilesystemResume names a filesystem that is out of service.
type FilesystemResume struct {
	Name string `json:"name" audit:"show"` // Name is the lock table, with or without the cluster's name.
}
