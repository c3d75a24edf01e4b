package api

// PathISNS is the path of the cluster's iSNS server, which hosts use to discover their targets.
const PathISNS = "/v1/isns"

// Paths of the iSNS objects.
const (
	PathISNSClients = PathISNS + "/clients"
	PathISNSControl = PathISNS + "/control"
	PathISNSDomains = PathISNS + "/domains"
	// PathISNSRegistration configures the external iSNS server with which the cluster registers its
	// targets.
	PathISNSRegistration = PathISNS + "/registration"
)

// These are the routes for iSNS.
var (
	RouteListISNSServers = declare[None, List[ISNSServer]]("GET", PathISNS, ForReaders, watched,
		"lists the storage nodes, which run the iSNS server when it is enabled")
	RouteSetISNS         = declare[ISNSSet, Done]("POST", PathISNS, ForAdmins, privileged, "")
	RouteListISNSControl = declare[None, List[ISNSControl]]("GET", PathISNSControl, ForReaders, view,
		"lists the iSNS control nodes, which may read and change all iSNS objects")
	RouteListISNSClients = declare[None, List[ISNSClient]]("GET", PathISNSClients, ForReaders, view,
		"lists the registered iSNS clients")
	RouteRemoveISNSClient = declare[ByID, Done]("DELETE", PathISNSClients+"/{id}", ForOperators, routine,
		"the client may register again")
	RouteListISNSDomains = declare[None, List[ISNSDomain]]("GET", PathISNSDomains, ForReaders, view, "")
	RouteSetISNSDomain   = declare[ISNSDomainSet, ISNSDomain]("POST", PathISNSDomains, ForOperators, routine,
		"creates the discovery domain if it does not exist")
	RouteRemoveISNSDomain    = declare[ByName, Done]("DELETE", PathISNSDomains+"/{name}", ForOperators, destructive, "")
	RouteGetISNSRegistration = declare[None, ISNSRegistration]("GET", PathISNSRegistration, ForReaders, watched,
		"returns the cluster's registration with an external iSNS server")
	RouteSetISNSRegistration = declare[ISNSRegister, Done]("POST", PathISNSRegistration, ForAdmins, privileged,
		"returns without waiting for the external iSNS server")
)

// ISNSServer is a node that serves iSNS.
type ISNSServer struct {
	Node    string `json:"node" yaml:"node"`
	Address string `json:"address" yaml:"address"`
	State   string `json:"state" yaml:"state"` // open, failed, off or unknown
	Error   string `json:"error,omitempty" yaml:"error,omitempty"`
}

// ISNSControl is an iSNS control node. It consists of an iSCSI name, which any client can claim,
// and the address or network that the client must connect from.
type ISNSControl struct {
	Name string `json:"name" yaml:"name" audit:"show"`
	From string `json:"from" yaml:"from" audit:"show"`
}

// ISNSSet changes the iSNS settings. Omitted fields keep their values.
type ISNSSet struct {
	Enabled *bool        `json:"enabled,omitempty"`
	Allow   *ISNSControl `json:"allow,omitempty"` // control node to add
	Deny    *ISNSControl `json:"deny,omitempty"`
}

// ISNSClient is a host that has registered with the iSNS server.
type ISNSClient struct {
	ID      string   `json:"id" yaml:"id"`
	From    string   `json:"from" yaml:"from"` // source address
	Nodes   []string `json:"nodes" yaml:"nodes"`
	Types   []string `json:"types" yaml:"types"` // target or initiator, of each node
	Portals []string `json:"portals" yaml:"portals"`
}

// ISNSDomain is a discovery domain. Its members can discover only each other.
type ISNSDomain struct {
	Name    string   `json:"name" yaml:"name"`
	Members []string `json:"members" yaml:"members"` // iSCSI names
}

// ISNSDomainSet changes the members of a domain.
type ISNSDomainSet struct {
	Name   string   `json:"name" audit:"show"`
	Add    []string `json:"add,omitempty" audit:"show"`
	Remove []string `json:"remove,omitempty" audit:"show"`
}

// ISNSRegistration describes the external iSNS server with which the cluster registers its targets.
type ISNSRegistration struct {
	Enabled bool   `json:"enabled" yaml:"enabled"`
	Address string `json:"address,omitempty" yaml:"address,omitempty"`
	Port    int    `json:"port" yaml:"port"`
	Error   string `json:"error,omitempty" yaml:"error,omitempty"` // of the last attempt
}

// ISNSRegister changes the ISNSRegistration. Omitted fields keep their values.
type ISNSRegister struct {
	Enabled *bool   `json:"enabled,omitempty"`
	Address *string `json:"address,omitempty" audit:"address"`
	Port    *int    `json:"port,omitempty"`
}
