package fsm

// NodeEvent describes a change in a node's membership. Sub-machines that keep per-node state
// receive the event within the Apply that changes the member, so no intermediate state is ever
// visible.
type NodeEvent struct {
	What        NodeChange
	Node        string
	Incarnation uint64 // the incarnation that was lost or fenced
	// Dead means that no process of that incarnation is running. Otherwise a fence guarantees only
	// that the node cannot reach storage.
	Dead bool
	// Initiators are the iSCSI names of a fenced node, in the form in which targets compare them.
	Initiators []string
}

// NodeChange is a kind of NodeEvent.
type NodeChange string

// These are the kinds of NodeEvent.
const (
	NodeLost    NodeChange = "lost"    // evicted; its fence is open
	NodeFenced  NodeChange = "fenced"  // its fence is closed
	NodeRemoved NodeChange = "removed" // no longer a member
)

// NodeWatcher is a sub-machine that reacts to node events. It receives every event in log order.
// Its reaction must not depend on what other watchers have done.
type NodeWatcher interface {
	NodeChanged(index uint64, e NodeEvent)
}

// NodeUser is a sub-machine that may still depend on a node.
type NodeUser interface {
	// NodeUse returns why a node cannot leave or be removed from the cluster, and what to do first.
	// why is "" if the step is allowed.
	NodeUse(node string, c NodeStep) (why, next string)
}

// NodeStep is an operation on a node that may still be in use.
type NodeStep string

// These are the operations that a NodeUser can refuse.
const (
	NodeLeaves NodeStep = "leave"
	NodeGoes   NodeStep = "remove"
	// NodeIsReplaced is like NodeGoes, but volumes may continue to list the node for the data on its disk.
	NodeIsReplaced NodeStep = "replace"
)
