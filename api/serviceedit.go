package api

import "time"

// ServiceTimeouts limit the actions of a resource. Zero selects the default of its type.
type ServiceTimeouts struct {
	Start time.Duration `json:"start_ns,omitempty" yaml:"start_ns,omitempty"`
	Stop  time.Duration `json:"stop_ns,omitempty" yaml:"stop_ns,omitempty"`
	Check time.Duration `json:"check_ns,omitempty" yaml:"check_ns,omitempty"`
}

// ServicePolicy decides where a service runs and what happens when it fails. In a ServiceEdit, a
// nil field keeps its value, and a zero value selects the default.
type ServicePolicy struct {
	// Prefer lists the preferred nodes, the best one first. Other nodes may run the service too.
	Prefer *[]string `json:"prefer,omitempty" yaml:"prefer,omitempty" audit:"show"`
	// Recovery is restart, relocate, disable or restart-disable.
	Recovery *string `json:"recovery,omitempty" yaml:"recovery,omitempty" audit:"show"`
	// MaxRestarts is how often the service is restarted on one node within RestartWindow.
	MaxRestarts   *int           `json:"max_restarts,omitempty" yaml:"max_restarts,omitempty"`
	RestartWindow *time.Duration `json:"restart_window_ns,omitempty" yaml:"restart_window_ns,omitempty"`
	// Interval is the time between two checks.
	Interval *time.Duration `json:"interval_ns,omitempty" yaml:"interval_ns,omitempty"`
	// Exclusive keeps all other services off the service's node.
	Exclusive *bool `json:"exclusive,omitempty" yaml:"exclusive,omitempty"`
	// Priority orders the placement of services. Lower values are placed first.
	Priority *int `json:"priority,omitempty" yaml:"priority,omitempty"`
	// After lists the services that start before this service and stop after it.
	After *[]string `json:"after,omitempty" yaml:"after,omitempty" audit:"show"`
	// With names a service that is treated like After, and whose node this service shares.
	With *string `json:"with,omitempty" yaml:"with,omitempty" audit:"show"`
	// ApartFrom lists the services with which this service never shares a node.
	ApartFrom *[]string `json:"apart_from,omitempty" yaml:"apart_from,omitempty" audit:"show"`
	// NoProbe keeps the nodes from looking for instances that run outside the cluster, and from
	// validating the resources before they are stored.
	NoProbe *bool `json:"no_probe,omitempty" yaml:"no_probe,omitempty"`
}

// ServiceEdit changes the configuration of a service. The changes to resources are applied in the
// order of the fields. A running service restarts from the first resource that has changed.
type ServiceEdit struct {
	// Remove names the resources to remove.
	Remove []string `json:"remove,omitempty" audit:"show"`
	// Add lists new resources. Each is inserted where its type usually starts.
	Add      []ServiceResource `json:"add,omitempty"`
	Params   []ServiceParam    `json:"params,omitempty"`
	Timeouts []ServiceTimeout  `json:"timeouts,omitempty"`
	// Order names all resources in the order in which they must start.
	Order []string `json:"order,omitempty" audit:"show"`
	// Series sets the release series of databases. It restarts nothing.
	Series []ServiceSeries `json:"series,omitempty"`

	// Nodes lists the only nodes that may run the service, the best one first. An empty list allows
	// all.
	Nodes    *[]string     `json:"nodes,omitempty" audit:"show"`
	Failback *bool         `json:"failback,omitempty"`
	Policy   ServicePolicy `json:"policy,omitzero"`

	// RequestID makes a repetition of the request change nothing.
	RequestID string `json:"request_id,omitempty" audit:"show"`
}

// ServiceParam sets a parameter of a resource, or removes it if Value is nil.
type ServiceParam struct {
	Resource string `json:"resource" audit:"show"`
	Key      string `json:"key" audit:"show"`
	// Value is the new value. "***" keeps the value of a secret parameter.
	Value *string `json:"value" maxlen:"65536"`
	// Secret seals and masks the parameter whatever its name is.
	Secret bool `json:"secret,omitempty"`
}

// ServiceTimeout sets the timeout of an action.
type ServiceTimeout struct {
	// Resource names the resource. If it is empty, the timeout applies to all resources.
	Resource string `json:"resource,omitempty" audit:"show"`
	// Action is start, stop or check.
	Action string `json:"action" audit:"show"`
	// Limit is the timeout. Zero selects the default.
	Limit time.Duration `json:"limit_ns"`
}

// ServiceSeries sets the release series of a database. A later series than that of the data allows
// the next server of that series to upgrade the data. An earlier series is for a stopped service
// whose data was restored.
type ServiceSeries struct {
	// Resource names the database. It may be empty if the service has only one.
	Resource string `json:"resource,omitempty" audit:"show"`
	// Series has the first two numbers of the server's version, such as "11.8".
	Series string `json:"series" audit:"show"`
}

// ServiceDatabase is what the cluster has recorded about a database resource.
type ServiceDatabase struct {
	Resource string `json:"resource" yaml:"resource"`
	// Series is the release series of the data. It is empty before the first start.
	Series string `json:"series,omitempty" yaml:"series,omitempty"`
	// Upgrade is a later series that an operator has allowed and that has not run yet.
	Upgrade string `json:"upgrade,omitempty" yaml:"upgrade,omitempty"`
	// Pinned is true if only an operator raises the series.
	Pinned bool `json:"pinned,omitempty" yaml:"pinned,omitempty"`
}
