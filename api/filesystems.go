package api

// PathManagedFilesystems is the path of the GFS2 filesystems that the cluster creates and mounts.
const PathManagedFilesystems = "/v1/managed-filesystems"

const pathFilesystem = PathManagedFilesystems + "/{name}"

// These are the routes for managed filesystems.
var (
	RouteListManagedFilesystems = declare[None, List[ManagedFilesystem]]("GET", PathManagedFilesystems, ForReaders, watched, "")
	RouteGetFilesystem          = declare[ByName, ManagedFilesystem]("GET", pathFilesystem, ForReaders, watched, "")
	RouteCreateFilesystem       = declare[FilesystemCreate, ManagedFilesystem]("POST", PathManagedFilesystems, ForAdmins,
		privileged, "returns when the volume exists; GET reports the progress of formatting and mounting")
	RouteAdoptFilesystem = declare[Named[FilesystemAdopt], ManagedFilesystem]("POST", pathFilesystem+"/adopt", ForAdmins,
		privileged,
		"name is that of an existing volume; returns when the change is recorded, and GET reports the progress")
	RouteGrowFilesystem = declare[Named[FilesystemGrow], ManagedFilesystem]("POST", pathFilesystem+"/grow", ForOperators,
		routine, "returns when the volume has grown; GET reports when the filesystem has grown")
	RouteChangeFilesystemHost = declare[Named[FilesystemHostChange], ManagedFilesystem]("POST", pathFilesystem+"/hosts", ForAdmins,
		privileged, "returns when the change is recorded; GET reports the progress")
	RouteRetireFilesystem = declare[Named[FilesystemRetire], ManagedFilesystem]("POST", pathFilesystem+"/retire", ForAdmins,
		destructive, "starts the removal by unmounting the filesystem on all hosts")
	RouteRemoveFilesystem = declare[ByName, Done]("DELETE", pathFilesystem, ForAdmins, destructive,
		"the filesystem must be retired and have no hosts left")
)

// FilesystemState is the state of a managed filesystem.
type FilesystemState string

// The states of a managed filesystem.
const (
	FilesystemCreating    FilesystemState = "creating"   // its volume does not exist yet
	FilesystemFormatting  FilesystemState = "formatting" // a host is writing the empty filesystem
	FilesystemReady       FilesystemState = "ready"
	FilesystemGrowing     FilesystemState = "growing" // it is smaller than its volume, or needs more journals
	FilesystemRemoving    FilesystemState = "removing"
	FilesystemNoVolume    FilesystemState = "no-volume"    // its volume was deleted
	FilesystemAdopting    FilesystemState = "adopting"     // a host is reading and preparing the existing filesystem
	FilesystemRollingBack FilesystemState = "rolling-back" // it is unmounted for the rollback of its volume
)

// MountState is the state of a managed filesystem on one host.
type MountState string

// The states of a managed filesystem on one host.
const (
	MountMounted    MountState = "mounted"
	MountMounting   MountState = "mounting"
	MountUnmounted  MountState = "unmounted"  // an operator or a shutdown has unmounted it
	MountUnmounting MountState = "unmounting" // the host is being removed, or a rollback is starting
	MountHostDown   MountState = "down"       // the host mounts the filesystem when it returns
)

// ManagedFilesystem is a GFS2 filesystem that the cluster keeps mounted on a set of nodes.
type ManagedFilesystem struct {
	Name    string          `json:"name" yaml:"name"`
	State   FilesystemState `json:"state" yaml:"state"`
	Volume  string          `json:"volume" yaml:"volume"`
	Table   string          `json:"table" yaml:"table"`   // lock table, CLUSTER:NAME
	Device  string          `json:"device" yaml:"device"` // the same path on every host
	Mount   string          `json:"mount" yaml:"mount"`
	Options string          `json:"options" yaml:"options"` // in addition to _netdev and errors=panic
	// Size is the part of the volume that the filesystem covers, in bytes.
	Size       int64            `json:"size" yaml:"size"`
	VolumeSize int64            `json:"volume_size" yaml:"volume_size"` // bytes
	Replicas   int              `json:"replicas" yaml:"replicas"`
	Journals   int              `json:"journals" yaml:"journals"`
	Hosts      []FilesystemHost `json:"hosts" yaml:"hosts"`
	// LogicalVolume is set instead of Volume for a filesystem on a logical volume, as GROUP/VOLUME.
	LogicalVolume string `json:"logical_volume,omitempty" yaml:"logical_volume,omitempty"`
	// Why explains what the filesystem is waiting for. In the state ready, it is set only while I/O is blocked.
	Why string `json:"why,omitempty" yaml:"why,omitempty"`
	// Warning is set only in the response to a change.
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
}

// FilesystemHost describes a managed filesystem on one node.
type FilesystemHost struct {
	Node  string     `json:"node" yaml:"node"`
	State MountState `json:"state" yaml:"state"`
	// Why explains what the host is waiting for.
	Why string `json:"why,omitempty" yaml:"why,omitempty"`
	// Error is the failure of the host's last step, which the host retries.
	Error *Error `json:"error,omitempty" yaml:"error,omitempty"`
}

// FilesystemCreate is the request to create a managed filesystem. Repeating it continues an
// interrupted creation.
type FilesystemCreate struct {
	Name    string `json:"name" audit:"show"`
	Size    int64  `json:"size"`                       // bytes
	Mount   string `json:"mount" audit:"show"`         // absolute path, the same on every host
	Options string `json:"mount_options" audit:"show"` // separated by commas
	// Hosts lists the nodes that mount the filesystem. The default is all nodes with the host role.
	Hosts []string `json:"hosts,omitempty" audit:"show"`
	// Replicas defaults to Defaults.Replicas, or else to 2, or to 1 in a cluster with one storage node.
	Replicas int `json:"replicas,omitempty"`
	// Reserved selects whether the volume reserves its disk space. If it is nil, the volume does so
	// where the space exists, and the response has a warning otherwise.
	Reserved *bool `json:"reserved,omitempty"`
	// LogicalVolume is GROUP/VOLUME, a logical volume that is created in a shared volume group instead of a
	// volume. It excludes Replicas and Reserved, and needs cluster format 5.
	LogicalVolume string `json:"logical_volume,omitempty" audit:"show"`
}

// FilesystemAdopt is the request to manage the GFS2 filesystem on an existing volume, which is never
// formatted. Repeating it continues an interrupted adoption.
type FilesystemAdopt struct {
	Mount   string `json:"mount" audit:"show"`         // absolute path, the same on every host
	Options string `json:"mount_options" audit:"show"` // separated by commas
	// Hosts lists the nodes that mount the filesystem. The default is all nodes with the host role.
	Hosts []string `json:"hosts,omitempty" audit:"show"`
	// LogicalVolume is GROUP/VOLUME, the logical volume of a shared volume group that contains the filesystem.
	// The name in the path is then only that of the filesystem. It needs cluster format 5.
	LogicalVolume string `json:"logical_volume,omitempty" audit:"show"`
}

// FilesystemGrow is the request to grow a managed filesystem and its volume.
type FilesystemGrow struct {
	Size int64 `json:"size"` // the new size in bytes
}

// FilesystemHostChange is the request to add or remove one host. Exactly one field must be set.
type FilesystemHostChange struct {
	Add    string `json:"add,omitempty" audit:"show"`
	Remove string `json:"remove,omitempty" audit:"show"`
}

// FilesystemRetire is the request that starts the removal of a managed filesystem.
type FilesystemRetire struct {
	// KeepVolume keeps the volume and its data when the filesystem is removed.
	KeepVolume bool `json:"keep_volume,omitempty"`
}
