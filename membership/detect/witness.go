package detect

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Reach is the result of probing another node's cluster port.
type Reach string

// The probe results.
const (
	Answers Reach = "answers" // the control process answered
	Refused Reach = "refused" // the machine answered, but nothing listens on the port
	Silent  Reach = "silent"  // nothing answered
)

// WitnessFrom is the cluster size from which a second member must confirm the loss of a node before
// the node is evicted. A smaller cluster may have no witness that is not itself needed for the
// majority.
const WitnessFrom = 5

// Verdict is the leader's decision about a node whose lease has expired.
type Verdict struct {
	Evict bool
	// Yield, if not empty, is the node that should take over leadership. Other nodes can reach the
	// lost node but this leader receives no renewals from it, so the fault is close to this leader.
	Yield string
}

// Judge decides what to do about a lost node. The node's lease has expired in any case, and the
// node has stopped serving. The only question is whether a recovery can be avoided.
//
// members is the number of nodes that must hold a lease, words holds the probe results of the other
// nodes, voters lists the nodes that may lead, and led is how long this node has led. A recent
// leader does not transfer leadership, because it may have received leadership for the same reason.
// The lost node then answers every probe but renews with no leader, which is not a network fault.
func (c Config) Judge(l Lost, leader string, members int, words map[string]Reach, voters []string,
	led time.Duration) Verdict {
	if members < WitnessFrom {
		return Verdict{Evict: true}
	}
	var reach []string
	for _, w := range slices.Sorted(maps.Keys(words)) {
		switch {
		case w == leader || w == l.Node:
		case words[w] != Answers:
			return Verdict{Evict: true}
		default:
			reach = append(reach, w)
		}
	}
	patience := c.TTL + c.Margin + c.TTL/2
	if len(reach) < 2 {
		return Verdict{Evict: l.For >= patience}
	}
	if !c.MayHandOn(led) {
		return Verdict{Evict: l.For >= patience+c.TTL/2}
	}
	i := slices.IndexFunc(reach, func(w string) bool { return slices.Contains(voters, w) })
	if i < 0 {
		return Verdict{Evict: l.For >= patience}
	}
	return Verdict{Yield: reach[i]}
}

// MayHandOn reports whether a leader that is missing renewals has led long enough to transfer
// leadership. The minimum is four lease periods, because a more recent leader may itself have just
// received leadership through a transfer.
func (c Config) MayHandOn(led time.Duration) bool { return led >= 4*c.TTL }

// Deaf reports whether the fault lies with the leader. That is the case if the voters that are not
// lost form no majority, although this node still leads. The lost voters must then be alive, and
// their renewals are not arriving in time.
func Deaf(lost []Lost, voters []string) bool {
	heard := 0
	for _, v := range voters {
		if !slices.ContainsFunc(lost, func(l Lost) bool { return l.Node == v }) {
			heard++
		}
	}
	return heard <= len(voters)/2
}

// Witnesses returns the nodes that should probe a suspect: the next three members after it in the
// list, excluding the leader and the other suspects. The limit keeps the number of probes low in a
// large cluster.
func Witnesses(suspect, leader string, members []Member, suspects []string) (out []string) {
	i := slices.IndexFunc(members, func(m Member) bool { return m.Node == suspect })
	for k := 1; k < len(members) && len(out) < 3; k++ {
		if n := members[(i+k)%len(members)].Node; n != leader && !slices.Contains(suspects, n) {
			out = append(out, n)
		}
	}
	return out
}

// Words formats the probe results as human-readable text.
func Words(words map[string]Reach) string {
	var out []string
	for _, x := range []struct {
		r    Reach
		text string
	}{{Answers, "reachable from"}, {Refused, "machine is up but clusterd does not respond, as seen from"},
		{Silent, "unreachable from"}} {
		var who []string
		for _, w := range slices.Sorted(maps.Keys(words)) {
			if words[w] == x.r {
				who = append(who, w)
			}
		}
		if len(who) > 0 {
			out = append(out, fmt.Sprintf("%s %s", x.text, strings.Join(who, ", ")))
		}
	}
	return strings.Join(out, "; ")
}
