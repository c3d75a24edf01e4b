package api

// NodeSecretSet sets whether the initiators of nodes log in with their own CHAP secret (On) or by
// name alone. All selects every member, including nodes that join later.
type NodeSecretSet struct {
	Nodes []string `json:"nodes,omitempty" audit:"show"`
	All   bool     `json:"all,omitempty"`
	On    bool     `json:"on"`
}

// NodeSecret holds the login credentials of a node's own initiator. They are valid for one
// incarnation of the node.
type NodeSecret struct {
	APIVersion  string   `json:"apiVersion" yaml:"apiVersion"`
	Node        string   `json:"node" yaml:"node"`
	Incarnation uint64   `json:"incarnation" yaml:"incarnation"`
	Initiator   string   `json:"initiator" yaml:"initiator"` // the initiator name to use
	User        string   `json:"user" yaml:"user"`
	Secret      string   `json:"secret" yaml:"secret"`
	Targets     []string `json:"targets" yaml:"targets"` // names of the cluster's targets
}
