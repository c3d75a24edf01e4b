package api

import "time"

// PathErasures is the path of the automatic erasures that the cluster withholds.
const PathErasures = "/v1/erasures"

// These are the routes for automatic erasures.
var (
	RouteGetErasures = declare[None, Erasures]("GET", PathErasures, ForReaders, view,
		"returns the automatic erasures that are due but must wait")
	RouteResumeErasure = declare[ErasureResume, Done]("POST", PathErasures+"/resume", ForAdmins, privileged,
		"ends the pause that follows a restore or a forced quorum")
)

// ErasureKind is the kind of data that an erasure destroys.
type ErasureKind string

// The kinds of erasure.
const (
	EraseReplica  ErasureKind = "replica"
	EraseSnapshot ErasureKind = "snapshot"
	EraseVolume   ErasureKind = "volume"
	EraseBackup   ErasureKind = "backup"
)

// Erasure is an automatic erasure that is due but must wait.
type Erasure struct {
	Kind   ErasureKind `json:"kind"`
	Volume string      `json:"volume"`
	// UUID identifies the volume.
	UUID string `json:"uuid"`
	// Node is set for a replica.
	Node string `json:"node,omitempty"`
	// Snapshot is the name of the snapshot, if the erasure concerns one.
	Snapshot string `json:"snapshot,omitempty"`
	// Repository and Backup are set for backups. Backup is the oldest, and Reason has their number.
	Repository string `json:"repository,omitempty"`
	Backup     string `json:"backup,omitempty"`
	// Reason explains why the cluster would erase the data.
	Reason string `json:"reason"`
	// Cause explains why the erasure waits.
	Cause string `json:"cause"`
	// Next is the command that leads to the end of the wait.
	Next string `json:"next"`
}

// Erasures lists the automatic erasures that the cluster withholds.
type Erasures struct {
	APIVersion string `json:"apiVersion"`
	// Paused is set from a restore or a forced quorum until an administrator resumes erasure.
	Paused bool `json:"paused"`
	// Since is the start of the pause.
	Since time.Time `json:"since,omitzero"`
	// Plan identifies the pause and the items, for ErasureResume.
	Plan  string    `json:"plan"`
	Items []Erasure `json:"items"`
	// Warning is set if the list may be incomplete.
	Warning string `json:"warning,omitempty"`
}

// ErasureResume is the request to resume automatic erasure.
type ErasureResume struct {
	// Plan is Erasures.Plan of the list that the caller has seen. The request fails if that list has
	// changed.
	Plan string `json:"plan" audit:"show"`
}
