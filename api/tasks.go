package api

import "time"

// PathTasks is the path of the cluster's long-running operations.
const PathTasks = "/v1/tasks"

// RouteListTasks lists the long-running operations.
var RouteListTasks = declare[None, List[Task]]("GET", PathTasks, ForReaders, watched,
	"lists the long-running operations, unfinished ones first; without quorum, scrubs and verifications are missing")

// These routes identify a task by its ID, whose slashes are escaped in the path.
var (
	RouteGetTask = declare[ByID, Task]("GET", PathTasks+"/{id}", ForReaders, view.strictQuery(),
		"also finds the recent backup jobs and exports; a task that is not found may have succeeded or failed")
	// Browsers use the routes of the kinds, which have their own confirmations.
	RouteStopTask = declare[ByID, Done]("POST", PathTasks+"/{id}/stop", ForOperators, shellOnly.strictQuery(),
		"needs the right for the route that stops the task, and refuses a kind that cannot be stopped")
)

// TaskKind identifies what a Task does. Kinds are only ever appended.
type TaskKind string

// The kinds of tasks.
const (
	TaskResync      TaskKind = "resync"       // brings a replica in sync
	TaskScrub       TaskKind = "scrub"        // verifies the checksums of a volume
	TaskVerify      TaskKind = "verify"       // compares the replicas of a volume
	TaskResize      TaskKind = "resize"       // grows the replicas of a volume
	TaskHandover    TaskKind = "handover"     // moves the primary of a volume
	TaskRebalance   TaskKind = "rebalance"    // spreads replicas and primaries over the nodes
	TaskEvacuation  TaskKind = "evacuation"   // moves all replicas off a node
	TaskFilesystem  TaskKind = "filesystem"   // creates, formats, grows, mounts, unmounts or removes a filesystem
	TaskKeyRotation TaskKind = "key-rotation" // replaces the cluster's keys
)

// TaskState is the state of a Task.
type TaskState string

// The states of a task.
const (
	TaskRunning TaskState = "running"
	TaskWaiting TaskState = "waiting" // makes no progress until the cause in Task.Why is resolved
	TaskUnknown TaskState = "unknown" // unfinished, but its progress cannot be determined without quorum
	TaskDone    TaskState = "done"
	TaskStopped TaskState = "stopped"
	TaskFailed  TaskState = "failed"
)

// Finished reports whether a task in this state has ended.
func (s TaskState) Finished() bool { return s == TaskDone || s == TaskStopped || s == TaskFailed }

// Task is a long-running operation. Tasks are derived from the state of their objects, so most
// disappear when they finish. The latest scrub and verification of each volume, the latest
// rebalance and the latest key rotation stay in the list.
type Task struct {
	// ID stays the same while the task runs, for example "resync/db/n3".
	ID    string    `json:"id"`
	Kind  TaskKind  `json:"kind"`
	State TaskState `json:"state"`
	// Object is "volume", "node", "filesystem" or "cluster". Name is the object's name, and is empty
	// for the cluster.
	Object string `json:"object"`
	Name   string `json:"name,omitempty"`
	// Node is the node that receives the data or does the work, if there is only one.
	Node string `json:"node,omitempty"`
	// What describes the task, for example "resync the replica of volume db on n3".
	What string `json:"what"`
	// Why explains what the task is waiting for, why it failed, or what damage it found.
	Why string `json:"why,omitempty"`
	// Done and Size are the progress in bytes. Size is 0 if the progress is not measured.
	Done int64 `json:"done,omitempty"`
	Size int64 `json:"size,omitempty"`
	// Rate is the speed in bytes per second, and ETA is the estimated remaining time.
	Rate int64         `json:"rate,omitempty"`
	ETA  time.Duration `json:"eta_ns,omitempty"`
	// Began and Ended are missing if the cluster does not record them for this kind of task.
	Began time.Time `json:"began,omitzero"`
	Ended time.Time `json:"ended,omitzero"`
	// Command shows the details of the task, and Stop stops it. Stop is empty for most kinds.
	Command string `json:"command,omitempty"`
	Stop    string `json:"stop,omitempty"`
	// CommandAction and StopAction are Command and Stop as data. Release 0.3.0 and older omit them.
	CommandAction PackedAction `json:"command_action,omitempty"`
	StopAction    PackedAction `json:"stop_action,omitempty"`
}
