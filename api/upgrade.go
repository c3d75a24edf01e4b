package api

// PathUpgrade is the path for reading and raising the cluster format.
const PathUpgrade = "/v1/upgrade"

// PathMigration is the path for migrating a stopped cluster of an older release without all of its members.
const PathMigration = PathUpgrade + "/migration"

// Migrate is the request to migrate a cluster without some of its members.
type Migrate struct {
	// Stopped lists the members that do not respond. The caller confirms that they are stopped.
	Stopped []string `json:"stopped" audit:"show"`
}

// Format is the cluster format, which determines what members may write to the shared Raft log.
type Format struct {
	InForce  uint32 `json:"in_force" yaml:"in_force"`
	Possible uint32 `json:"possible" yaml:"possible"` // newest format that every member's binary supports
	Known    uint32 `json:"known" yaml:"known"`       // newest format that the responding node supports
}

// Upgrade is the progress of a rolling upgrade.
type Upgrade struct {
	APIVersion string        `json:"apiVersion" yaml:"apiVersion"`
	Stale      bool          `json:"stale" yaml:"stale"` // read without a quorum
	Format     Format        `json:"format" yaml:"format"`
	Nodes      []UpgradeNode `json:"nodes" yaml:"nodes"`
	// Missing lists the members that must be upgraded before the next format can be enabled.
	Missing []string `json:"missing" yaml:"missing"`
}

// UpgradeNode describes the software version of a member.
type UpgradeNode struct {
	Name string `json:"name" yaml:"name"`
	// of its clusterd; empty if the node is unreachable
	Version string `json:"version,omitempty" yaml:"version,omitempty"`
	Format  uint32 `json:"format" yaml:"format"` // newest cluster format that it supports
	// OldWorkers lists the node's processes that still run the binary from before its last upgrade.
	OldWorkers []string `json:"old_workers,omitempty" yaml:"old_workers,omitempty"`
}
