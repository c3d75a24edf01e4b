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

func init() {
	serve(
		Route{"GET", PathISNS, ForReaders, nil, List[ISNSServer]{},
			"lists the storage nodes, which run the iSNS server when it is enabled"},
		Route{"POST", PathISNS, ForAdmins, ISNSSet{}, Done{}, ""},
		Route{"GET", PathISNSControl, ForReaders, nil, List[ISNSControl]{},
			"lists the iSNS control nodes, which may read and change all iSNS objects"},
		Route{"GET", PathISNSClients, ForReaders, nil, List[ISNSClient]{}, "lists the registered iSNS clients"},
		Route{"DELETE", PathISNSClients + "/{id}", ForOperators, nil, Done{}, "the client may register again"},
		Route{"GET", PathISNSDomains, ForReaders, nil, List[ISNSDomain]{}, ""},
		Route{"POST", PathISNSDomains, ForOperators, ISNSDomainSet{}, ISNSDomain{},
			"creates the discovery domain if it does not exist"},
		Route{"DELETE", PathISNSDomains + "/{name}", ForOperators, nil, Done{}, ""},
		Route{"GET", PathISNSRegistration, ForReaders, nil, ISNSRegistration{},
			"returns the cluster's registration with an external iSNS server"},
		Route{"POST", PathISNSRegistration, ForAdmins, ISNSRegister{}, Done{},
			"returns without waiting for the external iSNS server"},
	)
}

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
	Name string `json:"name" yaml:"name"`
	From string `json:"from" yaml:"from"`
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
	Name   string   `json:"name"`
	Add    []string `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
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
	Address *string `json:"address,omitempty"`
	Port    *int    `json:"port,omitempty"`
}
