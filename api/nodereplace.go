package api

// PathNodeReplace is the path at which a lost node is replaced.
const PathNodeReplace = PathNodes + "/{name}/replace"

// RouteReplaceNode prepares the replacement of a lost node.
var RouteReplaceNode = declare[Named[NodeReplace], NodeReplaced]("POST", PathNodeReplace, ForAdmins, critical.largeBody(),
	"removes a fenced node with all its replicas, and returns a join token for its replacement; may be repeated")

// NodeReplace requests the replacement of a lost node.
type NodeReplace struct {
	// GiveUp lists the data that may be lost with the node. An entry is VOLUME for a whole volume,
	// VOLUME@SNAPSHOT for a snapshot, VOLUME/NODE for a replica that may have data that the other replicas
	// are missing, or the UUID of a deleted volume. A refusal lists the entries that are required.
	GiveUp []string `json:"give_up,omitempty" audit:"show"`
}

// NodeReplaced is the result of a NodeReplace.
type NodeReplaced struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Message    string `json:"message" yaml:"message"`
	// Notes lists what the operator must still do, or what the new machine does not inherit.
	Notes []string `json:"notes,omitempty" yaml:"notes,omitempty"`
	// Token lets the new machine join. If it is nil, a note gives the reason.
	Token *Token `json:"token,omitempty" yaml:"token,omitempty"`
}
