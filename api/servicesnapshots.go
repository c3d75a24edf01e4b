package api

import "time"

// RouteSnapshotService takes a snapshot of a service.
var RouteSnapshotService = declare[Named[ServiceSnapshot], SnapshotGroup]("POST", PathServices+"/{name}/snapshot", ForOperators,
	routine,
	"locks the databases and freezes the filesystems of a running service, and takes a snapshot of its volumes")

// The values of ServiceSnapshot.MaxFreeze.
const (
	ShortestFreeze = time.Second
	DefaultFreeze  = 10 * time.Second
	LongestFreeze  = 45 * time.Second
)

// ServiceSnapshot takes a consistent snapshot of all volumes of a service.
type ServiceSnapshot struct {
	// Name defaults to the name of the service, followed by the time.
	Name   string `json:"name,omitempty" audit:"show"`
	Labels Labels `json:"labels,omitempty" audit:"show"`
	// MaxFreeze is the time after which the service writes again even if the snapshot is not
	// complete. The request then fails. It must be 1 to 45 seconds, and 0 means 10 seconds.
	MaxFreeze time.Duration `json:"max_freeze_ns,omitempty"`
	// RequestID makes a repeated request return the first result.
	RequestID string `json:"request_id,omitempty" audit:"show"`
}

// ScheduledService makes a schedule cover the volumes of a service, with a consistent snapshot.
type ScheduledService struct {
	// Service names the service. A schedule with a service selects no volumes in any other way.
	Service string `json:"service,omitempty" audit:"show"`
	// MaxFreeze has the same meaning as in ServiceSnapshot.
	MaxFreeze time.Duration `json:"max_freeze_ns,omitempty"`
}
