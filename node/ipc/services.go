package ipc

import "github.com/blockhouse-san/blockhouse/membership/fsm/service"

// ServiceReport is the request with which the services worker reports the local state of a service.
// The body is a ServiceReportBody.
const ServiceReport = "service.report"

// ServiceReportBody is the body of ServiceReport. The leader fills in the node and the time.
type ServiceReportBody struct {
	Report service.Report `json:"report"`
}

// ServiceWarnings is the part of the services worker's report that control passes on to the leader.
type ServiceWarnings struct {
	// Warnings describes, by service, a condition that is not a failure yet.
	Warnings map[string]string `json:"warnings,omitempty"`
}
