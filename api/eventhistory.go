package api

// PathEventHistory returns the recent events of all members.
const PathEventHistory = "/v1/event-history"

// RouteGetEventHistory returns the recent events of all members.
var RouteGetEventHistory = declare[EventHistoryQuery, EventHistory]("GET", PathEventHistory, ForReaders, view,
	"queries all active members for their recent events, including those of former leaders; "+
		"?last=N returns only the newest N events of each member")

// EventHistoryQuery selects the events of all members.
type EventHistoryQuery struct {
	// Last limits the events of each member to that many of the newest ones.
	Last *int `query:"last"`
}

// EventHistory holds the recent events of all active members.
type EventHistory struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Events is sorted by time, oldest first. Each event names the node that recorded it.
	Events []Event `json:"events" yaml:"events"`
	// Missing maps each member whose events are not included to the reason.
	Missing map[string]string `json:"missing,omitempty" yaml:"missing,omitempty"`
}
