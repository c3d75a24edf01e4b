package ipc

import "time"

// TSetAside is the query about set-aside replicas, without a hello. The body is a SetAsideRequest, and
// the reply is a SetAsideReply of the same type.
const TSetAside Type = "set-aside"

// SetAsideFeature is the name of the storage worker's SetAsideReport.
const SetAsideFeature = "set-aside"

// SetAsideDir is the subdirectory of the volume directory that holds the set-aside replicas.
const SetAsideDir = "set-aside"

// SetAside describes a replica that was kept instead of being overwritten. It is part of the stored
// format (docs/formats/replica.md).
type SetAside struct {
	// ID is the UUID that the replica has as a volume of its own.
	ID string `json:"id"`
	// Volume and Name are the UUID and the name of the volume to which the replica belonged.
	Volume    string    `json:"volume"`
	Name      string    `json:"name"`
	Size      int64     `json:"size"`
	BlockSize int       `json:"block_size"`
	Time      time.Time `json:"time"`
	// Reason names the decision that the replica has lost, such as "a forced quorum".
	Reason string `json:"reason"`
	// Partial is set if a resync was running, so some blocks are newer than others.
	Partial bool `json:"partial,omitempty"`
	// Used is the allocated size of the data file in bytes.
	Used int64 `json:"used"`
	// Rebuild is set if the node still was a member of the volume, and so needs a new replica.
	Rebuild bool `json:"rebuild,omitempty"`
}

// SetAsideReport is the part of every lease renewal that concerns the node's volume directory.
type SetAsideReport struct {
	// Count is the number of set-aside replicas, and Oldest lists the first few.
	Count  int        `json:"count,omitempty"`
	Oldest []SetAside `json:"oldest,omitempty"`
	// Unlisted has the UUIDs of some volumes whose records do not list the replica that this node has.
	// Such a replica is examined, and set aside if necessary, once its volume is served again.
	Unlisted []string `json:"unlisted,omitempty"`
	// Unmounted explains why the node does not use its volume directory, or is empty.
	Unmounted string `json:"unmounted,omitempty"`
	// Covered is set if the reason is a filesystem that was mounted over replicas in use.
	Covered bool `json:"covered,omitempty"`
}

// SetAsideOp is the operation of a SetAsideRequest.
type SetAsideOp string

// The operations on set-aside replicas.
const (
	SetAsideList    SetAsideOp = "list"    // changes nothing
	SetAsideBegin   SetAsideOp = "begin"   // starts to set aside the replica of the volume ID
	SetAsideRelease SetAsideOp = "release" // turns the set-aside replica ID into a lost volume
	SetAsideDiscard SetAsideOp = "discard" // erases the set-aside replica ID
)

// SetAsideRequest is the body of a TSetAside query.
type SetAsideRequest struct {
	Op SetAsideOp `json:"op"`
	ID string     `json:"id,omitempty"`
}

// SetAsideReply lists the node's set-aside replicas after the operation, oldest first.
type SetAsideReply struct {
	Replicas []SetAside `json:"replicas,omitempty"`
	Error    string     `json:"error,omitempty"`
}
