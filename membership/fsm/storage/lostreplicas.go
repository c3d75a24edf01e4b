package storage

import (
	"maps"
	"slices"
)

// replicaRemoved updates Volume.Short when the replica on node is removed. If the node was lost,
// the volume should get a new replica when a node can hold one, and the status reports that. An
// operator who removes the replica of an active node wants fewer replicas. Older versions do not
// know Short, so it is tracked only from cluster format 2. Call replicaRemoved before the node is
// removed from Replacing.
func (m *Machine) replicaRemoved(v *Volume, node string) {
	in, ok := m.members.(formats)
	if !ok || in.Format() < 2 {
		return
	}
	_, replaced := v.Replacing[node]
	switch {
	case replaced:
	case in.Format() >= 3 && slices.Contains(slices.Collect(maps.Values(v.Replacing)), node):
		// A canceled replacement leaves the volume with the replicas that it had before.
	case m.members.IsStorage(node):
		v.Short = 0
	default:
		v.Short++
	}
}
