package api

// PathDefaults is the path of the cluster's defaults for new volumes.
const PathDefaults = "/v1/defaults"

// These are the routes for the defaults of new volumes.
var (
	RouteGetDefaults = declare[None, Defaults]("GET", PathDefaults, ForReaders, watched, "")
	RouteSetDefaults = declare[DefaultsSet, Defaults]("POST", PathDefaults, ForAdmins,
		routine, "fields that are left out are kept; existing volumes do not change")
)

// Defaults holds the values that a new volume gets if its request omits them.
type Defaults struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Replicas is the number of replicas of a new or imported volume, and of the volume of a new filesystem or
	// share. It does not apply to clones, restored volumes and existing backing stores. 0 means that it is not
	// set, so each request has the default that its type describes.
	Replicas int `json:"replicas" yaml:"replicas"`
	// Changed and Warning are set only in the response to a change.
	Changed *bool  `json:"changed,omitempty" yaml:"changed,omitempty"`
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
}

// DefaultsSet changes the defaults for new volumes.
type DefaultsSet struct {
	// Replicas is 1 to 3, or 0 to remove the setting.
	Replicas *int `json:"replicas,omitempty"`
}
