package api

import "time"

// PathServices are the services of the cluster.
const PathServices = "/v1/services"

// PathServiceLock keeps services from starting, everywhere.
const PathServiceLock = "/v1/service-lock"

// PathServicePlan says where services would run if something happened.
const PathServicePlan = "/v1/service-plan"

// PathServiceEvacuation stops the services of the node that is asked, before its shutdown.
const PathServiceEvacuation = "/v1/service-evacuation"

func init() {
	serve(
		Route{"GET", PathServices, ForReaders, nil, List[Service]{}, ""},
		Route{"GET", PathServices + "/{name}", ForReaders, nil, Service{}, ""},
		Route{"POST", PathServices, ForAdmins, ServiceAdd{}, Service{}, ""},
		Route{"POST", PathServices + "/{name}", ForOperators, ServiceChange{}, Service{}, "answered when it is recorded; GET says how far it is"},
		Route{"POST", PathServices + "/{name}/edit", ForAdmins, ServiceEdit{}, Service{},
			"returns when the edit is recorded; the service has `editing` until its node has applied it"},
		Route{"DELETE", PathServices + "/{name}", ForAdmins, nil, Done{}, "one that is disabled and has stopped"},
		Route{"POST", PathServices + "/{name}/release", ForAdmins, ServiceRelease{}, Service{},
			"an operator's word that nothing of it runs on the node that is lost"},
		Route{"GET", PathServiceLock, ForReaders, nil, ServiceLock{}, ""},
		Route{"POST", PathServiceLock, ForOperators, ServiceLock{}, ServiceLock{}, ""},
		Route{"POST", PathNodes + "/{name}/standby", ForOperators, NodeStandby{}, Done{}, "its services go elsewhere, and none comes"},
		Route{"POST", PathServiceEvacuation, ForRoot, ServiceEvacuation{}, ServiceEvacuation{}, "repeat it until no service is waiting"},
		Route{"GET", PathServicePlan, ForReaders, nil, List[ServicePlan]{},
			`?if=n1+down, "n1 standby", "n1 up", "locked", or several with commas; without it: as things are`},
	)
}

// States of a service.
const (
	ServiceStarted  = "started"
	ServiceStarting = "starting"
	ServiceStopping = "stopping"
	ServiceFailed   = "failed"   // it runs, and is not well
	ServiceStuck    = "stuck"    // its node could not stop it
	ServiceStopped  = "stopped"  // no node has it; Why says what it waits for
	ServiceDisabled = "disabled" // by an operator, or because it failed
	ServiceLost     = "lost"     // its node is lost, and may still run it
)

// Service runs on one node of the cluster at a time, and moves when that is lost.
type Service struct {
	Name      string            `json:"name" yaml:"name"`
	State     string            `json:"state" yaml:"state"`
	Node      string            `json:"node,omitempty" yaml:"node,omitempty"` // that has it
	Last      string            `json:"last,omitempty" yaml:"last,omitempty"` // that had it before
	Why       string            `json:"why,omitempty" yaml:"why,omitempty"`   // why it does not run, or not where it should
	For       string            `json:"waits_for,omitempty" yaml:"waits_for,omitempty"`
	Next      string            `json:"next,omitempty" yaml:"next,omitempty"` // the command that helps
	Frozen    bool              `json:"frozen,omitempty" yaml:"frozen,omitempty"`
	Resources []ServiceResource `json:"resources" yaml:"resources"` // in the order in which they start
	// Nodes are the only ones that may run it, the best one first; empty: all hosts. If Policy.Prefer
	// is set, they are merely preferred.
	Nodes    []string `json:"nodes,omitempty" yaml:"nodes,omitempty"`
	Failback bool     `json:"failback,omitempty" yaml:"failback,omitempty"` // it returns to a better node
	Failures []string `json:"failures,omitempty" yaml:"failures,omitempty"` // the last ones, oldest first
	// Run is the number of its present start, or of the last one; each has its own.
	Run   uint64    `json:"run,omitempty" yaml:"run,omitempty"`
	Since time.Time `json:"since,omitzero" yaml:"since,omitempty"` // when its node last said something new of it

	// Editing is true until the service's node has applied the last edit.
	Editing bool `json:"editing,omitempty" yaml:"editing,omitempty"`
	// Warnings describe conditions that need attention although the service may run.
	Warnings []string `json:"warnings,omitempty" yaml:"warnings,omitempty"`
	// Policy has the settings that differ from the defaults.
	Policy ServicePolicy `json:"policy,omitzero" yaml:"policy,omitempty"`
}

// What a service waits for (Service.For).
const (
	ForNothing = "nothing"  // it is being done
	ForFence   = "fence"    // its last node is not known to be harmless yet
	ForPerson  = "person"   // only somebody who has looked can say that it does not run
	ForStart   = "start"    // it was disabled
	ForThaw    = "unfreeze" // it is frozen
	ForUnlock  = "unlock"   // all services are locked
	ForOther   = "other"    // the service on which it depends
	ForNode    = "node"     // one that can take it
	ForVolume  = "volume"   // no running node has an in-sync replica of its volume
)

// ServiceResource is a part of a service.
type ServiceResource struct {
	Type   string            `json:"type" yaml:"type"` // ip, fs, script or ocf:PROVIDER:AGENT
	Name   string            `json:"name" yaml:"name"`
	Params map[string]string `json:"params,omitempty" yaml:"params,omitempty"`
	// Secret names the parameters that are sealed and masked. A response has "***" as their value.
	// A request needs to list only those whose name does not show that they are secret.
	Secret []string `json:"secret,omitempty" yaml:"secret,omitempty"`
	// Timeouts has the timeouts that differ from the defaults of the type.
	Timeouts ServiceTimeouts `json:"timeouts,omitzero" yaml:"timeouts,omitempty"`
}

// ServiceAdd makes a service, which starts at once.
type ServiceAdd struct {
	Name      string            `json:"name"`
	Resources []ServiceResource `json:"resources"`
	Nodes     []string          `json:"nodes,omitempty"`
	Failback  bool              `json:"failback,omitempty"`
	RequestID string            `json:"request_id,omitempty"` // a repetition with the same one changes nothing
	// Settings are applied to the new service before it is stored.
	Settings ServiceEdit `json:"settings,omitzero"`
	// Disabled adds the service without starting it.
	Disabled bool `json:"disabled,omitempty"`
}

// ServiceChange is what an operator wants of a service. What is missing stays as it is.
type ServiceChange struct {
	Disabled *bool  `json:"disabled,omitempty"` // false also forgets its failures
	Frozen   *bool  `json:"frozen,omitempty"`   // nothing is done about it, whatever happens
	To       string `json:"to,omitempty"`       // the node where it goes, once
	Restart  bool   `json:"restart,omitempty"`
}

// ServiceRelease is an operator's word for a service whose node is lost.
type ServiceRelease struct {
	Confirm  string `json:"confirm"` // the node, of which it is said that nothing of the service runs there
	Operator string `json:"operator"`
	Reason   string `json:"reason,omitempty"`
}

// ServiceLock is whether services may start. Those that run stay where they are.
type ServiceLock struct {
	APIVersion string    `json:"apiVersion,omitempty" yaml:"apiVersion"` // of an answer
	Locked     bool      `json:"locked" yaml:"locked"`
	By         string    `json:"by,omitempty" yaml:"by,omitempty"`
	Since      time.Time `json:"since,omitzero" yaml:"since,omitempty"`
}

// ServiceEvacuation starts or ends the evacuation of a node, and reports its progress.
type ServiceEvacuation struct {
	APIVersion string `json:"apiVersion,omitempty"`
	On         bool   `json:"on"`
	// Waiting names the services that have not stopped yet.
	Waiting []string `json:"waiting,omitempty"`
	// LimitNS is how long their stop timeouts allow them to take.
	LimitNS time.Duration `json:"limit_ns,omitempty"`
}

// NodeStandby takes a node out of the choice for services, or back into it.
type NodeStandby struct {
	On bool `json:"on"`
}

// ServicePlan is where a service runs, and would run.
type ServicePlan struct {
	Service string `json:"service" yaml:"service"`
	Now     string `json:"now,omitempty" yaml:"now,omitempty"`   // node
	Then    string `json:"then,omitempty" yaml:"then,omitempty"` // node
	Why     string `json:"why,omitempty" yaml:"why,omitempty"`   // why it would not run
}
