package members

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Users is a state machine that may still need a node.
//
// Deprecated: use fsm.NodeUser.
type Users interface {
	NodeUsers(node string) []string // names of the volumes with a replica on node
}

// Reservations is a state machine that is notified of fenced initiators.
//
// Deprecated: use fsm.NodeWatcher.
type Reservations interface {
	Purge(index uint64, initiators []string)
}

// Lockspaces is a state machine that is notified of lost nodes.
//
// Deprecated: use fsm.NodeWatcher and fsm.NodeUser.
type Lockspaces interface {
	NodeLost(index uint64, node string)
	Of(node string) []string
}

// Bind connects m to neighboring state machines that implement only the deprecated interfaces.
//
// Deprecated: use Connect.
func (m *Machine) Bind(u Users, c Settings, r Reservations, l Lockspaces) {
	m.Connect(c, boundMachines{u, r, l})
	for _, n := range []any{u, m.fences} {
		if s, ok := n.(Secrets); ok {
			m.others.secrets = append(m.others.secrets, s)
		}
	}
}

// boundMachines adapts the arguments of Bind to fsm.NodeWatcher and fsm.NodeUser.
type boundMachines struct {
	users    Users
	reserved Reservations
	locks    Lockspaces
}

func (n boundMachines) NodeChanged(index uint64, e fsm.NodeEvent) {
	switch e.What {
	case fsm.NodeLost:
		n.locks.NodeLost(index, e.Node)
	case fsm.NodeFenced:
		if len(e.Initiators) > 0 {
			n.reserved.Purge(index, e.Initiators)
		}
	case fsm.NodeRemoved:
	}
}

func (n boundMachines) NodeUse(node string, step fsm.NodeStep) (why, next string) {
	if in := n.locks.Of(node); step == fsm.NodeLeaves && len(in) > 0 {
		return fmt.Sprintf("the node is a member of the lockspaces %v", in),
			"unmount the filesystems of those lockspaces first"
	}
	if vols := n.users.NodeUsers(node); step == fsm.NodeGoes && len(vols) > 0 {
		return fmt.Sprintf("the node holds replicas of the volumes %v", vols), "remove or move those replicas first"
	}
	return "", ""
}

// MarkFenced records that a fence is closed.
//
// Deprecated: use NodeFenced.
func (m *Machine) MarkFenced(index uint64, node string, inc uint64) {
	m.NodeFenced(index, node, inc, false)
}
