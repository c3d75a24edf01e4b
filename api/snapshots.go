package api

import (
	"net/url"
	"time"
)

// PathSnapshots is the path of the snapshots of all volumes.
const PathSnapshots = "/v1/snapshots"

// SnapshotPath returns the path of a snapshot. The volume is given by its name or UUID, and the
// snapshot by its name or ID.
func SnapshotPath(volume, snapshot string) string {
	return PathSnapshots + "/" + url.PathEscape(volume) + "/" + url.PathEscape(snapshot)
}

const pathSnapshot = PathSnapshots + "/{volume}/{name}"

// These are the routes for snapshots.
var (
	RouteListSnapshots = declare[SnapshotQuery, List[Snapshot]]("GET", PathSnapshots, ForReadersAndTenants, watched,
		"sorted by volume, oldest first; ?volume=NAME selects one volume, and ?selector=TERMS selects snapshots by their labels")
	RouteCreateSnapshot = declare[SnapshotCreate, SnapshotGroup]("POST", PathSnapshots, ForOperatorsAndTenants, routine,
		"returns when the snapshot is ready; after the error conflict, the request can be repeated with the same name")
	RouteGetSnapshot = declare[OfSnapshot[None], Snapshot]("GET", pathSnapshot, ForReadersAndTenants, view,
		"accepts a name or an ID")
	RouteRemoveSnapshot = declare[OfSnapshot[None], Done]("DELETE", pathSnapshot, ForAdminsAndTenants,
		destructive.confirm(ConfirmSnapshot),
		"a clone that still reads the snapshot keeps its data; a tenant may remove only manual and rollback snapshots")
	RouteHoldSnapshot = declare[OfSnapshot[None], Done]("POST", pathSnapshot+"/hold", ForAdmins, routine,
		"forbids the eviction and the removal of the snapshot; on a full disk, writes to its volume fail instead")
	RouteReleaseSnapshot = declare[OfSnapshot[None], Done]("DELETE", pathSnapshot+"/hold", ForAdmins,
		destructive, "releases the hold")
	RoutePlanRollback = declare[RollbackQuery, SnapshotRollbackPlan]("GET", pathSnapshot+"/rollback", ForReadersAndTenants,
		view, "previews a rollback; with ?together=1, that of all volumes that the snapshot covers")
	RouteStartRollback = declare[OfSnapshot[SnapshotRollback], VolumeRollback]("POST", pathSnapshot+"/rollback", ForAdminsAndTenants,
		destructive, "returns when the undo snapshot is ready; the volume's field rollback shows the progress")
	RouteAbortRollback = declare[ByName, Done]("DELETE", PathVolumes+"/{name}/rollback", ForAdminsAndTenants, destructive,
		"aborts a rollback, which may leave a mixture of old and new blocks")
	RouteGetSnapshotQuota = declare[ByName, SnapshotUsage]("GET", PathVolumes+"/{name}/snapshot-quota", ForReadersAndTenants,
		watched, "")
	RouteSetSnapshotQuota = declare[Named[SnapshotQuota], SnapshotUsage]("POST", PathVolumes+"/{name}/snapshot-quota", ForOperators,
		routine, "")
)

// SnapshotQuery selects snapshots.
type SnapshotQuery struct {
	// Volume selects the snapshots of one volume.
	Volume string `query:"volume"`
	// Selector selects snapshots by their labels.
	Selector Selector `query:"selector"`
}

// RollbackQuery names the rollback to preview.
type RollbackQuery struct {
	Volume string `path:"volume"`
	Name   string `path:"name"`
	// Together previews the rollback of all volumes that the snapshot covers.
	Together bool `query:"together"`
}

// The reasons of errors that concern snapshots.
const (
	ReasonHasSnapshots Reason = "has_snapshots" // the request would destroy snapshots
	ReasonNoSpace      Reason = "no_space"      // a node has too little free space
)

// The kinds of tasks that concern snapshots.
const (
	TaskRollback     TaskKind = "rollback"      // restores a volume to one of its snapshots
	TaskSnapshotCopy TaskKind = "snapshot-copy" // copies snapshots to a replica that is missing them
)

// SnapshotState is the state of a Snapshot.
type SnapshotState string

// The states of a snapshot.
const (
	SnapshotCreating SnapshotState = "creating"
	SnapshotReady    SnapshotState = "ready"
	SnapshotLost     SnapshotState = "lost" // no replica has its data; the record stays until it is removed
)

// Snapshot is the read-only contents of one volume at a point in time.
type Snapshot struct {
	// ID is unique among the snapshots of the volume, and is never reused.
	ID         string        `json:"id"`
	Name       string        `json:"name"`
	Volume     string        `json:"volume"`
	VolumeUUID string        `json:"volume_uuid"`
	Tenant     string        `json:"tenant,omitempty"`
	State      SnapshotState `json:"state"`
	// Cause explains why the snapshot is lost.
	Cause string `json:"cause,omitempty"`
	// Purpose is "manual", "schedule", "rollback" (the state before a rollback), "backup", "copy"
	// (the source of a clone or an export) or "sync" (a replica is copying older snapshots).
	Purpose string `json:"purpose"`
	// By names the schedule, service or backup destination that the snapshot belongs to.
	By      string    `json:"by,omitempty"`
	Labels  Labels    `json:"labels,omitempty"`
	Created time.Time `json:"created"`
	// Size is the size that the volume had, in bytes.
	Size int64 `json:"size"`
	// Used is the disk space on one replica for the blocks that were overwritten between this
	// snapshot and the next one. It is 0 without quorum.
	Used int64 `json:"used"`
	// Hold is how long the volume's writes were held to take the snapshot.
	Hold time.Duration `json:"hold_ns,omitempty"`
	// Group names all volumes that the snapshot covers, if there are several.
	Group []string `json:"group,omitempty"`
	// Nodes lists the replicas that have the snapshot, and Missing lists the other replicas.
	Nodes   []string `json:"nodes"`
	Missing []string `json:"missing,omitempty"`
	// Damaged lists the nodes on which some blocks of the snapshot are unreadable.
	Damaged []string `json:"damaged,omitempty"`
	// Clones names the volumes that read from the snapshot.
	Clones []string `json:"clones,omitempty"`
	// RollbackAborted is set on the undo snapshot of the volume's most recently aborted rollback.
	RollbackAborted bool `json:"rollback_aborted,omitempty"`
	// Consistent is set if the volume's filesystems were frozen while the snapshot was taken. For a
	// service, its databases were also locked.
	Consistent bool `json:"consistent,omitempty"`
	// Held is set while an administrator forbids the eviction and the removal of the snapshot.
	Held bool `json:"held,omitempty"`
}

// SnapshotCreate takes a snapshot of one or several volumes at the same point in their writes.
type SnapshotCreate struct {
	Volumes []string `json:"volumes" audit:"show"` // names or UUIDs
	Name    string   `json:"name" audit:"show"`
	Labels  Labels   `json:"labels,omitempty" audit:"show"`
	// RequestID makes a repeated request return the first result.
	RequestID string `json:"request_id,omitempty" audit:"show"`
	// IfNotExists accepts an existing snapshot that has this name and covers the same volumes.
	IfNotExists bool `json:"if_not_exists,omitempty"`
}

// SnapshotGroup has one snapshot for each volume of a request, in the order of the request.
type SnapshotGroup struct {
	Snapshots []Snapshot `json:"snapshots"`
	Warning   string     `json:"warning,omitempty"`
}

// NoSnapshotQuota is the snapshot quota that sets no limit.
const NoSnapshotQuota = -1

// SnapshotQuota limits the disk space of a volume's snapshots on each replica.
type SnapshotQuota struct {
	// Bytes is the limit. -1 removes the limit, and so does 0, which selects the default.
	Bytes int64 `json:"bytes"`
	// Force accepts a limit below the current usage, which evicts snapshots. It requires an
	// administrator.
	Force bool `json:"force,omitempty"`
}

// SnapshotUsage describes the disk space of a volume's snapshots.
type SnapshotUsage struct {
	Volume string `json:"volume"`
	Count  int    `json:"count"`
	// Used is the highest usage of any replica, in bytes. It is 0 without quorum.
	Used int64 `json:"used"`
	// Quota is the limit in bytes, or -1 if there is none.
	Quota int64 `json:"quota"`
	// Default is set if the volume has the default setting, which is no limit.
	Default bool `json:"default,omitempty"`
}

// SnapshotRollback restores a volume to a snapshot. It replaces an unfinished rollback.
type SnapshotRollback struct {
	RequestID string `json:"request_id,omitempty" audit:"show"`
	// UndoName is the name of the snapshot that is taken first. The default contains the time.
	UndoName string `json:"undo_name,omitempty" audit:"show"`
	// Force overrides the obstacles of the plan. It requires an administrator.
	Force bool `json:"force,omitempty"`
	// Together rolls back all volumes that the snapshot covers, or none of them.
	Together bool `json:"together,omitempty"`
}

// SnapshotRollbackPlan previews a rollback.
type SnapshotRollbackPlan struct {
	Snapshot Snapshot `json:"snapshot"`
	// Space estimates the disk space that the undo snapshot needs on each replica, in bytes.
	Space int64 `json:"space"`
	// Obstacles has the reasons for which the rollback is refused unless it is forced.
	Obstacles []Error  `json:"obstacles,omitempty"`
	Warnings  []string `json:"warnings,omitempty"`
}

// VolumeRollback is an unfinished rollback. Hosts cannot access the volume until it has ended.
type VolumeRollback struct {
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot"`
	// Undo is the name of the snapshot with the previous contents. UndoID is that snapshot's ID, and
	// also identifies the rollback.
	Undo   string    `json:"undo"`
	UndoID string    `json:"undo_id"`
	Began  time.Time `json:"began"`
	// Done and Size are the progress in bytes. Size is 0 until the primary has reported it.
	Done int64 `json:"done,omitempty"`
	Size int64 `json:"size,omitempty"`
	// Why explains why the rollback makes no progress.
	Why string `json:"why,omitempty"`
	// Paused is set if the rollback does not continue until a user resumes, replaces or aborts it.
	Paused bool `json:"paused,omitempty"`
}

// JobSnapshot is the kind of job that takes snapshots.
const JobSnapshot = "snapshot"

// NoTenant is the value of SnapshotJob.Tenant that selects the volumes without a tenant.
const NoTenant = "-"

// SnapshotJob takes snapshots of volumes, and removes its own older snapshots.
type SnapshotJob struct {
	// Volumes has the names or UUIDs of the volumes, and Selector selects volumes by their labels at
	// each run. If both are empty, each run covers all volumes that can have snapshots.
	Volumes  []string `json:"volumes,omitempty" audit:"show"`
	Selector string   `json:"selector,omitempty" audit:"show"`
	// Tenant limits a schedule that names no volumes to the volumes of that tenant. Its default for a
	// new schedule with a selector is NoTenant. Empty means every owner.
	Tenant string `json:"tenant,omitempty" audit:"show"`
	// Together takes the snapshots of all named volumes at the same point. If the schedule names no
	// volumes, it does so separately for each owner.
	Together bool `json:"together,omitempty"`
	ScheduledService
	// Keep is the number of most recent snapshots that each volume keeps. 0 selects the default.
	Keep int `json:"keep,omitempty"`
	// KeepDaily, KeepWeekly and KeepMonthly also keep the last snapshot of that many days, weeks and
	// months. Periods without a snapshot do not count.
	KeepDaily   int `json:"keep_daily,omitempty"`
	KeepWeekly  int `json:"keep_weekly,omitempty"`
	KeepMonthly int `json:"keep_monthly,omitempty"`
	// KeepHourly and KeepYearly do the same for hours and years.
	KeepHourly int `json:"keep_hourly,omitempty"`
	KeepYearly int `json:"keep_yearly,omitempty"`
}
