package raftlog

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// zoneMates returns the number of other live voters in the zone of a node. A node without a zone may be in any
// zone, so the most crowded one counts. Only a witness, which exists to be elsewhere, is assumed to be alone.
func (p *voterPlan) zoneMates(id string) (most int) {
	if r := p.recs[id]; p.Zones[id] == "" && r != nil && r.Roles.Witness || mutation.Off(mutation.VotesSpreadOverZones) {
		return 0
	}
	voters := map[string]int{}
	for other := range p.voters {
		if zone := p.Zones[other]; other != id && zone != "" && p.alive(other) {
			voters[zone]++
			most = max(most, voters[zone])
		}
	}
	if zone := p.Zones[id]; zone != "" {
		return voters[zone]
	}
	return most
}

// bestCandidate returns the first of the candidates whose zone has the fewest voters.
func (p *voterPlan) bestCandidate(cand []*members.Record) *members.Record {
	return slices.MinFunc(cand, func(a, b *members.Record) int { return p.zoneMates(a.Name) - p.zoneMates(b.Name) })
}

// spreadOverZones promotes a candidate if its vote would be better placed than that of a current voter
// (SAFETY §6.22). makeOdd then demotes a voter of the most crowded zone. That voter need not be the leader,
// because its zone has at least two. Nothing moves while a voter is down or another change is due, and no vote
// moves to a node without a zone.
func (p *voterPlan) spreadOverZones(cand []*members.Record) {
	cand = slices.DeleteFunc(cand, func(r *members.Record) bool { return p.Zones[r.Name] == "" })
	if n := len(p.voters); len(p.out) > 0 || len(cand) == 0 || n < 3 || n%2 == 0 || n > p.Policy.MaxVoters {
		return
	}
	most := 0
	for id := range p.voters {
		if !p.alive(id) {
			return
		}
		if p.Zones[id] != "" {
			most = max(most, p.zoneMates(id))
		}
	}
	if best := p.bestCandidate(cand); p.zoneMates(best.Name) < most {
		p.step(OpAddVoter, best.Name, "another zone has more voters than the node's zone")
	}
}
