package leader

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Successors returns the other voters, to which leadership can be transferred. Witnesses come after the other
// nodes, because a witness passes leadership on. The voters that some members cannot reach come last.
func (ld *Leader) Successors() []string {
	p := ld.linkInput()
	var full, witnesses, cutOff []string
	for _, v := range ld.Raft.Configuration().Voters() {
		switch rec, _ := ld.Record(v); {
		case v == ld.Self().Node:
		case p != nil && status.StrandsMembers(p, v):
			cutOff = append(cutOff, v)
		case rec.Roles.Witness:
			witnesses = append(witnesses, v)
		default:
			full = append(full, v)
		}
	}
	return slices.Concat(full, witnesses, cutOff)
}

// yieldToFirstNetwork transfers leadership if the members with one address cannot reach this node, which leads
// through its second network. It reports whether there was a successor, or may still be one.
func (ld *Leader) yieldToFirstNetwork() bool {
	p := ld.linkInput()
	if p == nil || !status.StrandsMembers(p, p.Leader) {
		return false
	}
	for _, v := range ld.Successors() {
		if p.Leases[v].Left > 0 && ld.Raft.Answers(v) && !ld.unfit(v, p.Leases[v].Incarnation) {
			ld.TransferLeadership(v, "the leader's link to the first cluster network is dead, and some members have no second address")
			return true
		}
	}
	return ld.Table.TimeAsLeader() < 2*ld.Config.Times().TTL // all voters with a failed link are unfit at first
}

// unfit reports whether a voter, if it became the leader, would transfer leadership away again: because it is
// impaired or drained, fails its quorum disk heuristics, or has a dead first link that matters.
func (ld *Leader) unfit(node string, incarnation uint64) bool {
	leases := ld.Table.Leases()
	findings, _ := lease.FeatureReport[[]status.Finding](leases[node], status.FindingsFeature)
	_, drained := drain.Nodes(ld.Host)[node]
	if drained || slices.ContainsFunc(findings, func(f status.Finding) bool { return f.Impairs(node) }) ||
		!APIReachable(leases, ld.Raft.Configuration().Voters(), node) {
		return true
	}
	if disk := ld.Sight(node, incarnation); disk != nil && disk.Score < disk.MinScore {
		return true
	}
	p := ld.linkInput()
	if p == nil {
		return false
	}
	if len(leases[node].FailedLinks) > 0 && ld.Table.TimeAsLeader() < ld.Config.Times().TTL {
		return true // the other end of the link may not have reported yet
	}
	victims, _ := status.DLMVictims(p, nil) // the arbiter does not change the victims
	return status.StrandsMembers(p, node) || slices.ContainsFunc(victims, func(v status.DLMVictim) bool { return v.Node == node })
}

// APIReachable reports whether another voter with a lease can reach the API port of node.
func APIReachable(leases map[string]lease.Seen, voters []string, node string) bool {
	return slices.ContainsFunc(voters, func(v string) bool { return v != node && leases[v].Left > 0 && ReachesAPI(leases, v, node) })
}

// ReachesAPI reports whether the node from can reach the API port of the node to at one of its addresses, as far as
// it has reported.
func ReachesAPI(leases map[string]lease.Seen, from, to string) bool {
	addresses := 1
	if leases[from].Addresses.Alt != "" && leases[to].Addresses.Alt != "" {
		addresses = 2
	}
	for _, u := range leases[from].Unreached {
		if u.Node == to && u.What == "api" {
			addresses--
		}
	}
	return addresses > 0
}
