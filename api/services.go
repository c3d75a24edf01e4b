package api

import "time"

// PathServices is the path of the cluster's HA services.
const PathServices = "/v1/services"

// PathServiceLock is the path of the lock that prevents services from starting on any node.
const PathServiceLock = "/v1/service-lock"

// PathServicePlan is the path that simulates service placement after a hypothetical event.
const PathServicePlan = "/v1/service-plan"

// PathServiceCheck is the path that validates a new service without creating it.
const PathServiceCheck = "/v1/service-check"

// PathServiceEvacuation is the path that stops the services of the receiving node before it shuts
// down.
const PathServiceEvacuation = "/v1/service-evacuation"

// These are the routes for services.
var (
	RouteListServices = declare[None, List[Service]]("GET", PathServices, ForReaders, watched, "")
	RouteGetService   = declare[ByName, Service]("GET", PathServices+"/{name}", ForReaders, watched, "")
	RouteAddService   = declare[ServiceAdd, Service]("POST", PathServices, ForAdmins, privileged.largeBody(), "")
	RouteCheckService = declare[ServiceAdd, Done]("POST", PathServiceCheck, ForAdmins, routine.largeBody(),
		"changes nothing; checks the name, parameters and packages of a service whose volumes may not exist yet")
	RouteChangeService = declare[Named[ServiceChange], Service]("POST", PathServices+"/{name}", ForOperators, routine,
		"returns when the change is recorded; GET reports the progress")
	RouteEditService = declare[Named[ServiceEdit], Service]("POST", PathServices+"/{name}/edit", ForAdmins, privileged.largeBody(),
		"returns when the edit is recorded; the service has `editing` until its node has applied it")
	RouteRemoveService = declare[ByName, Done]("DELETE", PathServices+"/{name}", ForAdmins, destructive,
		"the service must be disabled and stopped")
	RouteReleaseService = declare[Named[ServiceRelease], Service]("POST", PathServices+"/{name}/release", ForAdmins,
		privileged, "confirms manually that no part of the service is running on the lost node")
	RouteGetServiceLock = declare[None, ServiceLock]("GET", PathServiceLock, ForReaders, watched, "")
	RouteSetServiceLock = declare[ServiceLock, ServiceLock]("POST", PathServiceLock, ForOperators, routine, "")
	RouteSetStandby     = declare[Named[NodeStandby], Done]("POST", PathNodes+"/{name}/standby", ForOperators, routine,
		"a node in standby moves its services to other nodes and accepts no new ones")
	RouteEvacuateServices = declare[ServiceEvacuation, ServiceEvacuation]("POST", PathServiceEvacuation, ForRoot,
		shellOnly.audit(AuditDenials), "repeat the request until no service is waiting")
	RoutePlanServices = declare[ServicePlanQuery, List[ServicePlan]]("GET", PathServicePlan, ForReaders, watched,
		`?if= simulates conditions, separated by commas: "n1 down", "n1 standby", "n1 up" or "locked"; `+
			"the default is the current state")
)

// ServicePlanQuery describes the situation for which the placement of services is planned.
type ServicePlanQuery struct {
	// If lists the conditions to simulate, separated by commas.
	If string `query:"if,allowempty"`
}

// States of a service.
const (
	ServiceStarted  = "started"
	ServiceStarting = "starting"
	ServiceStopping = "stopping"
	ServiceFailed   = "failed"   // running but unhealthy
	ServiceStuck    = "stuck"    // its node could not stop it
	ServiceStopped  = "stopped"  // not assigned to a node; Why has the reason
	ServiceDisabled = "disabled" // by an operator, or because it failed
	ServiceLost     = "lost"     // its node is lost, and may still run it
)

// Service is an HA service. It runs on one node at a time and fails over when that node is lost.
type Service struct {
	Name  string `json:"name" yaml:"name"`
	State string `json:"state" yaml:"state"`
	Node  string `json:"node,omitempty" yaml:"node,omitempty"` // current node
	Last  string `json:"last,omitempty" yaml:"last,omitempty"` // previous node
	// Why explains why the service is not running, or not running where it should.
	Why       string            `json:"why,omitempty" yaml:"why,omitempty"`
	For       string            `json:"waits_for,omitempty" yaml:"waits_for,omitempty"`
	Next      string            `json:"next,omitempty" yaml:"next,omitempty"` // suggested command
	Frozen    bool              `json:"frozen,omitempty" yaml:"frozen,omitempty"`
	Resources []ServiceResource `json:"resources" yaml:"resources"` // in start order
	// Nodes lists the only nodes that may run the service, the best one first. An empty list allows
	// all hosts. If Policy.Prefer is set, the nodes are only preferred.
	Nodes    []string `json:"nodes,omitempty" yaml:"nodes,omitempty"`
	Failback bool     `json:"failback,omitempty" yaml:"failback,omitempty"` // it returns to a better node
	Failures []string `json:"failures,omitempty" yaml:"failures,omitempty"` // most recent failures, oldest first
	// Run identifies the current or most recent start of the service. Each start has its own
	// number.
	Run   uint64    `json:"run,omitempty" yaml:"run,omitempty"`
	Since time.Time `json:"since,omitzero" yaml:"since,omitempty"` // when its node last reported a change

	// Editing is true until the service's node has applied the last edit.
	Editing bool `json:"editing,omitempty" yaml:"editing,omitempty"`
	// Reverted explains why the cluster has undone the last edit. The next edit or start clears it.
	Reverted string `json:"reverted,omitempty" yaml:"reverted,omitempty"`
	// Warnings describe conditions that need attention although the service may run.
	Warnings []string `json:"warnings,omitempty" yaml:"warnings,omitempty"`
	// Policy has the settings that differ from the defaults.
	Policy ServicePolicy `json:"policy,omitzero" yaml:"policy,omitempty"`
	// Databases has the release series of the service's databases.
	Databases []ServiceDatabase `json:"databases,omitempty" yaml:"databases,omitempty"`
}

// Values of Service.For, which states what a service is waiting for.
const (
	ForNothing = "nothing"  // the action is in progress
	ForFence   = "fence"    // its last node is not confirmed as fenced yet
	ForPerson  = "person"   // an operator must confirm that it is not running
	ForStart   = "start"    // it was disabled
	ForThaw    = "unfreeze" // it is frozen
	ForUnlock  = "unlock"   // all services are locked
	ForOther   = "other"    // the service on which it depends
	ForNode    = "node"     // a node that can run it
	ForVolume  = "volume"   // no running node has an in-sync replica of its volume
)

// ServiceResource is one resource of a service.
type ServiceResource struct {
	Type   string            `json:"type" yaml:"type" audit:"show"` // ip, fs, script or ocf:PROVIDER:AGENT
	Name   string            `json:"name" yaml:"name" audit:"show"`
	Params map[string]string `json:"params,omitempty" yaml:"params,omitempty" maxlen:"65536"`
	// Secret names the parameters that are sealed and masked. A response has "***" as their value.
	// A request needs to list only those whose name does not show that they are secret.
	Secret []string `json:"secret,omitempty" yaml:"secret,omitempty"`
	// Timeouts has the timeouts that differ from the defaults of the type.
	Timeouts ServiceTimeouts `json:"timeouts,omitzero" yaml:"timeouts,omitempty"`
}

// ServiceAdd creates a service, which starts immediately unless Disabled is set.
type ServiceAdd struct {
	Name      string            `json:"name" audit:"show"`
	Resources []ServiceResource `json:"resources"`
	Nodes     []string          `json:"nodes,omitempty" audit:"show"`
	Failback  bool              `json:"failback,omitempty"`
	RequestID string            `json:"request_id,omitempty" audit:"show"` // makes the request idempotent
	// Settings are applied to the new service before it is stored.
	Settings ServiceEdit `json:"settings,omitzero"`
	// Disabled adds the service without starting it.
	Disabled bool `json:"disabled,omitempty"`
}

// ServiceChange changes the desired state of a service. Omitted fields keep their values.
type ServiceChange struct {
	Disabled *bool  `json:"disabled,omitempty"`        // false also clears its failures
	Frozen   *bool  `json:"frozen,omitempty"`          // the cluster takes no action on a frozen service
	To       string `json:"to,omitempty" audit:"show"` // node to move to, without a placement constraint
	Restart  bool   `json:"restart,omitempty"`
	Force    bool   `json:"force,omitempty"` // move the service even if the node is not ready for it
}

// ServiceRelease is an operator's manual confirmation that a service is not running on its lost
// node.
type ServiceRelease struct {
	Confirm  string `json:"confirm" audit:"show"` // name of the node that runs no part of the service
	Operator string `json:"operator" audit:"show"`
	Reason   string `json:"reason,omitempty" audit:"show"`
}

// ServiceLock controls whether services may start. Running services stay where they are.
type ServiceLock struct {
	APIVersion string    `json:"apiVersion,omitempty" yaml:"apiVersion" audit:"show"` // set in responses
	Locked     bool      `json:"locked" yaml:"locked"`
	By         string    `json:"by,omitempty" yaml:"by,omitempty" audit:"show"`
	Since      time.Time `json:"since,omitzero" yaml:"since,omitempty" audit:"show"`
}

// ServiceEvacuation starts or ends the evacuation of a node, and reports its progress.
type ServiceEvacuation struct {
	APIVersion string `json:"apiVersion,omitempty" audit:"show"`
	On         bool   `json:"on"`
	// Waiting names the services that have not stopped yet.
	Waiting []string `json:"waiting,omitempty" audit:"show"`
	// LimitNS is how long their stop timeouts allow them to take.
	LimitNS time.Duration `json:"limit_ns,omitempty"`
}

// NodeStandby excludes a node from service placement, or includes it again.
type NodeStandby struct {
	On bool `json:"on"`
}

// ServicePlan shows where a service runs now and where it would run after the event.
type ServicePlan struct {
	Service string `json:"service" yaml:"service"`
	Now     string `json:"now,omitempty" yaml:"now,omitempty"`   // node
	Then    string `json:"then,omitempty" yaml:"then,omitempty"` // node
	Why     string `json:"why,omitempty" yaml:"why,omitempty"`   // why it would not run
}
