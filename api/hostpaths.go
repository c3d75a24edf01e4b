package api

// PathHostPaths is the path of the recorded paths of initiators.
const PathHostPaths = PathSessions + "/paths"

// These are the routes for the recorded paths of hosts.
var (
	RouteListHostPaths = declare[None, List[HostPaths]]("GET", PathHostPaths, ForReaders, view,
		"lists the nodes and LUNs that each initiator has used, even if it is not logged in now")
	RouteForgetHostPaths = declare[HostPathsForget, Done]("POST", PathHostPaths+"/forget", ForOperators,
		routine, "an initiator that is still logged in is recorded again")
)

// HostPaths describes how an initiator has used a target. The initiator chooses its name, so
// Initiator is untrusted text.
type HostPaths struct {
	Initiator string `json:"initiator"`
	Target    string `json:"target"`
	// Nodes lists the nodes at whose own portals the initiator has logged in.
	Nodes []string `json:"nodes"`
	// LoggedIn lists the nodes with which the initiator has a session now.
	LoggedIn []string `json:"logged_in"`
	// LUNs lists the LUNs that the initiator has used.
	LUNs []int `json:"luns"`
}

// HostPathsForget deletes the recorded paths of an initiator.
type HostPathsForget struct {
	Initiator string `json:"initiator" audit:"show"`
	// Target limits the request to one target.
	Target string `json:"target,omitempty" audit:"show"`
}
