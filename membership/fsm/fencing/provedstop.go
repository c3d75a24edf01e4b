package fencing

import "slices"

// ProvedStop reports whether an incarnation of a node closed its own fence after a clean stop. Its
// workers and jobs had exited by then. Call it inside fsm.FSM.View.
func (m *Machine) ProvedStop(node string, incarnation uint64) bool {
	for _, r := range slices.Backward(m.s.History) {
		if r.Event == EventFenced && r.Node == node && r.Incarnation == incarnation {
			return r.Method == Clean && r.Evidence != nil && StoppedInOrder(r.Evidence.Output)
		}
	}
	return false
}
