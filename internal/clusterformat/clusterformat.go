// Package clusterformat lists the cluster formats in which this version runs, and what each one adds.
//
// The active format determines what nodes may write to the Raft log and send to each other. A feature of
// the newest format waits until an operator has run "clusteradm upgrade run". It gets a constant in this
// file, which its commands (fsm.Kind) and its routes (api.Declaration) declare. The leader then refuses
// both in an older format, so a handler needs no check of its own.
package clusterformat

const (
	// Oldest is the format of the previous release. A cluster with an older format is migrated to it
	// before it runs, so no code needs to check for Oldest or a lower format.
	Oldest = 4
	// Newest is the format in which a new cluster starts.
	Newest = 5
)

// These constants list what format 5 adds.
const (
	// Migration is the format that a node must support to be a member of a migrated cluster. The command
	// settings.Migrate is the only addition that is used before its format is active.
	Migration = 5
	// SystemDisk lets a node report that its replicas are on the filesystem of the operating system.
	SystemDisk = 5
	// HostMistakes lets a node report the mistakes of hosts in its sessions.
	HostMistakes = 5
	// Listeners is the format in which nodes report their listeners, and the leader records the networks
	// of their portals.
	Listeners = 5
	// JoinCheck lets a new node ask the leader to test its address before it joins.
	JoinCheck = 5
	// LockspaceStalls lets a node report the lockspaces in which it has not finished a change.
	LockspaceStalls = 5
	// MountSetup lets a host report the journals and the fstab line of a GFS2 mount, and the failure of such a line.
	MountSetup = 5
	// LogicalVolumes allows managed filesystems on logical volumes, and their refresh on other hosts.
	LogicalVolumes = 5
	// Shutdown records the orderly stops of nodes, so that services and filesystems stop before the quorum ends.
	Shutdown = 5
	// StandbyComparison lets nodes compare a standby with a running database, and check it before a move.
	StandbyComparison = 5
	// RotatedLogs makes the error log of a database a link, which the previous release does not follow.
	RotatedLogs = 5
	// ClosedACLs lets an ACL stay closed after the removal of its last name or its last address.
	ClosedACLs = 5
	// RemovedRoles keeps the roles of a removed node, which limit those of its replacement.
	RemovedRoles = 5
	// BusyLinks lets a node say in the probes of its two networks that it moves bulk data.
	BusyLinks = 5
	// Recovery lets volumes outlive their nodes and continue from spare copies, lets a full disk erase only its own
	// replica of a deleted volume, and lets a replica prove that the cluster state has gone back in time.
	Recovery = 5
	// EvictionQuery lets a storage worker without a lease ask another one whether its own node is evicted.
	EvictionQuery = 5
	// LeaderDrainsLeaver leaves it to the leader to hand over the volumes of a node whose leave it has accepted.
	LeaderDrainsLeaver = 5
	// ResyncAdmission lets a node decide when, and how fast, the primaries on other nodes resync its replicas.
	ResyncAdmission = 5
	// VerificationProgress records the progress of scrubs and comparisons, so that they continue after an interruption.
	VerificationProgress = 5
	// KeyedRecords gives each schedule, backup job and backup series a setting of its own.
	KeyedRecords = 5
	// TombstoneEnd ends the tombstone of a volume when its nodes have confirmed the erasure or were removed.
	TombstoneEnd = 5
	// SeparateReports lets a node send the reports of its replicas and sessions apart from its lease renewals.
	SeparateReports = 5
	// ClusterCheck adds the scratch volumes and the measurements with which an administrator examines a cluster.
	ClusterCheck = 5
	// Withdrawals lets the cluster clear a volume's preferred primary without clearing a later request.
	Withdrawals = 5
	// ServiceProbes lets a node report whether the addresses of services answer it.
	ServiceProbes = 5
	// DiskTests lets a node report that its test writes to the volume directory fail, or that a mount hides its replicas.
	DiskTests = 5
	// Departures lets a node report whether the hosts that have left its targets logged out or stopped responding.
	Departures = 5
)
