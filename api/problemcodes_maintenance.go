package api

// These codes identify advice about maintenance.
const (
	// ProblemNodeDrained means that an operator has drained a node, so it gets no primaries,
	// services or new replicas.
	ProblemNodeDrained ProblemCode = "node.drained"
)
