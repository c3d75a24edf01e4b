package api

import "time"

// PathSchedules is the path of the schedules.
const PathSchedules = "/v1/schedules"

const textSaves = "a schedule of saves or backups requires an administrator"

// These are the routes for schedules.
var (
	RouteListSchedules  = declare[None, List[Schedule]]("GET", PathSchedules, ForReaders, watched, "")
	RouteCreateSchedule = declare[ScheduleCreate, Schedule]("POST", PathSchedules, ForOperators, privileged, textSaves)
	RouteGetSchedule    = declare[ByName, Schedule]("GET", PathSchedules+"/{name}", ForReaders, watched, "")
	RouteRemoveSchedule = declare[ByName, Done]("DELETE", PathSchedules+"/{name}", ForOperators, destructive, textSaves)
	RouteRunSchedule    = declare[ByName, Schedule]("POST", PathSchedules+"/{name}/run", ForOperators, routine,
		"starts a run unless one is in progress, and does not wait for it; "+textSaves)
	RouteStopSchedule = declare[ByName, Done]("POST", PathSchedules+"/{name}/stop", ForOperators, routine,
		"stops the current run; "+textSaves)
)

// The kinds of job that a schedule can run.
const (
	JobScrub = "scrub"
	JobSave  = "save"
)

// ScheduleJob holds the parameters of a schedule's job. Exactly one field is set.
type ScheduleJob struct {
	Snapshot *SnapshotJob    `json:"snapshot,omitempty"`
	Backup   *BackupSchedule `json:"backup,omitempty"`

	Scrub *ScrubJob `json:"scrub,omitempty"`
	Save  *SaveJob  `json:"save,omitempty"`
}

// ScrubJob scrubs volumes. It compares the replicas of a volume that has no checksums.
type ScrubJob struct {
	// Volumes has the names or UUIDs of the volumes. If it is empty, each run covers all volumes.
	Volumes []string `json:"volumes,omitempty" audit:"show"`
	// Parallel is the number of volumes that are scrubbed at a time. 0 selects the default.
	Parallel int `json:"parallel,omitempty"`
	// Rate limits each volume's scrub, in bytes per second. 0 means no limit.
	Rate int64 `json:"rate,omitempty"`
}

// SaveJob makes nodes save the cluster's configuration, each to a directory of its own machine.
type SaveJob struct {
	Directory string `json:"directory" audit:"show"`
	// PassphraseFile is the path of the file that has the passphrase on each of the nodes.
	PassphraseFile string `json:"passphrase_file" audit:"show"`
	// Keep is the number of files that each node keeps. 0 selects the default.
	Keep int `json:"keep,omitempty"`
	// Nodes lists the nodes that save. If it is empty, all voters save, except witnesses.
	Nodes []string `json:"nodes,omitempty" audit:"show"`
}

// ScheduleCreate adds a schedule. Repeating the request with the same values has no effect.
type ScheduleCreate struct {
	Name string `json:"name" audit:"show"`
	// When is a cron expression or a plain form such as "daily 02:30".
	When string `json:"when" audit:"show"`
	// TimeZone is the IANA name of the time zone of When. Empty means UTC.
	TimeZone string `json:"time_zone,omitempty" audit:"show"`
	ScheduleJob
}

// Schedule is a job that the cluster runs regularly.
type Schedule struct {
	Name     string `json:"name"`
	Job      string `json:"job"` // JobSnapshot, JobBackup, JobScrub or JobSave
	When     string `json:"when"`
	TimeZone string `json:"time_zone"`
	// RunsAs is set if release 0.3.0 has stored When with a meaning that it no longer has. It is the
	// expression that describes the times of the runs today.
	RunsAs string `json:"runs_as,omitempty"`
	ScheduleJob
	// Next is the time at which the next run is due.
	Next time.Time `json:"next"`
	// Runs has the most recent runs, newest first. Only the first run can be in progress.
	Runs    []ScheduleRun `json:"runs"`
	Warning string        `json:"warning,omitempty"` // only in the response to a change
	// Changed is set only in the response to a creation or an edit.
	Changed *bool `json:"changed,omitempty"`
}

// RunState is the state of a run, or the result for one of its volumes or nodes.
type RunState string

// The values of RunState. Only items are RunSkipped or RunDamaged, and only runs are RunStopped.
const (
	RunRunning RunState = "running"
	RunOK      RunState = "ok"
	RunFailed  RunState = "failed"
	RunStopped RunState = "stopped"
	RunSkipped RunState = "skipped"
	RunDamaged RunState = "damaged" // the scrub was completed, and found damage
)

// ScheduleRun is one run of a schedule.
type ScheduleRun struct {
	Number uint64   `json:"number"` // counts the runs of the schedule, from 1
	State  RunState `json:"state"`
	// Due is the time for which the run was scheduled. It is omitted if a user started the run.
	Due   time.Time `json:"due,omitzero"`
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended,omitzero"`
	// Total is the number of volumes or nodes that the run covers. Done, Skipped and Failed count
	// those that are finished, and Damaged counts those in Done that had damage.
	Total   int `json:"total"`
	Done    int `json:"done"`
	Skipped int `json:"skipped"`
	Failed  int `json:"failed"`
	Damaged int `json:"damaged,omitempty"`
	// Items has the results of up to 50 volumes or nodes, the worst first. Only the two most recent
	// runs keep their items.
	Items []RunItem `json:"items,omitempty"`
}

// RunItem is the result of a run for one volume or node.
type RunItem struct {
	Name  string   `json:"name"`
	State RunState `json:"state"`
	// Detail is the cause of a result other than RunOK, or the path of a saved file.
	Detail string `json:"detail,omitempty"`
	Next   string `json:"next,omitempty"` // suggested fix
}
