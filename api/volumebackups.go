package api

import "time"

// Paths for backups of volumes. The backups in a repository are below the repository's path.
const (
	PathRepositories = "/v1/backup-repositories"
	PathBackupJobs   = "/v1/backup-jobs"
)

const (
	pathRepository = PathRepositories + "/{name}"
	pathBackup     = pathRepository + "/backups/{id}"
	textStartsJob  = "starts a job, and does not wait for it"
)

// These are the routes for the backups of volumes.
var (
	RouteListRepositories = declare[None, List[Repository]]("GET", PathRepositories, ForReaders, watched, "")
	RouteAddRepository    = declare[RepositoryAdd, Repository]("POST", PathRepositories, ForAdmins, privileged,
		"opens the repository at the location, or creates one if there is none")
	RouteGetRepository    = declare[ByName, Repository]("GET", pathRepository, ForReaders, view, "")
	RouteRemoveRepository = declare[ByName, Done]("DELETE", pathRepository, ForAdmins, destructive,
		"the backups stay at the location")
	RouteListBackups = declare[ByName, List[Backup]]("GET", pathRepository+"/backups", ForReaders, view,
		"reads the repository, and lists the oldest backup first")
	RouteCreateBackup = declare[Named[BackupCreate], BackupJob]("POST", pathRepository+"/backups", ForOperators, routine,
		textStartsJob)
	RouteGetBackup    = declare[OfBackup[None], Backup]("GET", pathBackup, ForReaders, view, "")
	RouteVerifyBackup = declare[OfBackup[BackupVerify], BackupJob]("POST", pathBackup+"/verify", ForOperators, routine,
		textStartsJob)
	RouteRestoreBackup = declare[OfBackup[BackupRestore], BackupJob]("POST", pathBackup+"/restore", ForOperators, routine,
		textStartsJob)
	RouteRemoveBackup = declare[OfBackup[BackupRemove], BackupJob]("POST", pathBackup+"/remove", ForAdmins,
		destructive.confirm(ConfirmID), textStartsJob)
	RouteListBackupJobs = declare[None, List[BackupJob]]("GET", PathBackupJobs, ForReaders, watched,
		"lists the unfinished and the recent jobs")
	RouteGetBackupJob  = declare[ByID, BackupJob]("GET", PathBackupJobs+"/{id}", ForReaders, watched, "")
	RouteStopBackupJob = declare[ByID, BackupJob]("POST", PathBackupJobs+"/{id}/stop", ForOperators, routine,
		"does not wait until the job has stopped; a restore in place requires an administrator")
)

// RepositoryAdd makes a backup repository known to the cluster.
type RepositoryAdd struct {
	Name string `json:"name" audit:"show"`
	// Location is the absolute path of a directory, or https://HOST[:PORT]/BUCKET[/PREFIX] for S3.
	Location string `json:"location" audit:"address"`
	// Nodes lists the storage nodes that access the repository. If it is empty, all of them do.
	Nodes []string `json:"nodes,omitempty" audit:"show"`
	// AccessKey and SecretKey are required for S3.
	AccessKey string `json:"access_key,omitempty"`
	SecretKey string `json:"secret_key,omitempty"`
	// Region is the bucket's region. If it is empty, the server is queried for it.
	Region string `json:"region,omitempty" audit:"show"`
	// CA has the PEM certificates that are trusted instead of the system's certificates.
	CA string `json:"ca,omitempty" maxlen:"65536"`
	// SessionToken is the token of temporary keys.
	SessionToken string `json:"session_token,omitempty" maxlen:"16384"`
	// Proxy is the HTTP proxy for all requests to S3, as http[s]://HOST[:PORT].
	Proxy string `json:"proxy,omitempty" audit:"address"`
	// VirtualHosted sends the requests to BUCKET.HOST. Location still has the bucket in its path.
	VirtualHosted bool `json:"virtual_hosted,omitempty"`
	// Passphrase encrypts a new repository, or opens an existing encrypted repository.
	Passphrase string `json:"passphrase,omitempty"`
	// Existing refuses a location that has no repository, instead of creating one.
	Existing bool `json:"existing,omitempty"`
	// Replace changes the settings of a known repository. It needs no passphrase.
	Replace bool `json:"replace,omitempty"`
}

// Repository is a directory or a prefix in an S3 bucket that holds backups of volumes.
type Repository struct {
	Name      string   `json:"name"`
	UUID      string   `json:"uuid"`
	Location  string   `json:"location"`
	Region    string   `json:"region,omitempty"`
	Nodes     []string `json:"nodes,omitempty"` // empty means all storage nodes
	Encrypted bool     `json:"encrypted"`
	// Proxy and VirtualHosted are the settings of RepositoryAdd.
	Proxy         string `json:"proxy,omitempty"`
	VirtualHosted bool   `json:"virtual_hosted,omitempty"`
	// Created is set in the response to RepositoryAdd if the location had no repository before.
	Created bool `json:"created,omitempty"`
	// Changed is set only in the response to an edit.
	Changed *bool `json:"changed,omitempty"`
}

// BackupState is the state of a Backup.
type BackupState string

// The states of a backup.
const (
	BackupComplete   BackupState = "complete"   // no damage is known
	BackupIncomplete BackupState = "incomplete" // being written or removed, or abandoned
	BackupDamaged    BackupState = "damaged"    // has a damaged object, or depends on a backup that has one
)

// Backup is a backup of a volume. If its manifest is missing or unreadable, only ID, Repository, State
// and Why are set.
type Backup struct {
	ID         string      `json:"id"`
	Repository string      `json:"repository"`
	State      BackupState `json:"state"`
	Why        string      `json:"why,omitempty"` // names the damage
	// Parent is the backup that an incremental backup depends on. It is empty for a full backup.
	Parent string `json:"parent,omitempty"`
	// Time is when the snapshot was taken.
	Time time.Time `json:"time,omitzero"`
	// Volume is the name that the volume had, and Cluster is the UUID of its cluster.
	Volume     string `json:"volume,omitempty"`
	VolumeUUID string `json:"volume_uuid,omitempty"`
	Cluster    string `json:"cluster,omitempty"`
	Schedule   string `json:"schedule,omitempty"`
	// Size is the volume's size, and Stored is the space of this backup without its parents, in bytes.
	Size   int64 `json:"size"`
	Stored int64 `json:"stored"`
	// Replicas is the number of replicas that the volume had.
	Replicas int `json:"replicas,omitempty"`
	// VolumeEncrypted reports that the volume was encrypted, so that a restored volume is too.
	VolumeEncrypted bool `json:"volume_encrypted,omitempty"`
	// IdentityUUID is the UUID that hosts read from the volume, if a restore in place has made it differ from VolumeUUID.
	IdentityUUID string `json:"identity_uuid,omitempty"`
}

// BackupOptions holds the parameters that all jobs that transfer data share.
type BackupOptions struct {
	// Rate limits the traffic with the repository, in bytes per second. 0 means no limit.
	Rate int64 `json:"rate,omitempty"`
	// RequestID makes the request idempotent.
	RequestID string `json:"request_id,omitempty" audit:"show"`
}

// BackupCreate backs up a volume. The backup is incremental if that is possible.
type BackupCreate struct {
	Volume string `json:"volume" audit:"show"`
	// Snapshot names an existing snapshot to back up. If it is empty, the job takes a snapshot.
	Snapshot string `json:"snapshot,omitempty" audit:"show"`
	Full     bool   `json:"full,omitempty"`
	// Verify reads the new backup back, without its parents.
	Verify bool `json:"verify,omitempty"`
	BackupOptions
}

// BackupVerify reads and checks everything that a restore of the backup needs.
type BackupVerify struct {
	BackupOptions
}

// BackupRestore restores a backup into a new volume, which hosts cannot use until it is complete.
type BackupRestore struct {
	// Volume is the name of the new volume.
	Volume string `json:"volume" audit:"show"`
	// Replicas is the number of replicas. 0 selects the number of Nodes, or else the original number.
	Replicas int `json:"replicas,omitempty"`
	// Nodes lists the nodes of the replicas. If it is empty, the cluster chooses.
	Nodes []string `json:"nodes,omitempty" audit:"show"`
	// Encrypted encrypts the new volume even if the original volume was not encrypted.
	Encrypted bool `json:"encrypted,omitempty"`
	// Tenant gets the volume, and requires the admin role. The default is the original's tenant, if Volume is
	// one of its names.
	Tenant string `json:"tenant,omitempty" audit:"show"`
	// SkipDamaged continues past damaged and missing objects. If data is lost, the job lists the ranges, and
	// hosts cannot use the volume until it is accepted.
	SkipDamaged bool `json:"skip_damaged,omitempty"`
	BackupOptions
}

// BackupRemove deletes a backup from its repository.
type BackupRemove struct {
	// Dependents also deletes the incremental backups that depend on the backup.
	Dependents bool `json:"dependents,omitempty"`
	// OtherCluster permits deleting the newest backup that another cluster has written of a volume.
	OtherCluster bool `json:"other_cluster,omitempty"`
}

// The kinds of tasks that a BackupJob can be.
const (
	TaskBackup        TaskKind = "backup"         // writes a backup of a volume
	TaskBackupVerify  TaskKind = "backup-verify"  // checks a backup
	TaskBackupRestore TaskKind = "backup-restore" // fills a new volume from a backup
	TaskBackupRemove  TaskKind = "backup-remove"  // deletes backups
)

// BackupJob is an operation on a repository. A job that is interrupted waits and then continues.
type BackupJob struct {
	ID         string    `json:"id"`
	Kind       TaskKind  `json:"kind"`
	State      TaskState `json:"state"`
	Repository string    `json:"repository"`
	// Volume is the volume that is backed up or restored, or whose backup is verified or removed.
	Volume string `json:"volume,omitempty"`
	// Backup is the ID of the backup. A new backup gets its ID when its snapshot has been taken.
	Backup string `json:"backup,omitempty"`
	// Node is the node that does the work.
	Node string `json:"node,omitempty"`
	// Why explains what the job is waiting for or why it failed, and Next suggests a fix.
	Why  string `json:"why,omitempty"`
	Next string `json:"next,omitempty"`
	// Result describes what a successful job has done.
	Result string `json:"result,omitempty"`
	// Loss describes the data that a restore with SkipDamaged could not read.
	Loss *BackupLoss `json:"loss,omitempty"`
	// Done and Size are the progress in bytes, and Rate is the speed in bytes per second.
	Done int64 `json:"done,omitempty"`
	Size int64 `json:"size,omitempty"`
	Rate int64 `json:"rate,omitempty"`
	// Resumed is the part of Done that the last attempt took over from earlier attempts.
	Resumed int64     `json:"resumed,omitempty"`
	Began   time.Time `json:"began"`
	Ended   time.Time `json:"ended,omitzero"`
	Warning string    `json:"warning,omitempty"` // only in the response to a change
}

// JobBackup is the kind of job of a schedule that has a BackupSchedule.
const JobBackup = "backup"

// BackupSchedule backs up volumes one after another, and then deletes their expired backups.
type BackupSchedule struct {
	Repository string `json:"repository" audit:"show"`
	// Volumes has the names or UUIDs of the volumes. If it is empty, each run covers all volumes.
	Volumes []string `json:"volumes,omitempty" audit:"show"`
	ScheduledService
	// Together backs up all named volumes from one snapshot. If the schedule names no volumes, it does so
	// separately for each owner. The volumes of one service always share a snapshot.
	Together bool `json:"together,omitempty"`
	// Keep is the number of this schedule's newest backups that are kept for each volume, together
	// with the backups that they depend on. 0 selects the default.
	Keep int `json:"keep,omitempty"`
	// KeepDaily, KeepWeekly and KeepMonthly also keep the last backup of that many days, weeks and
	// months. Periods without a backup do not count.
	KeepDaily   int `json:"keep_daily,omitempty"`
	KeepWeekly  int `json:"keep_weekly,omitempty"`
	KeepMonthly int `json:"keep_monthly,omitempty"`
	// KeepHourly and KeepYearly do the same for hours and years.
	KeepHourly int `json:"keep_hourly,omitempty"`
	KeepYearly int `json:"keep_yearly,omitempty"`
	// FullEvery is the number of backups after which the next is a full backup. 0 selects the default.
	FullEvery int `json:"full_every,omitempty"`
	// Verify reads each new backup back before older backups are deleted.
	Verify bool `json:"verify,omitempty"`
	// NoSave keeps the cluster's configuration and secrets out of the repository. It needs cluster format 5.
	NoSave bool `json:"no_save,omitempty"`
	// Rate limits the traffic with the repository, in bytes per second. 0 means no limit.
	Rate int64 `json:"rate,omitempty"`
}
