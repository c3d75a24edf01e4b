package fencing

import (
	"slices"
	"strings"
)

const stopped = "stopped in order"

// StoppedText returns the output of Clean evidence for a node that proved a clean stop.
// StoppedInOrder recognizes it.
func StoppedText(proof string) string { return stopped + ", and " + proof }

// StoppedInOrder reports whether the output of fence evidence says that the node was stopped
// cleanly.
func StoppedInOrder(output string) bool { return strings.Contains(output, stopped+", and ") }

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
