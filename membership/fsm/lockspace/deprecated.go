package lockspace

import "github.com/blockhouse-san/blockhouse/membership/fsm"

// NodeLost removes an evicted node from every lockspace.
//
// Deprecated: use NodeChanged.
func (m *Machine) NodeLost(index uint64, node string) {
	m.NodeChanged(index, fsm.NodeEvent{What: fsm.NodeLost, Node: node})
}

// FenceClosed starts the changes that were waiting for a fence.
//
// Deprecated: use NodeChanged.
func (m *Machine) FenceClosed(index uint64) {
	m.NodeChanged(index, fsm.NodeEvent{What: fsm.NodeFenced})
}
