package api

import "time"

// PathRefusedLogins is the path of the iSCSI logins that failed recently.
const PathRefusedLogins = "/v1/refused-logins"

// RouteListRefusedLogins lists the refused iSCSI logins.
var RouteListRefusedLogins = declare[None, List[RefusedLogin]]("GET", PathRefusedLogins, ForReaders, watched,
	"lists the iSCSI logins that the responding storage nodes have refused within 24 hours, newest first")

// RefusedLogin summarizes the failed logins of one initiator from one address to one target. Each
// node keeps its 256 newest entries in memory, and drops an entry when the same login succeeds.
// A discovery that found no target is also an entry, until a target allows the initiator.
// The initiator chooses Initiator and Target, so both are untrusted text.
type RefusedLogin struct {
	Initiator string `json:"initiator"`
	// Address is the initiator's IP address.
	Address string `json:"address"`
	// Target is the requested target, which may not exist. It is empty for a discovery session.
	Target string `json:"target"`
	// Nodes lists the nodes that refused the login.
	Nodes []string `json:"nodes"`
	// Cause is the reason for the latest refusal.
	Cause string `json:"cause"`
	// AuthFailed is set if the latest login failed in CHAP authentication.
	AuthFailed bool `json:"auth_failed,omitempty"`
	// Count is a lower bound, because a node reports at most five failures of an address per minute.
	Count int       `json:"count"`
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`
}
