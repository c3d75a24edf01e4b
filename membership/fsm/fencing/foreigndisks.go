package fencing

import (
	"fmt"
	"strings"
)

// Target-level fencing blocks a node only from the disks that the cluster's targets serve. So
// before a node writes to shared data on foreign disks, it declares that target-level fencing is
// not sufficient for it. The declaration is a setting in the cluster state, and is valid for one
// incarnation of the node.

// FormatWithBeyond is the first cluster format in which every leader honors that declaration.
//
// Deprecated: Every running cluster has this format.
const FormatWithBeyond = 2

// BeyondKey returns the key of the node's setting.
func BeyondKey(node string) string { return "node.beyond-targets." + node }

// BeyondValue returns the value of the setting. It holds the node's incarnation and a description
// of what the node shares on foreign disks, such as "volume group vg0".
func BeyondValue(incarnation uint64, what string) string {
	return fmt.Sprintf("%d %s", incarnation, what)
}

// Beyond parses a BeyondValue and returns the description. It returns "" if the value belongs to
// another incarnation.
func Beyond(value string, incarnation uint64) string {
	what, ok := strings.CutPrefix(value, fmt.Sprintf("%d ", incarnation))
	if !ok {
		return ""
	}
	return what
}

// unrevokedPrefix starts the descriptions that UnrevokedInitiators returns.
const unrevokedPrefix = "LUNs as "

// UnrevokedInitiators returns the description, for BeyondValue, of a node that reaches the cluster's
// own LUNs under initiator names that its fence does not revoke.
func UnrevokedInitiators(names []string) string {
	return unrevokedPrefix + strings.Join(names, " and ")
}

// ExplainBeyond completes a description from Beyond with the reason why the targets cannot revoke
// that access.
func ExplainBeyond(what string) string {
	if strings.HasPrefix(what, unrevokedPrefix) {
		return what + ", which target-level fencing does not revoke"
	}
	return what + " on disks that no target of this cluster serves"
}
