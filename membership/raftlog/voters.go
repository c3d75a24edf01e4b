package raftlog

import (
	"cmp"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// ChangeOp is a step that PlanVoters proposes.
type ChangeOp string

// These are the kinds of step.
const (
	OpAddNonvoter ChangeOp = "add-nonvoter"
	OpAddVoter    ChangeOp = "add-voter"
	OpDemote      ChangeOp = "demote"
	OpRemove      ChangeOp = "remove"
	OpTransfer    ChangeOp = "transfer-leadership" // to ID
)

// Change is one step of a plan. Why gives the reason for log messages.
type Change struct {
	Op      ChangeOp
	ID      string
	Address string
	Why     string
}

// Health is the leader's information about a node, derived from the node's lease.
type Health struct {
	Alive   bool          // its lease is valid
	Stable  time.Duration // how long it has been alive without interruption
	Applied uint64        // index its state has reached
	Unfit   bool          // as the leader, it would transfer leadership away again
}

// VoterPolicy bounds what PlanVoters does. Zero fields take the defaults.
type VoterPolicy struct {
	MaxVoters int           // default 5
	MinQuorum int           // default 3; dead voters are not demoted below this count
	Stabilise time.Duration // default 10 s; time alive before promotion
	MaxLag    uint64        // default 250; entries that a caught-up node may lag
	// Pair is set if an arbiter breaks the tie between two voters. Two voters are then better than
	// one when no third is available.
	Pair bool
}

func (p VoterPolicy) withDefaults() VoterPolicy {
	p.MaxVoters = cmp.Or(p.MaxVoters, 5)
	p.MinQuorum = cmp.Or(p.MinQuorum, 3)
	p.Stabilise = cmp.Or(p.Stabilise, 10*time.Second)
	p.MaxLag = cmp.Or(p.MaxLag, 250)
	return p
}

// VoterInput is the complete input of PlanVoters.
type VoterInput struct {
	Policy  VoterPolicy
	Members []members.Record // from the cluster state
	Config  Configuration
	Health  map[string]Health // by node; missing = not alive
	Zones   map[string]string // by node; "" or missing = unknown
	Leader  string            // this node
	Index   uint64            // the leader's applied index
}

// PlanVoters returns the ordered steps by which the Raft configuration should change. It is a pure
// function. The leader runs the first steps that it can, one at a time, and then plans again from
// the new state. Running the whole list is also safe, because each step leaves a majority of the
// voters alive.
//
//   - Every node with the status joining, member or leaving is in the configuration, initially as a
//     nonvoter.
//   - Voters are chosen from the nodes with Roles.Voter or Roles.Witness, up to MaxVoters. Nodes
//     are promoted only when they are caught up and stable, and in pairs, so that the number of
//     voters stays odd (1, 3, 5). An even number is made odd by a promotion if there is a
//     candidate, and otherwise, above two, by a demotion.
//   - A dead voter is replaced before it is demoted. Without a replacement it is kept if the number
//     of voters would fall below MinQuorum.
//   - A node that left or was removed is dropped as soon as the others have a majority without it.
//   - The plan aims for two voters only if VoterPolicy.Pair is set.
//   - The voters are spread over as many zones as possible.
//   - A witness does not lead while another voter is fit to.
func PlanVoters(in VoterInput) []Change {
	p := newVoterPlan(in)
	p.addNonvoters()
	cand, bad := p.candidates(), p.surplus()
	p.elect(cand, bad)
	p.removeNonvoters()
	p.spreadOverZones(p.candidates())
	p.makeOdd()
	p.transferLeadership()
	return p.out
}

// voterPlan is a plan under construction. Its voters field is the set of voters after the steps
// planned so far.
type voterPlan struct {
	VoterInput
	recs   map[string]*members.Record
	voters map[string]bool
	out    []Change
}

func newVoterPlan(in VoterInput) *voterPlan {
	p := &voterPlan{VoterInput: in, recs: make(map[string]*members.Record, len(in.Members)), voters: map[string]bool{}}
	p.Policy = in.Policy.withDefaults()
	for i := range in.Members {
		p.recs[in.Members[i].Name] = &in.Members[i]
	}
	for _, s := range in.Config.Servers {
		if s.Voter {
			p.voters[s.ID] = true
		}
	}
	return p
}

func (p *voterPlan) alive(id string) bool { return id == p.Leader || p.Health[id].Alive }

// present reports whether a node belongs in the Raft configuration.
func (p *voterPlan) present(id string) bool {
	r := p.recs[id]
	return r != nil && (r.Active() || r.Status == members.Joining)
}

// safe reports whether a majority of the voters is alive if the given voter is excluded.
func (p *voterPlan) safe(without string) bool {
	n, up := 0, 0
	for id := range p.voters {
		if id == without {
			continue
		}
		n++
		if p.alive(id) {
			up++
		}
	}
	return n > 0 && up > n/2
}

func (p *voterPlan) address(id string) string {
	if r := p.recs[id]; r != nil {
		return r.Addresses.Raft
	}
	s, _ := p.Config.Find(id)
	return s.Address
}

func (p *voterPlan) step(op ChangeOp, id, why string) {
	p.out = append(p.out, Change{Op: op, ID: id, Address: p.address(id), Why: why})
	switch op {
	case OpAddVoter:
		p.voters[id] = true
	case OpDemote, OpRemove:
		delete(p.voters, id)
	case OpAddNonvoter, OpTransfer:
	}
}

// addNonvoters adds missing nodes to the configuration as nonvoters, and updates changed addresses.
func (p *voterPlan) addNonvoters() {
	for _, r := range sortedRecords(p.Members) {
		s, ok := p.Config.Find(r.Name)
		switch {
		case !p.present(r.Name):
		case !ok:
			p.step(OpAddNonvoter, r.Name, "the node (status: "+string(r.Status)+") is not in the Raft configuration yet")
		case s.Address != r.Addresses.Raft && !s.Voter:
			p.step(OpAddNonvoter, r.Name, "the node's address changed from "+s.Address)
		case s.Address != r.Addresses.Raft && r.Name != p.Leader:
			p.step(OpAddVoter, r.Name, "the node's address changed from "+s.Address)
		}
	}
}

// candidates returns the nodes that may be promoted, best first. Full nodes come before witnesses,
// and the node index breaks ties.
func (p *voterPlan) candidates() (cand []*members.Record) {
	for _, r := range sortedRecords(p.Members) {
		h := p.Health[r.Name]
		s, ok := p.Config.Find(r.Name)
		if r.Status == members.Member && wantsVote(r) && ok && !s.Voter && h.Alive && h.Stable >= p.Policy.Stabilise &&
			h.Applied+p.Policy.MaxLag >= p.Index {
			cand = append(cand, r)
		}
	}
	slices.SortStableFunc(cand, func(a, b *members.Record) int { return boolInt(a.Roles.Witness) - boolInt(b.Roles.Witness) })
	return cand
}

// surplus is a voter that should lose its vote, because it has left, is dead or has no voting role.
type surplus struct {
	id, why string
	gone    bool
	must    bool // loses its vote even if that violates MinQuorum
}

func (p *voterPlan) surplus() (bad []surplus) {
	for _, s := range p.Config.Servers {
		r := p.recs[s.ID]
		switch {
		case !s.Voter || s.ID == p.Leader:
		case r == nil:
			bad = append(bad, surplus{s.ID, "the node is not a member", true, true})
		case r.Status == members.Left:
			bad = append(bad, surplus{s.ID, "the node has left", true, true})
		case r.Status == members.Fenced:
			bad = append(bad, surplus{s.ID, "the node is fenced", false, false})
		case r.Status == members.Leaving:
			bad = append(bad, surplus{s.ID, "the node is leaving", false, true})
		case r.Status == members.Member && !wantsVote(r):
			bad = append(bad, surplus{s.ID, "the node does not have the voter role", false, false})
		}
	}
	return bad
}

// elect promotes candidates and demotes surplus voters. The target number of voters is based on the
// good voters. It is odd and at most MaxVoters.
func (p *voterPlan) elect(cand []*members.Record, bad []surplus) {
	good := len(p.voters) - len(bad)
	aim := min(p.Policy.MaxVoters, good+len(cand))
	pair := p.Policy.Pair && aim == 2
	if aim%2 == 0 && !pair {
		aim--
	}
	aim = max(aim, good-good%2, 1)
	if aim%2 == 0 && aim > good && !pair {
		aim-- // do not promote into an even number
	}
	for ; good < aim && len(cand) > 0; good++ {
		best := p.bestCandidate(cand)
		p.step(OpAddVoter, best.Name, "the node is caught up and stable")
		cand = slices.DeleteFunc(cand, func(r *members.Record) bool { return r == best })
	}

	slices.SortStableFunc(bad, func(a, b surplus) int { return boolInt(b.must) - boolInt(a.must) })
	for _, b := range bad {
		if !b.must && len(p.voters)-1 < min(p.Policy.MinQuorum, len(p.voters)) {
			continue
		}
		if !p.safe(b.id) {
			continue
		}
		if b.gone {
			p.step(OpRemove, b.id, b.why)
		} else {
			p.step(OpDemote, b.id, b.why)
		}
	}
}

// removeNonvoters removes the nonvoters that no longer belong in the configuration.
func (p *voterPlan) removeNonvoters() {
	for _, s := range p.Config.Servers {
		if r := p.recs[s.ID]; !s.Voter && s.ID != p.Leader && (r == nil || r.Status == members.Left) {
			p.step(OpRemove, s.ID, "the node is no longer a member")
		}
	}
}

// makeOdd demotes a voter that adds no fault tolerance. If the number of voters is even and above
// two, it demotes a voter of the most crowded zone, preferring witnesses and then the highest node
// index. It does nothing while a voter is down, so the choice waits until that voter is fenced or
// returns.
func (p *voterPlan) makeOdd() {
	for id := range p.voters {
		if !p.alive(id) {
			return
		}
	}
	n := len(p.voters)
	if (n <= p.Policy.MinQuorum || n%2 != 0) && n <= p.Policy.MaxVoters {
		return
	}
	ids := make([]*members.Record, 0, n)
	for _, r := range sortedRecords(p.Members) {
		if p.voters[r.Name] && r.Name != p.Leader {
			ids = append(ids, r)
		}
	}
	slices.Reverse(ids)
	for len(ids) > 0 && (len(p.voters) > p.Policy.MaxVoters || len(p.voters)%2 == 0) {
		r := slices.MaxFunc(ids, func(a, b *members.Record) int {
			return cmp.Or(p.zoneMates(a.Name)-p.zoneMates(b.Name), boolInt(a.Roles.Witness)-boolInt(b.Roles.Witness))
		})
		ids = slices.DeleteFunc(ids, func(o *members.Record) bool { return o == r })
		if p.safe(r.Name) {
			p.step(OpDemote, r.Name, "an even number of voters tolerates no more failures than one voter fewer")
		}
	}
}

// transferLeadership transfers leadership if the leader is a witness or is leaving. It must be the
// last step, because this node stops planning once it is no longer the leader.
func (p *voterPlan) transferLeadership() {
	l := p.recs[p.Leader]
	if l == nil || !l.Roles.Witness && l.Status != members.Leaving && p.present(p.Leader) {
		return
	}
	recs := sortedRecords(p.Members)
	slices.SortStableFunc(recs, func(a, b *members.Record) int {
		return boolInt(p.Health[a.Name].Unfit) - boolInt(p.Health[b.Name].Unfit)
	})
	for _, r := range recs {
		h := p.Health[r.Name]
		if h.Unfit && l.Status != members.Leaving && p.present(p.Leader) {
			return // the node would return leadership to this witness
		}
		if p.voters[r.Name] && r.Name != p.Leader && r.Status == members.Member && !r.Roles.Witness && h.Alive &&
			h.Applied+p.Policy.MaxLag >= p.Index {
			why := "the leader is a witness"
			if !l.Roles.Witness {
				why = "the leader's status is " + string(l.Status)
			}
			p.step(OpTransfer, r.Name, why)
			return
		}
	}
}

func wantsVote(r *members.Record) bool { return r.Roles.Voter || r.Roles.Witness }

func sortedRecords(in []members.Record) []*members.Record {
	out := make([]*members.Record, 0, len(in))
	for i := range in {
		out = append(out, &in[i])
	}
	slices.SortFunc(out, func(a, b *members.Record) int { return a.Index - b.Index })
	return out
}

func boolInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
