package ipc

import "time"

// DeparturesFeature is the name of the storage worker's list of Departures.
const DeparturesFeature = "departures"

// Departure describes how an initiator has last left a target on one node.
type Departure struct {
	Target    string    `json:"target"`
	Initiator string    `json:"initiator"` // in lowercase
	Time      time.Time `json:"time"`
	// Silent is set if the initiator stopped responding, instead of logging out or closing its connection.
	Silent bool `json:"silent,omitempty"`
}
