package api

import "time"

// Health summarizes a status in one word. "ok" needs no action.
type Health string

// The states, from best to worst.
const (
	HealthOK       Health = "ok"
	HealthDegraded Health = "degraded" // working, but may not survive the next fault
	HealthFaulted  Health = "faulted"  // something is down
	HealthNoQuorum Health = "no-quorum"
	HealthUninit   Health = "uninitialised"
)

// Status is an overview of the whole cluster. A node without quorum responds from its local cluster
// state and sets Stale.
type Status struct {
	APIVersion string    `json:"apiVersion" yaml:"apiVersion"`
	Health     Health    `json:"health" yaml:"health"`
	Stale      bool      `json:"stale" yaml:"stale"` // read without a quorum, as of Index
	Problems   []Problem `json:"problems" yaml:"problems"`
	// Acknowledged lists the problems and the advice that an operator has acknowledged. They are
	// not in Problems or Advice, and do not affect Health.
	Acknowledged []Problem `json:"acknowledged,omitempty" yaml:"acknowledged,omitempty"`
	// Advice lists optional improvements. It affects neither Health nor the exit code of status
	// --check.
	Advice  []Problem `json:"advice,omitempty" yaml:"advice,omitempty"`
	Cluster string    `json:"cluster" yaml:"cluster"`
	UUID    string    `json:"uuid" yaml:"uuid"`
	Node    string    `json:"node" yaml:"node"` // the responding node
	Version string    `json:"version" yaml:"version"`
	// OldWorkers lists the workers of the responding node that run a different binary than its
	// clusterd (see UpgradeNode).
	OldWorkers []string `json:"old_workers,omitempty" yaml:"old_workers,omitempty"`
	Epoch      uint64   `json:"epoch" yaml:"epoch"`
	View       uint64   `json:"view" yaml:"view"`
	Index      uint64   `json:"index" yaml:"index"` // applied FSM index that this document shows
	Quorum     Quorum   `json:"quorum" yaml:"quorum"`
	Nodes      []Node   `json:"nodes" yaml:"nodes"`
	Volumes    []Volume `json:"volumes" yaml:"volumes"`
	Fences     []Fence  `json:"fences" yaml:"fences"` // pending fences
	LUNs       []LUN    `json:"luns" yaml:"luns"`
	Targets    []Target `json:"targets" yaml:"targets"`
	Format     Format   `json:"format" yaml:"format"`
}

// Quorum is the quorum state of the cluster.
type Quorum struct {
	Quorate  bool     `json:"quorate" yaml:"quorate"`
	Leader   string   `json:"leader" yaml:"leader"`
	Voters   []string `json:"voters" yaml:"voters"`
	Online   []string `json:"online" yaml:"online"` // voters that hold a node lease
	Needed   int      `json:"needed" yaml:"needed"` // votes needed for a majority
	Term     uint64   `json:"term" yaml:"term"`
	Commit   uint64   `json:"commit" yaml:"commit"`
	Survives int      `json:"survives" yaml:"survives"` // voters that may still fail
	Profile  string   `json:"profile" yaml:"profile"`   // fast, normal, wan
	// Incarnation is the cluster incarnation. It increases whenever one node's Raft log replaces
	// the logs of all other nodes.
	Incarnation uint64 `json:"incarnation" yaml:"incarnation"`
	// Wanted is the number of voters set with quorum expected-votes. 0 means the largest possible
	// odd number, up to 5.
	Wanted  int      `json:"wanted,omitempty" yaml:"wanted,omitempty"`
	Arbiter *Arbiter `json:"arbiter,omitempty" yaml:"arbiter,omitempty"`
	// Race describes what a node without quorum is waiting for at the arbiter.
	Race string `json:"race,omitempty" yaml:"race,omitempty"`
}

// NodeState is the state of a member as the cluster sees it.
type NodeState string

// States of a node. A lost node has been evicted, but its fence is not confirmed yet.
const (
	NodeOnline  NodeState = "online"
	NodeSuspect NodeState = "suspect"
	NodeLost    NodeState = "lost"
	NodeFenced  NodeState = "fenced"
	NodeLeaving NodeState = "leaving"
	NodeLeft    NodeState = "left"
	NodeJoining NodeState = "joining"
	NodeUnknown NodeState = "unknown" // cannot be determined without quorum
)

// Node is a member of the cluster.
type Node struct {
	Name        string    `json:"name" yaml:"name"`
	State       NodeState `json:"state" yaml:"state"`
	Index       int       `json:"index" yaml:"index"` // 1.., also the target port group tag
	Incarnation uint64    `json:"incarnation" yaml:"incarnation"`
	BootID      string    `json:"boot_id" yaml:"boot_id"`
	Roles       []string  `json:"roles" yaml:"roles"` // voter storage host witness
	Vote        string    `json:"vote" yaml:"vote"`   // leader, voter, nonvoter, none
	Raft        string    `json:"raft" yaml:"raft"`   // address
	API         string    `json:"api" yaml:"api"`
	Gossip      string    `json:"gossip" yaml:"gossip"`
	// AltAddress is the node's IP address on the second network, if it has one.
	AltAddress string   `json:"alt_address,omitempty" yaml:"alt_address,omitempty"`
	Portals    []string `json:"portals" yaml:"portals"` // iSCSI addresses
	Initiator  string   `json:"initiator" yaml:"initiator"`
	// CHAP is set if the node's initiator needs its own secret, which changes each time the node is
	// admitted.
	CHAP       bool              `json:"chap" yaml:"chap"`
	LeaseLeft  time.Duration     `json:"lease_left_ns" yaml:"lease_left_ns"`
	Control    string            `json:"control" yaml:"control"` // "up", "down", "unknown"
	Workers    map[string]Worker `json:"workers,omitempty" yaml:"workers,omitempty"`
	Since      time.Time         `json:"since" yaml:"since"`
	Reason     string            `json:"reason,omitempty" yaml:"reason,omitempty"` // why lost or fenced
	Format     uint32            `json:"format" yaml:"format"`                     // newest cluster format it supports
	SelfFence  *SelfFence        `json:"self_fence,omitempty" yaml:"self_fence,omitempty"`
	QuorumDisk *QuorumDisk       `json:"quorum_disk,omitempty" yaml:"quorum_disk,omitempty"`
	// Labels holds the labels of the node. LabelZone and LabelRack define its failure domain.
	Labels Labels `json:"labels,omitempty" yaml:"labels,omitempty"`
	// lock tables of its shared GFS2 mounts
	Mounts []string `json:"mounts,omitempty" yaml:"mounts,omitempty"`
	// filesystem of its replicas
	Space *Space `json:"space,omitempty" yaml:"space,omitempty"`
	// filesystem of data_dir, which holds the Raft log
	DataSpace *Space `json:"data_space,omitempty" yaml:"data_space,omitempty"`
	// OldWorkers lists the workers that still run the binary from before the node's last upgrade.
	OldWorkers []string `json:"old_workers,omitempty" yaml:"old_workers,omitempty"`
	// Drained is set while the node is drained for maintenance, which began at DrainedSince.
	Drained      bool      `json:"drained,omitempty" yaml:"drained,omitempty"`
	DrainedSince time.Time `json:"drained_since,omitzero" yaml:"drained_since,omitempty"`
	// Standby is set while the node is in standby, so that it runs no services.
	Standby bool `json:"standby,omitempty" yaml:"standby,omitempty"`
	// Stopped is set if the node's State is fenced only because the node was shut down cleanly.
	Stopped bool `json:"stopped,omitempty" yaml:"stopped,omitempty"`
	// Reset is set for a fenced storage node if a fence device or an operator has confirmed that the
	// node was reset.
	Reset bool `json:"reset,omitempty" yaml:"reset,omitempty"`
}

// Space is the size and free space of a filesystem.
type Space struct {
	Path string `json:"path" yaml:"path"` // a directory on the filesystem
	Free int64  `json:"free" yaml:"free"` // bytes
	Size int64  `json:"size" yaml:"size"` // bytes
	// Deleted is the number of bytes used by deleted volumes that can still be undeleted. This
	// space is reclaimed when it is needed.
	Deleted int64 `json:"deleted,omitempty" yaml:"deleted,omitempty"`
}

// Worker is a worker process of a node.
type Worker struct {
	Kind        string    `json:"kind" yaml:"kind"` // storage, locks
	PID         int       `json:"pid" yaml:"pid"`
	Started     time.Time `json:"started" yaml:"started"`
	Incarnation string    `json:"incarnation" yaml:"incarnation"` // of this process
	State       string    `json:"state" yaml:"state"`             // serving, orphaned, shut, down
	Index       uint64    `json:"index" yaml:"index"`             // highest FSM index it has applied
	// Error is the reason why the worker cannot reach the desired state, such as a portal that
	// another process is using.
	Error string `json:"error,omitempty" yaml:"error,omitempty"`
	// Portals lists the portals of a storage worker, as the worker reports them.
	Portals []Portal `json:"portals,omitempty" yaml:"portals,omitempty"`
	// Cgroups is set if a service worker runs each service in a cgroup, so that the service can be
	// stopped even after its supervisor process was killed.
	Cgroups bool `json:"cgroups,omitempty" yaml:"cgroups,omitempty"`
}

// NodeAddress gives the current address of a node to another node that cannot reach it.
type NodeAddress struct {
	Address string `json:"address" audit:"address"` // HOST[:PORT]; PORT is the API port and defaults to the known one
}

// Volume is a virtual disk with a size and one or more replicas.
type Volume struct {
	Name      string   `json:"name" yaml:"name"`
	UUID      string   `json:"uuid" yaml:"uuid"`
	Size      int64    `json:"size" yaml:"size"`
	BlockSize int      `json:"block_size" yaml:"block_size"`
	State     string   `json:"state" yaml:"state"`                         // creating loading ready hidden removing
	Health    Health   `json:"health" yaml:"health"`                       // ok, degraded (not redundant), faulted (down)
	Cause     string   `json:"cause,omitempty" yaml:"cause,omitempty"`     // "not redundant: one copy"
	Command   string   `json:"command,omitempty" yaml:"command,omitempty"` // suggested command while the volume is down
	Epoch     uint64   `json:"epoch" yaml:"epoch"`
	Primary   string   `json:"primary" yaml:"primary"`
	ISR       []string `json:"isr" yaml:"isr"`
	Replicas  []string `json:"replicas" yaml:"replicas"`
	LUNs      []string `json:"luns" yaml:"luns"` // "iqn…/3"
	// MissingReplicas is the number of replicas that were lost with their nodes and are still wanted.
	MissingReplicas int `json:"missing_replicas,omitempty" yaml:"missing_replicas,omitempty"`
	// Members lists the replicas, the primary first. Without quorum, the details that only the
	// leader has are missing.
	Members []Replica `json:"members" yaml:"members"`
	// remaining time of the primary's lease
	LeaseLeft time.Duration `json:"lease_left_ns,omitempty" yaml:"lease_left_ns,omitempty"`
	// how long the last promotion took, without the time until the failure was detected
	Failover time.Duration `json:"failover_ns,omitempty" yaml:"failover_ns,omitempty"`
	// node that takes over if the primary fails, if any
	Next string `json:"next,omitempty" yaml:"next,omitempty"`
	// node to which the primary is being moved
	Handover string `json:"handover,omitempty" yaml:"handover,omitempty"`
	Want     int64  `json:"want,omitempty" yaml:"want,omitempty"` // size to which it is growing
	// Compared is the last comparison of the replicas (volume verify, volume scrub). Its Damaged
	// field counts the bytes that were damaged or differed.
	Compared *Scrub `json:"compared,omitempty" yaml:"compared,omitempty"`
	// about the change that was just requested
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
	Lineage string `json:"lineage" yaml:"lineage"` // changes with force-promote
	// Store is the URL of the backing store of the only replica, if that is outside its node's
	// volume directory (docs/manual/stores.md). The backing store is kept when the volume is
	// deleted.
	Store string `json:"store,omitempty" yaml:"store,omitempty"`
	// LV is the UUID of the logical volume that backs the volume, if hosts share that logical
	// volume. Any storage node that can reach the disks can then serve the volume.
	LV     string       `json:"lv,omitempty" yaml:"lv,omitempty"`
	Limits VolumeLimits `json:"limits,omitzero" yaml:"limits,omitempty"`
	// Snapshots is omitted if the volume has none.
	Snapshots *SnapshotUsage `json:"snapshots,omitempty" yaml:"snapshots,omitempty"`
	// Rollback is set while the volume is being restored to a snapshot.
	Rollback *VolumeRollback `json:"rollback,omitempty" yaml:"rollback,omitempty"`
	// Engine is the I/O engine on the serving node if the backing store is a file or a disk. It is
	// "aio" (kernel asynchronous I/O, without a thread per command) or "threads".
	Engine string `json:"engine,omitempty" yaml:"engine,omitempty"`
	// WriteThrough is set if every write is durable before it is acknowledged.
	WriteThrough bool `json:"write_through,omitempty" yaml:"write_through,omitempty"`
	// Reserved is set if every replica keeps the disk space of the whole volume allocated.
	Reserved bool `json:"reserved,omitempty" yaml:"reserved,omitempty"`
	// MinInSync is the number of replicas that must be in sync for writes to continue. It is omitted if
	// one replica is enough.
	MinInSync int `json:"min_in_sync,omitempty" yaml:"min_in_sync,omitempty"`
	// ReserveError is why replicas of a reserved volume do not have that space.
	ReserveError string `json:"reserve_error,omitempty" yaml:"reserve_error,omitempty"`
	// PageCache is why the primary uses the page cache although direct I/O is configured.
	PageCache string `json:"page_cache,omitempty" yaml:"page_cache,omitempty"`
	// Integrity is set if a checksum is kept for every 4 KiB and verified on read.
	Integrity bool `json:"integrity,omitempty" yaml:"integrity,omitempty"`
	// Encrypted is set if the replicas, their journals and their snapshots are encrypted at rest.
	Encrypted bool `json:"encrypted,omitempty" yaml:"encrypted,omitempty"`
	// checksum results, while the volume is open
	Checksums *Checksums `json:"checksums,omitempty" yaml:"checksums,omitempty"`
	// Tenant owns the volume. It is empty for a volume of the cluster itself.
	Tenant string `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	// DeletedName is the name under which the tenant has deleted a hidden volume.
	DeletedName string `json:"deleted_name,omitempty" yaml:"deleted_name,omitempty"`
	// Labels are notes of users and programs, by which lists can be filtered.
	Labels Labels `json:"labels,omitempty" yaml:"labels,omitempty"`
	// Clone is set if the volume was created from a snapshot or from another volume.
	Clone *Clone `json:"clone,omitempty" yaml:"clone,omitempty"`
	// WWID is set if the volume was created with a WWID or a serial number.
	WWID string `json:"wwid,omitempty" yaml:"wwid,omitempty"`
	// Serial is the serial number, if WWID is set. Otherwise it is the UUID without hyphens.
	Serial string `json:"serial,omitempty" yaml:"serial,omitempty"`
	// Settings is set only by GET /v1/volumes/{name} and by a change of settings, and only if one of them
	// differs from its default.
	Settings *VolumeSettings `json:"settings,omitempty" yaml:"settings,omitempty"`
	// Internal is set for a volume that the cluster deletes automatically and that users should not
	// use. It presents a previous version of shares, remains only for the snapshots of a tenant, or is
	// the scratch volume of a check or a drill.
	Internal bool `json:"internal,omitempty" yaml:"internal,omitempty"`
	// Services names the services that use the volume, and Shares the shares whose files it holds.
	// Both are set only by GET /v1/volumes and GET /v1/volumes/{name}, and never for a tenant.
	Services []string `json:"services,omitempty" yaml:"services,omitempty"`
	Shares   []string `json:"shares,omitempty" yaml:"shares,omitempty"`
	// UsedBy lists the users of the volume. It is set only by GET /v1/volumes/{name}.
	UsedBy []VolumeUse `json:"used_by,omitempty" yaml:"used_by,omitempty"`
	// Backups is set only by GET /v1/volumes/{name}, and only if the cluster has a backup repository.
	Backups *VolumeBackups `json:"backups,omitempty" yaml:"backups,omitempty"`
}

// Checksums holds the checksum results of the served replica since it was opened.
type Checksums struct {
	Mismatches uint64  `json:"mismatches" yaml:"mismatches"`               // reads of a block that did not match
	Damaged    int     `json:"damaged" yaml:"damaged"`                     // blocks of 4 KiB that do not match now
	Offsets    []int64 `json:"offsets,omitempty" yaml:"offsets,omitempty"` // byte offsets of the first damaged blocks
	// in-doubt blocks accepted unchanged after a crash
	Adopted uint64 `json:"adopted" yaml:"adopted"`
	Doubt   int    `json:"doubt" yaml:"doubt"`                     // regions of 4 MiB in doubt now
	Scrub   *Scrub `json:"scrub,omitempty" yaml:"scrub,omitempty"` // the most recent scrub
}

// Scrub is a pass over a volume that verifies all of it.
type Scrub struct {
	State   string    `json:"state" yaml:"state"` // running done stopped failed
	Began   time.Time `json:"began" yaml:"began"`
	Ended   time.Time `json:"ended,omitzero" yaml:"ended,omitempty"`
	Done    int64     `json:"done" yaml:"done"` // bytes
	Size    int64     `json:"size" yaml:"size"`
	Damaged uint64    `json:"damaged" yaml:"damaged"` // blocks of 4 KiB
	// Differ is set by a replica comparison. It counts the bytes in Damaged that still differ
	// because the correct replica cannot be determined. VolumeScrub.From selects the correct
	// replica.
	Differ uint64 `json:"differ,omitempty" yaml:"differ,omitempty"`
	Rate   int64  `json:"rate" yaml:"rate"` // maximum bytes per second; 0 means no limit
	Error  string `json:"error,omitempty" yaml:"error,omitempty"`
}

// VolumeScrub starts a scrub, or stops it if Stop is set.
type VolumeScrub struct {
	Rate int64 `json:"rate"` // maximum bytes per second; 0 means no limit
	Stop bool  `json:"stop,omitempty"`
	// From applies to a replica comparison. It names the in-sync node whose data wins wherever the
	// replicas differ.
	From string `json:"from,omitempty" audit:"show"`
	// Force applies to From. It chooses that node even if the hosts behind a floating address cannot reach the
	// volume there. Those hosts then wait until the other replicas have been rebuilt.
	Force bool `json:"force,omitempty"`
	// Accept starts no pass, but resolves the blocks that could not be verified after a crash. With
	// "current", they stay as they are. With "kept", the versions kept from another replica replace them.
	Accept string `json:"accept,omitempty" audit:"show"`
}

// VolumeCreate is a request to create a volume. RequestID makes the request idempotent.
type VolumeCreate struct {
	Name      string `json:"name" audit:"show"`
	Size      int64  `json:"size"`       // bytes, rounded up to the block size
	BlockSize int    `json:"block_size"` // 512 (default) or 4096
	Replicas  int    `json:"replicas"`   // 1 to 3; the default is Defaults.Replicas, or else 1
	// Node is the node of the first replica, or a comma-separated list of the nodes of all
	// replicas. If it is empty, the cluster chooses.
	Node        string `json:"node" audit:"show"`
	RequestID   string `json:"request_id" audit:"show"`
	IfNotExists bool   `json:"if_not_exists"`
	// Store is the URL of an existing file, device or export (docs/manual/stores.md), whose size
	// becomes the volume's size. If Store is set, an empty Node means the receiving node.
	Store     string `json:"store,omitempty" audit:"address"`
	Integrity bool   `json:"integrity,omitempty"` // keep checksums
	// Encrypted encrypts the volume at rest. It cannot be combined with Store.
	Encrypted bool `json:"encrypted,omitempty"`
	// Reserved allocates the disk space of the whole volume on every replica. It cannot be combined
	// with Store.
	Reserved bool `json:"reserved,omitempty"`
	// MinReplicas allows the creation while only this many of the Replicas have a node that is
	// online. The other replicas are filled when their nodes return. 0 means all of them.
	MinReplicas int `json:"min_replicas,omitempty"`
	// MinInSync makes writes wait while fewer than this many replicas are in sync. 0 means 1.
	MinInSync int `json:"min_in_sync,omitempty"`
	// Tenant owns the new volume, whose name must be TENANT.NAME. Only administrators need it: a
	// tenant always owns the volumes that it creates.
	Tenant string `json:"tenant,omitempty" audit:"show"`
	// Labels is a pointer so that VolumeCreate stays comparable.
	Labels *Labels `json:"labels,omitempty" audit:"show"`
	// Source makes the volume a clone. Size may then be 0, or larger than the source.
	Source *VolumeSource `json:"source,omitempty"`
	// WWID replaces the generated WWID with that of a LUN from another target. It is an NAA identifier in
	// hex, which may follow 3, naa. or 0x. No other volume may have it, and tenants cannot set it.
	WWID string `json:"wwid,omitempty" audit:"show"`
	// Serial replaces the generated serial number, under the same conditions as WWID.
	Serial string `json:"serial,omitempty" audit:"show"`
}

// Target is an iSCSI target.
type Target struct {
	IQN      string   `json:"iqn" yaml:"iqn"`
	TID      int      `json:"tid" yaml:"tid"` // tgtadm's number, cluster-wide
	Alias    string   `json:"alias,omitempty" yaml:"alias,omitempty"`
	LUNs     []LUN    `json:"luns" yaml:"luns"`
	ACL      ACL      `json:"acl" yaml:"acl"`
	Portals  []string `json:"portals" yaml:"portals"` // address,portal-group-tag
	Sessions int      `json:"sessions" yaml:"sessions"`
	// Incoming lists the accounts that may log in. If there are any, CHAP is required. Outgoing is
	// the target's own account for mutual CHAP.
	Incoming []string          `json:"incoming,omitempty" yaml:"incoming,omitempty"`
	Outgoing string            `json:"outgoing,omitempty" yaml:"outgoing,omitempty"`
	Params   map[string]string `json:"params,omitempty" yaml:"params,omitempty"`   // non-default parameters
	Offline  bool              `json:"offline,omitempty" yaml:"offline,omitempty"` // refuses logins
	// Addresses lists the floating addresses of the target, as ADDRESS or ADDRESS/PREFIX.
	Addresses []string `json:"addresses,omitempty" yaml:"addresses,omitempty"`
	Warning   string   `json:"warning,omitempty" yaml:"warning,omitempty"` // about the change that was just requested
	// Access says in one sentence who may log in. Release 0.4.0 and older omit it.
	Access string `json:"access,omitempty" yaml:"access,omitempty"`
}

// TargetSet changes a target. An empty value in Params resets a parameter to its default. The names
// are those of RFC 7143 section 13, and tgtadm's nop_interval, nop_count and MaxQueueCmd (see
// TargetParams and TargetParamNote).
type TargetSet struct {
	Params  map[string]string `json:"params,omitempty" maxlen:"65536"`
	Offline *bool             `json:"offline,omitempty"`
	// Addresses replaces the floating addresses of the target. An empty list removes them.
	Addresses *[]string `json:"addresses,omitempty" audit:"show"`
	// Force removes an address although hosts are logged in there.
	Force bool `json:"force,omitempty"`
}

// TargetCreate is a request to create a target. If no IQN is given, one is generated from the names
// of the cluster and the target.
type TargetCreate struct {
	Name        string `json:"name" audit:"show"` // an IQN, or a short name
	Alias       string `json:"alias" audit:"show"`
	TID         int    `json:"tid"` // 0 = next free
	IfNotExists bool   `json:"if_not_exists"`
	// Address is a floating address for hosts with a single path, as ADDRESS or ADDRESS/PREFIX. With
	// IfNotExists, it is added to the addresses of an existing target.
	Address string `json:"address,omitempty" audit:"address"`
}

// LUN maps a logical unit number of a target to a volume.
type LUN struct {
	Target     string `json:"target" yaml:"target"`
	LUN        int    `json:"lun" yaml:"lun"`
	Volume     string `json:"volume" yaml:"volume"` // name
	Generation uint64 `json:"generation" yaml:"generation"`
	ReadOnly   bool   `json:"read_only" yaml:"read_only"`
	Removable  bool   `json:"removable,omitempty" yaml:"removable,omitempty"`
	NoCache    bool   `json:"no_cache,omitempty" yaml:"no_cache,omitempty"` // every write is durable before its status (WCE 0)
	State      Health `json:"state" yaml:"state"`
	WWID       string `json:"wwid" yaml:"wwid"` // as in multipath: 3 + NAA in hex
	// iscsi:// URLs: floating addresses, then active portals, then standby portals
	URLs    []string `json:"urls,omitempty" yaml:"urls,omitempty"`
	Warning string   `json:"warning,omitempty" yaml:"warning,omitempty"` // about the change that was just requested
	// Shared is set if several hosts are meant to write to the volume.
	Shared bool `json:"shared,omitempty" yaml:"shared,omitempty"`
}

// States of a lockspace, and of a node in it.
const (
	LockspaceRunning  = "running"
	LockspaceStopping = "stopping" // membership is changing; no lock is granted
	LockspaceStopped  = "stopped"  // nodes only: waiting for the other nodes
	LockspaceStarting = "starting"
)

// Lockspace is a set of nodes that share DLM locks, such as the nodes that have mounted a
// filesystem.
type Lockspace struct {
	Name  string `json:"name" yaml:"name"` // for gfs2, the part of the lock table after the colon
	ID    uint32 `json:"id" yaml:"id"`     // DLM global id
	State string `json:"state" yaml:"state"`
	// number of the latest membership change
	Change  uint64   `json:"change" yaml:"change"`
	Why     string   `json:"why" yaml:"why"`                             // "n2 joined"
	Index   uint64   `json:"index" yaml:"index"`                         // log index of the change
	Started uint64   `json:"started,omitempty" yaml:"started,omitempty"` // log index from which it may run again
	Waits   []string `json:"waits,omitempty" yaml:"waits,omitempty"`     // what the change waits for
	// suggested command if an operator must act
	Next    string            `json:"next,omitempty" yaml:"next,omitempty"`
	Members []LockspaceMember `json:"members" yaml:"members"`
}

// LockspaceMember is a node in a lockspace.
type LockspaceMember struct {
	Node  string `json:"node" yaml:"node"`
	ID    int    `json:"id" yaml:"id"` // DLM nodeid
	State string `json:"state" yaml:"state"`
}

// Filesystem is a GFS2 filesystem that is mounted on a set of hosts.
type Filesystem struct {
	Table   string          `json:"table" yaml:"table"`                         // lock table, CLUSTER:NAME
	State   string          `json:"state" yaml:"state"`                         // of its lockspace
	Hosts   []string        `json:"hosts" yaml:"hosts"`                         // that have it mounted, or are about to
	Waits   []string        `json:"waits,omitempty" yaml:"waits,omitempty"`     // why no lock is granted
	Replays []JournalReplay `json:"replays,omitempty" yaml:"replays,omitempty"` // the newest first
	// DeviceSizes has the size of the filesystem's device in bytes, for each host that has reported it.
	DeviceSizes map[string]int64 `json:"device_sizes,omitempty" yaml:"device_sizes,omitempty"`
	// KnownJournals has the number of journals that the filesystem had when a host mounted it, for each host that has
	// reported it. A host cannot replay a journal that was added later.
	KnownJournals map[string]int `json:"known_journals,omitempty" yaml:"known_journals,omitempty"`
}

// JournalReplay records that a host replayed the journal of a failed host.
type JournalReplay struct {
	Journal int       `json:"journal" yaml:"journal"`
	Node    string    `json:"node" yaml:"node"`
	At      time.Time `json:"at" yaml:"at"`
	Done    bool      `json:"done" yaml:"done"` // false if the replay failed
}

// Reservation is the reservation state of a volume: persistent reservations (SPC-4 5.13) and
// RESERVE. A volume without registrations has none.
type Reservation struct {
	Volume     string `json:"volume" yaml:"volume"` // name
	UUID       string `json:"uuid" yaml:"uuid"`
	Type       string `json:"type,omitempty" yaml:"type,omitempty"`               // "write exclusive" …; empty = only registrations
	Holder     string `json:"holder,omitempty" yaml:"holder,omitempty"`           // initiator port, or "all registrants"
	ReservedBy string `json:"reserved_by,omitempty" yaml:"reserved_by,omitempty"` // initiator port with a RESERVE (6) or (10)
	Generation uint32 `json:"generation" yaml:"generation"`                       // PRGENERATION
	// as requested; the state survives a restart regardless
	APTPL         bool           `json:"aptpl" yaml:"aptpl"`
	Registrations []Registration `json:"registrations" yaml:"registrations"`
}

// Registration is a registered initiator port.
type Registration struct {
	Initiator  string `json:"initiator" yaml:"initiator"`     // iSCSI name
	Port       string `json:"port" yaml:"port"`               // "NAME,i,0xISID" (RFC 7143 4.2.7)
	TargetPort int    `json:"target_port" yaml:"target_port"` // relative target port identifier: the node's index
	AllPorts   bool   `json:"all_ports,omitempty" yaml:"all_ports,omitempty"`
	Key        string `json:"key" yaml:"key"` // hex; not secret, since every initiator may read it
	Holder     bool   `json:"holder" yaml:"holder"`
}

// LUNCreate maps a volume as a LUN. If Size is set, the same request first creates the volume.
type LUNCreate struct {
	Target      string `json:"target" audit:"show"`
	Volume      string `json:"volume" audit:"show"` // an existing volume, or the new one's name
	Size        int64  `json:"size"`                // > 0: create the volume too
	BlockSize   int    `json:"block_size"`
	Replicas    int    `json:"replicas"`
	Node        string `json:"node" audit:"show"`
	LUN         int    `json:"lun"` // -1 = next free
	ReadOnly    bool   `json:"read_only"`
	RequestID   string `json:"request_id" audit:"show"`
	IfNotExists bool   `json:"if_not_exists"`
	// Store is the backing store of a new volume (see VolumeCreate.Store). The volume gets the size
	// of the backing store.
	Store     string `json:"store,omitempty" audit:"address"`
	Integrity bool   `json:"integrity,omitempty"` // of a new volume
	Encrypted bool   `json:"encrypted,omitempty"` // of a new volume
	Reserved  bool   `json:"reserved,omitempty"`  // of a new volume
	// MinReplicas is VolumeCreate.MinReplicas for a new volume.
	MinReplicas int `json:"min_replicas,omitempty"`
	// MinInSync is VolumeCreate.MinInSync for a new volume.
	MinInSync int `json:"min_in_sync,omitempty"`
	// Shared marks the LUN as meant for several writing hosts. With IfNotExists, it also marks an
	// existing LUN.
	Shared bool   `json:"shared,omitempty"`
	WWID   string `json:"wwid,omitempty" audit:"show"`   // VolumeCreate.WWID for a new volume
	Serial string `json:"serial,omitempty" audit:"show"` // VolumeCreate.Serial for a new volume
}

// LUNSet changes a LUN. Nil fields keep their values.
type LUNSet struct {
	ReadOnly  *bool `json:"read_only,omitempty"`
	Removable *bool `json:"removable,omitempty"`
	NoCache   *bool `json:"no_cache,omitempty"`
}

// Account is a CHAP account. Its secret is never returned.
type Account struct {
	Name     string    `json:"name" yaml:"name"`
	Created  uint64    `json:"created" yaml:"created"` // log index
	Bindings []Binding `json:"bindings" yaml:"bindings"`
	Warning  string    `json:"warning,omitempty" yaml:"warning,omitempty"` // about the change that was just requested
}

// Binding is a target and a direction for which an account is used.
type Binding struct {
	Target    string `json:"target" yaml:"target"`       // iqn, or "discovery"
	Direction string `json:"direction" yaml:"direction"` // incoming, outgoing
}

// AccountCreate creates an account. A secret has 1 to 255 bytes, and 12 to 16 are recommended (RFC
// 7143 9.2.1).
type AccountCreate struct {
	Name      string `json:"name" audit:"show"`
	Secret    string `json:"secret"`
	RequestID string `json:"request_id" audit:"show"`
	// Replace allows the request to replace the secret of an existing account, provided that the
	// account is bound only to these places. Open sessions continue.
	Replace *Places `json:"replace,omitempty" audit:"show"`
}

// Places lists where an account is bound. Each element is a target's IQN or "discovery".
type Places []string

// AccountBind binds an account to a target, or unbinds it if Remove is set. The Target "discovery"
// stands for the discovery sessions of all targets.
type AccountBind struct {
	Account  string `json:"account" audit:"show"`
	Target   string `json:"target" audit:"show"`
	Outgoing bool   `json:"outgoing,omitempty"`
	Remove   bool   `json:"remove,omitempty"`
	// Force binds the first incoming account even if that closes the sessions of hosts without CHAP.
	Force bool `json:"force,omitempty"`
}

// ACL controls which initiators may see a target. An initiator must match every kind of entry that
// is set. If there are no entries, all initiators are denied unless Open is set.
type ACL struct {
	Open       bool     `json:"open" yaml:"open"`
	Initiators []string `json:"initiators" yaml:"initiators" audit:"show"` // names
	Addresses  []string `json:"addresses" yaml:"addresses" audit:"show"`   // CIDR
	// Accounts maps a name in Initiators to the only CHAP account that may log in under that name.
	Accounts map[string]string `json:"accounts,omitempty" yaml:"accounts,omitempty" audit:"show"`
	// Closed reports that the ACL had both names and addresses, and that the last entry of one kind was
	// removed. All initiators are then denied unless Open is set. A request cannot set it.
	Closed bool `json:"closed,omitempty" yaml:"closed,omitempty"`
}

// ACLChange adds and removes entries of a target's ACL. A removal admits no further initiator, and an
// addition closes no session.
type ACLChange struct {
	Target string `json:"target" audit:"show"`
	Open   *bool  `json:"open,omitempty"`
	Add    ACL    `json:"add"`
	Remove ACL    `json:"remove"`
	// Widen stops checking names or addresses when the last one is removed, instead of closing the ACL.
	// Without a removal, it does that for an ACL that is closed already.
	Widen bool `json:"widen,omitempty"`
	// Force makes an addition even if it closes sessions, as the first name or the first address can.
	Force bool `json:"force,omitempty"`
}

// Session is an initiator's session on one node.
type Session struct {
	Node       string    `json:"node" yaml:"node"`
	Target     string    `json:"target" yaml:"target"`
	Initiator  string    `json:"initiator" yaml:"initiator"`
	Address    string    `json:"address" yaml:"address"`
	ISID       string    `json:"isid" yaml:"isid"`
	TSIH       uint16    `json:"tsih" yaml:"tsih"`
	Since      time.Time `json:"since" yaml:"since"`
	Commands   uint64    `json:"commands" yaml:"commands"`
	ReadBytes  uint64    `json:"read_bytes" yaml:"read_bytes"`
	WriteBytes uint64    `json:"write_bytes" yaml:"write_bytes"`
	// NeverFlushed is set if the session wrote to a write cache over ten minutes ago, and has never
	// sent a flush to that LUN.
	NeverFlushed bool `json:"never_flushed,omitempty" yaml:"never_flushed,omitempty"`
	// Rivals lists the IP addresses that have repeatedly replaced each other's session under this
	// initiator name, most recently within five minutes.
	Rivals []string `json:"rivals,omitempty" yaml:"rivals,omitempty"`
	// StandbyRepeated is set if the session keeps sending reads or writes to a standby path, and does not
	// check the path as multipath does.
	StandbyRepeated bool `json:"standby_repeated,omitempty" yaml:"standby_repeated,omitempty"`
	// StandbyFailed is set if a standby path refused I/O other than a scan for labels over 30 seconds ago,
	// and the session has not checked the path since.
	StandbyFailed bool `json:"standby_failed,omitempty" yaml:"standby_failed,omitempty"`
	// LUNs lists the LUNs to which the session has sent a command, sorted.
	LUNs []int `json:"luns,omitempty" yaml:"luns,omitempty"`
	// Local is the portal's address.
	Local string `json:"local,omitempty" yaml:"local,omitempty"`

	// The following fields are set only if the session's node could be queried.
	Alias       string            `json:"alias,omitempty" yaml:"alias,omitempty"` // the initiator's
	User        string            `json:"user,omitempty" yaml:"user,omitempty"`   // CHAP name
	Discovery   bool              `json:"discovery,omitempty" yaml:"discovery,omitempty"`
	Connections int               `json:"connections,omitempty" yaml:"connections,omitempty"`
	Params      map[string]string `json:"params,omitempty" yaml:"params,omitempty"` // as negotiated, by their name in RFC 7143
	IO          *IOStats          `json:"io,omitempty" yaml:"io,omitempty"`
	// DigestErrors, Retransmits and Rejects count the PDUs that had a wrong digest, were resent
	// after a SNACK, and were rejected.
	DigestErrors uint64 `json:"digest_errors,omitempty" yaml:"digest_errors,omitempty"`
	Retransmits  uint64 `json:"retransmits,omitempty" yaml:"retransmits,omitempty"`
	Rejects      uint64 `json:"rejects,omitempty" yaml:"rejects,omitempty"`
}

// Init creates a new cluster on this node.
type Init struct {
	Cluster string `json:"cluster" audit:"show"` // 1..32 of [A-Za-z0-9_-], the cluster part of a lock table
	// Address selects this node's cluster address: an IP address of the machine, or a network such as
	// 192.0.2.0/24 in which it has one. The default is the configured address, or else the machine's first one.
	Address string `json:"address,omitempty" audit:"show"`
	// Replicas is the default number of replicas for new volumes: 1 to 3, or 0 for no default.
	Replicas int `json:"replicas,omitempty"`
}

// Join adds this node to a cluster. Token is the output of token create. Address is the HOST:PORT
// of any member's API.
type Join struct {
	Token   string `json:"token"`
	Address string `json:"address" audit:"address"`
}

// TokenCreate is a request to create a join token.
type TokenCreate struct {
	TTL  time.Duration `json:"ttl_ns"` // default 1 h
	Uses int           `json:"uses"`   // default 1
	// Roles limits the roles of the nodes that join with the token: voter, storage, host, witness.
	// An empty list allows all roles.
	Roles Words `json:"roles,omitempty" audit:"show"`
}

// Token is a join token. Secret is set only in the response to its creation.
type Token struct {
	ID      string    `json:"id" yaml:"id"`
	Secret  string    `json:"secret,omitempty" yaml:"secret,omitempty"` // the whole text to paste: bh1-…
	Expires time.Time `json:"expires" yaml:"expires"`
	Uses    int       `json:"uses" yaml:"uses"`                       // remaining uses
	Roles   Words     `json:"roles,omitempty" yaml:"roles,omitempty"` // roles that the token allows
	Join    string    `json:"join,omitempty" yaml:"join,omitempty"`   // the command to type on the new node
}

// Fence is a pending fence of a node that is not yet confirmed to have stopped.
type Fence struct {
	Node        string    `json:"node" yaml:"node"`
	Incarnation uint64    `json:"incarnation" yaml:"incarnation"`
	Epoch       uint64    `json:"epoch" yaml:"epoch"`
	Since       time.Time `json:"since" yaml:"since"`
	Reason      string    `json:"reason" yaml:"reason"`   // of the eviction
	Waiting     string    `json:"waiting" yaml:"waiting"` // "an operator: clusteradm fence_manual n2"
	Attempts    int       `json:"attempts" yaml:"attempts"`
}

// FenceEvent is an entry of the append-only fence history.
type FenceEvent struct {
	Index       uint64    `json:"index" yaml:"index"` // FSM index of the record
	Time        time.Time `json:"time" yaml:"time"`
	Node        string    `json:"node" yaml:"node"`
	Incarnation uint64    `json:"incarnation" yaml:"incarnation"`
	Epoch       uint64    `json:"epoch" yaml:"epoch"`
	Event       string    `json:"event" yaml:"event"`   // evict, start, end, fenced, admit
	Method      string    `json:"method" yaml:"method"` // manual, rejoin
	Operator    string    `json:"operator,omitempty" yaml:"operator,omitempty"`
	Reason      string    `json:"reason,omitempty" yaml:"reason,omitempty"`
	Evidence    string    `json:"evidence,omitempty" yaml:"evidence,omitempty"`
}

// FenceAck is an operator's manual confirmation that a node has been reset. Confirm is the typed
// word "absolutely", or the node name passed to --yes-i-reset-it.
type FenceAck struct {
	Node string `json:"node" audit:"show"`
	// Epoch identifies the fence that the operator saw. 0 matches whichever fence is pending.
	Epoch    uint64 `json:"epoch,omitempty"`
	Operator string `json:"operator" audit:"show"`
	Reason   string `json:"reason" audit:"show"`
	Confirm  string `json:"confirm" audit:"show"`
}

// Leave removes the receiving node from the cluster.
type Leave struct {
	Force bool `json:"force"` // leave even if volumes or votes would be lost
}

// Event is an important change, also sent over /v1/events (server-sent events).
type Event struct {
	Time  time.Time      `json:"time" yaml:"time"`
	Index uint64         `json:"index" yaml:"index"`
	Kind  string         `json:"kind" yaml:"kind"` // node.lost, volume.ready, …
	Text  string         `json:"text" yaml:"text"`
	Data  map[string]any `json:"data,omitempty" yaml:"data,omitempty"`
	// Node is the node that recorded the event. It is set only in an EventHistory.
	Node string `json:"node,omitempty" yaml:"node,omitempty"`
}

// List wraps a list in a document.
type List[T any] struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Kind       string `json:"kind" yaml:"kind"`
	Stale      bool   `json:"stale" yaml:"stale"`
	Index      uint64 `json:"index" yaml:"index"`
	Items      []T    `json:"items" yaml:"items"`
	// Total is the number of items on all pages. It is set if the request has a ListQuery.
	Total int `json:"total,omitempty" yaml:"total,omitempty"`
	// Next is the value of ?after= for the next page. It is empty on the last page.
	Next string `json:"next,omitempty" yaml:"next,omitempty"`
}

// Done is the response to a change. The change is committed at Index and has been applied on the
// responding node.
type Done struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Index      uint64 `json:"index" yaml:"index"`
	Message    string `json:"message,omitempty" yaml:"message,omitempty"`
	// Warning reports a side effect of the change, for example that init had to choose among several addresses.
	// clusteradm also fills it in with the risks of a forced quorum or a restore.
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
}

// FenceDevice describes a fence device. Secret options are never included.
type FenceDevice struct {
	APIVersion string            `json:"apiVersion" yaml:"apiVersion"`
	Name       string            `json:"name" yaml:"name"`
	Agent      string            `json:"agent" yaml:"agent"` // fence_ipmilan
	Params     map[string]string `json:"params" yaml:"params"`
	HasSecrets bool              `json:"has_secrets" yaml:"has_secrets"`
	Actions    []string          `json:"actions" yaml:"actions"`                     // that the agent advertises
	Unfence    bool              `json:"unfence,omitempty" yaml:"unfence,omitempty"` // a node must run "on" on it before it uses storage
	// the only nodes that can reach it
	Executors []string      `json:"executors,omitempty" yaml:"executors,omitempty"`
	TimeoutNS time.Duration `json:"timeout_ns,omitempty" yaml:"timeout_ns,omitempty"`
	Version   uint64        `json:"version" yaml:"version"`
}

// FenceDeviceSet creates a fence device, or changes one if Replace is set. Params holds the agent's
// options in any of their spellings. Secret options are stored encrypted.
type FenceDeviceSet struct {
	Name      string            `json:"name" audit:"show"`
	Agent     string            `json:"agent" audit:"show"`
	Params    map[string]string `json:"params" maxlen:"65536"`
	Executors []string          `json:"executors,omitempty" audit:"show"`
	TimeoutNS time.Duration     `json:"timeout_ns,omitempty"`
	Replace   bool              `json:"replace,omitempty"`
	// Secret names the options in Params that are secret although neither their name nor their
	// value shows it. A leader of release 0.2.0 refuses this field.
	Secret []string `json:"secret,omitempty"`
}

// FenceUse is the use of a device in one of a node's fence methods.
type FenceUse struct {
	Device string `json:"device" yaml:"device" audit:"show"`
	// the device's name for the node; default: the node name
	Plug    string            `json:"plug,omitempty" yaml:"plug,omitempty" audit:"show"`
	Params  map[string]string `json:"params,omitempty" yaml:"params,omitempty" maxlen:"65536"`
	Action  string            `json:"action,omitempty" yaml:"action,omitempty" audit:"show"`
	DelayNS time.Duration     `json:"delay_ns,omitempty" yaml:"delay_ns,omitempty"`
}

// FenceMethod is one way to fence a node: all its devices must succeed.
type FenceMethod struct {
	Name string     `json:"name" yaml:"name" audit:"show"`
	Uses []FenceUse `json:"uses" yaml:"uses"`
}

// FenceMethods lists the fence methods of a node. They are tried in order after target-level
// fencing has been requested. Setting them replaces the whole list.
type FenceMethods struct {
	APIVersion string        `json:"apiVersion,omitempty" yaml:"apiVersion" audit:"show"`
	Node       string        `json:"node" yaml:"node" audit:"show"`
	Methods    []FenceMethod `json:"methods" yaml:"methods"`
	Off        bool          `json:"off,omitempty" yaml:"off,omitempty"` // leave the node powered off
	Version    uint64        `json:"version,omitempty" yaml:"version,omitempty"`
}

// FenceRun fences a member node. Confirm must repeat the node's name.
type FenceRun struct {
	Node    string `json:"node" audit:"show"`
	Reason  string `json:"reason" audit:"show"`
	Confirm string `json:"confirm" audit:"show"`
	// KeepOut prevents the node from rejoining until an Unfence. With KeepOut, the node does not
	// have to be a member.
	KeepOut  bool   `json:"keep_out,omitempty"`
	Operator string `json:"operator,omitempty" audit:"show"`
}

// FenceTest queries the status of a node's fence devices.
type FenceTest struct {
	Node string `json:"node" audit:"show"`
}

// FenceTested holds the results from a node's fence devices.
type FenceTested struct {
	APIVersion string            `json:"apiVersion" yaml:"apiVersion"`
	Node       string            `json:"node" yaml:"node"`
	By         string            `json:"by" yaml:"by"` // the node that queried the devices
	OK         bool              `json:"ok" yaml:"ok"`
	Results    []FenceTestResult `json:"results" yaml:"results"`
}

// FenceTestResult is the result from one device.
type FenceTestResult struct {
	Method string        `json:"method" yaml:"method"`
	Device string        `json:"device,omitempty" yaml:"device,omitempty"`
	OK     bool          `json:"ok" yaml:"ok"`
	Text   string        `json:"text" yaml:"text"`
	TookNS time.Duration `json:"took_ns,omitempty" yaml:"took_ns,omitempty"`
}
