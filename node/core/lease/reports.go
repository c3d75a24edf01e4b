package lease

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// DiskSpace is a node's report of its disk space.
type DiskSpace struct {
	Volumes api.Space `json:"volumes,omitzero"` // where volume replicas are stored
	Data    api.Space `json:"data,omitzero"`    // data_dir, which holds the Raft log
	// Largest is the maximum size of a file in the volume directory, or 0 if it is unknown.
	Largest int64 `json:"largest,omitempty"`
	// Deleted is the number of bytes that the replicas of deleted volumes occupy, by UUID. It
	// includes both the volumes that can be undeleted and those that are waiting to be erased.
	// Volumes.Deleted is the sum.
	Deleted map[string]int64 `json:"deleted,omitempty"`
}

// Port is a network port that a node advertises.
type Port struct {
	Node    string
	What    string // the key in [listen]
	Address string
}

// Unreached is a port that a node has been unable to reach for more than a moment.
type Unreached struct {
	Port
	Why string
}

// FailedLink is a node's report about its path to another node over one of the cluster networks.
type FailedLink struct {
	Node string `json:"node"`
	// Alt is set for the second network.
	Alt bool `json:"alt,omitempty"`
	// Faulty is set if several recent probes were lost or late.
	Faulty bool `json:"faulty,omitempty"`
	// Dead is how long no probe has returned.
	Dead time.Duration `json:"dead_ns,omitempty"`
	// NoCarrier is set if the reporting node's own interface to the network is down.
	NoCarrier bool `json:"no_carrier,omitempty"`
	// Subnet is the subnet of the reporting node's address on the network, if an interface has that address.
	Subnet netip.Prefix `json:"subnet,omitzero"`
}

// Keys is a node's report about the cluster keys that it holds.
type Keys struct {
	Own          string    `json:"own,omitempty"`     // ID of its certificate's key (members.Record.Key)
	Expires      time.Time `json:"ends,omitzero"`     // expiry of its certificate
	RenewalError string    `json:"trouble,omitempty"` // why the certificate is not being renewed
	// Change and Phase show the node's progress in a key rotation (identity.Change).
	Change uint64 `json:"change,omitempty"`
	Phase  string `json:"phase,omitempty"`
}

// Unfence is the unfencing status that a node reports in each renewal.
type Unfence struct {
	Pending []string `json:"pending,omitempty"` // devices
	Error   string   `json:"error,omitempty"`
}

// FeatureReport returns a node's latest report for the feature named noun. It returns false if there is no
// report or the report cannot be decoded.
func FeatureReport[T any](s Seen, noun string) (T, bool) {
	var v, none T
	if json.Unmarshal(s.Renewal.Reports[noun], &v) != nil {
		return none, false
	}
	return v, true
}
