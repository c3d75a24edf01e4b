package fencing

// Members is a state machine that records which nodes are fenced.
//
// Deprecated: use Nodes.
type Members interface {
	MarkFenced(index uint64, node string, incarnation uint64)
}

// Workers is a state machine that is notified of dead nodes.
//
// Deprecated: use fsm.NodeWatcher.
type Workers interface {
	NodeDead(node string, incarnation uint64)
}

// Lockspaces is a state machine that waits for fences.
//
// Deprecated: use fsm.NodeWatcher.
type Lockspaces interface{ FenceClosed(index uint64) }

// Bind connects m to neighboring state machines that implement only the deprecated interfaces.
//
// Deprecated: use Connect.
func (m *Machine) Bind(n Members, w Workers, l Lockspaces) { m.Connect(boundNodes{n, w, l}) }

// boundNodes adapts the arguments of Bind to the Nodes interface.
type boundNodes struct {
	members Members
	workers Workers
	locks   Lockspaces
}

func (n boundNodes) NodeFenced(index uint64, node string, incarnation uint64, dead bool) {
	n.members.MarkFenced(index, node, incarnation)
	if dead {
		n.workers.NodeDead(node, incarnation)
	}
	n.locks.FenceClosed(index)
}
