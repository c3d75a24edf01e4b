package fencing

import (
	"slices"
	"strings"
)

const (
	goneBefore = "kernel boot "
	goneAfter  = " is gone, the node runs "
)

// GoneText returns the text stating that the kernel boot old has ended because its machine now runs
// next. The text is the output of Rejoin evidence and the reason for the admission that follows.
// CountedGone parses it.
func GoneText(old, next string) string { return goneBefore + old + goneAfter + next }

// BootedAnew reports whether the reason for an admission says that the node has rebooted.
func BootedAnew(why string) bool {
	return strings.HasPrefix(why, goneBefore) && strings.Contains(why, goneAfter)
}

// CountedGone reports whether the kernel with the given boot ID was ever declared dead because
// another kernel appeared under its node's name. If such a kernel returns anyway, it runs on
// another machine or on a machine that was rolled back to an older state. Other nodes have already
// recovered what it held.
func CountedGone(history []Record, node, bootID string) bool {
	prefix := goneBefore + bootID + goneAfter
	return slices.ContainsFunc(history, func(r Record) bool {
		return r.Node == node && (r.Event == EventAdmit && strings.HasPrefix(r.Text, prefix) ||
			r.Event == EventFenced && r.Evidence != nil && r.Evidence.Method == Rejoin &&
				strings.HasPrefix(r.Evidence.Output, prefix))
	})
}
