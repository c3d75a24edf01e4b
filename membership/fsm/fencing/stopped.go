package fencing

import "strings"

const stopped = "stopped in order"

// StoppedText returns the output of Clean evidence for a node that proved a clean stop.
// StoppedInOrder recognizes it.
func StoppedText(proof string) string { return stopped + ", and " + proof }

// StoppedInOrder reports whether the output of fence evidence says that the node was stopped
// cleanly.
func StoppedInOrder(output string) bool { return strings.Contains(output, stopped+", and ") }
