package api

// PathEventHistory returns the recent events of all members.
const PathEventHistory = "/v1/event-history"

func init() {
	serve(Route{"GET", PathEventHistory, ForReaders, nil, EventHistory{},
		"queries all active members for their recent events, including those of former leaders; " +
			"?last=N returns only the newest N events of each member"})
}

// EventHistory holds the recent events of all active members.
type EventHistory struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Events is sorted by time, oldest first. Each event names the node that recorded it.
	Events []Event `json:"events" yaml:"events"`
	// Missing maps each member whose events are not included to the reason.
	Missing map[string]string `json:"missing,omitempty" yaml:"missing,omitempty"`
}
