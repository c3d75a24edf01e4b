package race

import (
	"strconv"
	"strings"
)

// This file defines how Record.Alone names the nodes that may claim a record (SAFETY §6.24). Everything
// is in that one field, because an arbiter of an older release drops fields that it does not know. A node
// of such a release understands neither separator, so both need cluster format 4.

// No node name contains these separators.
const (
	pairSeparator   = ","
	numberSeparator = "#"
)

// Voter returns the form in which a record names a node. The node number distinguishes a replaced
// machine from a replacement with the same name. If number is 0, the result stands for both.
func Voter(name string, number int) string {
	if number == 0 {
		return name
	}
	return name + numberSeparator + strconv.Itoa(number)
}

// nameOf returns the node name in a result of Voter.
func nameOf(voter string) string {
	name, _, _ := strings.Cut(voter, numberSeparator)
	return name
}

// ForPair returns r with only the voters a and b allowed to claim it. Otherwise a former voter that
// has missed every change of the voters could claim it too.
func (r Record) ForPair(a, b string) Record {
	r.Alone = min(a, b) + pairSeparator + max(a, b)
	return r
}

// Sole returns the name of the node that the record has as the only voter, or "".
func (r Record) Sole() string {
	if names := r.names(); len(names) == 1 {
		return names[0]
	}
	return ""
}

// NamesOnly reports whether the record has me as the only voter.
func (r Record) NamesOnly(me string) bool { return r.Sole() != "" && r.entry(me) != "" }

// names returns the node names in r.Alone.
func (r Record) names() (names []string) {
	for e := range strings.SplitSeq(r.Alone, pairSeparator) {
		names = append(names, nameOf(e))
	}
	return names
}

// entry returns the part of r.Alone that stands for me, or "". The node numbers count only if both
// are known.
func (r Record) entry(me string) string {
	for e := range strings.SplitSeq(r.Alone, pairSeparator) {
		if e == me || e == nameOf(me) || nameOf(e) == me {
			return e
		}
	}
	return ""
}
