package api

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

// PathRecovery is the path of the sources from which volumes can be recovered.
const PathRecovery = "/v1/recovery"

// These routes list the sources of volumes, and continue a volume from a spare copy.
var (
	RouteListSpareCopies = declare[None, List[RecoverySource]]("GET", PathRecovery, ForReaders, view,
		"lists the replicas that no live volume uses")
	RouteListRecoverySources = declare[RecoveryQuery, RecoverySources]("GET", PathRecovery+"/{name}", ForReaders, view,
		"lists the replicas, spare copies, snapshots and backups of a volume, which may be deleted or unrecorded")
	RouteRecoverVolume = declare[Named[VolumeRecover], Done]("POST", PathRecovery+"/{name}", ForAdmins,
		privileged.since(clusterformat.Recovery, "the recovery of a volume from a spare copy"),
		"gives a spare copy the identity of the volume, whose previous contents become a spare copy")
)

// RecoveryQuery selects the sources of one volume.
type RecoveryQuery struct {
	// Name is the name or the UUID of the volume.
	Name string `path:"name"`
	// SkipBackups leaves the repositories unread.
	SkipBackups bool `query:"skip_backups"`
}

// RecoverySources lists the sources from which one volume can continue.
type RecoverySources struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Volume     string `json:"volume" yaml:"volume"`
	// Items has the replicas first, and then the other sources, beginning with the newest.
	Items []RecoverySource `json:"items" yaml:"items"`
	// Warning names the nodes and the repositories that could not be read.
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
}

// RecoveryStep names the operation that continues a volume from a source.
type RecoveryStep string

// These are the values of RecoveryStep.
const (
	StepPromote  RecoveryStep = "promote"  // force-promotes the replica on the node From
	StepChoose   RecoveryStep = "choose"   // overwrites the replicas that differ from the one on the node From
	StepUndelete RecoveryStep = "undelete" // undeletes the volume with the UUID From
	StepAdopt    RecoveryStep = "adopt"    // adopts the replica files with the UUID From
	StepExchange RecoveryStep = "exchange" // sends VolumeRecover
	StepRollBack RecoveryStep = "rollback" // rolls back to the snapshot that follows the @ in From
	StepRestore  RecoveryStep = "restore"  // restores the backup From, which has the form REPOSITORY/ID, in place
)

// RecoverySource is a replica, a spare copy, a snapshot or a backup of a volume.
type RecoverySource struct {
	// From identifies the source among those of its volume.
	From   string `json:"from" yaml:"from"`
	Volume string `json:"volume" yaml:"volume"`
	// Kind is "replica", "spare copy", "snapshot" or "backup".
	Kind  string   `json:"kind" yaml:"kind"`
	Nodes []string `json:"nodes,omitempty" yaml:"nodes,omitempty"`
	// Time is when the data was last written, as far as that is known.
	Time time.Time `json:"time,omitzero" yaml:"time,omitempty"`
	// Origin explains why a spare copy is unused.
	Origin string `json:"origin,omitempty" yaml:"origin,omitempty"`
	// Lacks describes the data that the source is missing.
	Lacks string `json:"lacks,omitempty" yaml:"lacks,omitempty"`
	// Step continues the volume from this source. If it is empty, Obstacle has the reason.
	Step     RecoveryStep `json:"step,omitempty" yaml:"step,omitempty"`
	Obstacle string       `json:"obstacle,omitempty" yaml:"obstacle,omitempty"`
	// CopyStep turns a spare copy into a volume of its own. It is empty if the source does not allow that.
	CopyStep RecoveryStep `json:"copy_step,omitempty" yaml:"copy_step,omitempty"`
}

// VolumeRecover continues a volume from a spare copy.
type VolumeRecover struct {
	// From is the UUID of the spare copy.
	From string `json:"from" audit:"show"`
	// Force replaces the contents even if hosts or services use the volume.
	Force bool `json:"force,omitempty"`
}
