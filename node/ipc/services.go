package ipc

import "github.com/blockhouse-san/blockhouse/membership/fsm/service"

// ServiceReport is the request with which the services worker reports the local state of a service.
// The body is a ServiceReportBody.
const ServiceReport = "service.report"

// ServiceReportBody is the body of ServiceReport. The leader fills in the node and the time.
type ServiceReportBody struct {
	Report service.Report `json:"report"`
}

// ServiceDatabase is the request with which the services worker records a database before its
// server starts. The body is a service.RecordDatabase, whose node the leader fills in.
const ServiceDatabase = "service.database"

// ServiceSpace is the part of the services worker's report from which control exports metrics.
type ServiceSpace struct {
	// Filesystems has the results of the last check of each service that runs on the node.
	Filesystems map[string][]FilesystemSpace `json:"filesystems,omitempty"`
}

// FilesystemSpace has the size of a service's filesystem and the part that users other than root can
// still fill, in bytes.
type FilesystemSpace struct {
	Directory string `json:"directory"`
	Size      int64  `json:"size"`
	Free      int64  `json:"free"`
}

// ServiceAttempts is a part of the services worker's report that control passes on to the leader.
type ServiceAttempts struct {
	// FailedAttempts counts, by service, the checks and stops that have failed since the service was started.
	FailedAttempts map[string]int `json:"failed_attempts,omitempty"`
}

// ServiceWarnings is the part of the services worker's report that control passes on to the leader.
type ServiceWarnings struct {
	// Warnings describes, by service, a condition that is not a failure yet.
	Warnings map[string]string `json:"warnings,omitempty"`
}
