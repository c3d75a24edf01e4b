package join

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// refusals describes the nodes that are being refused admission, for status.
type refusals struct {
	Refused *api.Error // why the leader refuses this node
	HeldOut map[string]time.Duration
	// Doubles lists, by node name, the addresses of the machines that run under the same name.
	Doubles map[string][]string
	Unclean map[string]unclean
}

// problems returns the status entries for a refusal of this node and for duplicate machines.
func (p *refusals) problems(node string) (out []api.Problem) {
	if e := p.Refused; e != nil {
		out = append(out, api.Problem{Severity: api.HealthFaulted, Code: api.ProblemNodeRefused, Kind: "node", Name: node,
			What: node + " is not admitted to the cluster", Cause: e.Message,
			Action: cmp.Or(e.Next, "wait; the node retries automatically")})
	}
	for _, n := range slices.Sorted(maps.Keys(p.Doubles)) {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemNodeCloned, Kind: "node", Name: n,
			What: "more than one machine is running as node " + n,
			Cause: "the machines are at " + strings.Join(p.Doubles[n], " and ") +
				"; one has a clone of the other's data, and only the machine that was there first is admitted",
			Action: "power off the clone, or give it an empty data_dir and its own node name"})
	}
	return out
}

func (jo *Joins) refusals() refusals {
	now, a := jo.Clock.Now(), &jo.adm
	p := refusals{HeldOut: map[string]time.Duration{}, Doubles: map[string][]string{}, Unclean: map[string]unclean{}}
	// LeaseLeft takes the member's lock, under which Granted takes a.mu, so it must be called
	// first.
	leased := jo.LeaseLeft() > 0
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.refused != nil && !leased {
		p.Refused = api.AsError(a.refused)
	}
	for n, end := range a.held {
		if left := end.Sub(now); left > 0 {
			p.HeldOut[n] = left
		}
	}
	for n, u := range a.unclean {
		if now.Sub(u.at) < 2*jo.Config.Times().TTL { // a waiting node retries several times a second
			p.Unclean[n] = u
		}
	}
	for n, vs := range a.boots {
		if at := concurrentAddresses(vs, now, jo.Config.Times()); len(at) > 1 {
			p.Doubles[n] = at
		}
	}
	return p
}

// heldOut returns the status entry for a flapping node and reports whether the node is held out.
func (p *refusals) heldOut(node string) (api.Problem, bool) {
	left, ok := p.HeldOut[node]
	return api.Problem{Severity: api.HealthDegraded, Code: api.ProblemNodeFlapping, Kind: "node", Name: node,
		What:  fmt.Sprintf("node %s must wait %v before it can rejoin", node, left.Round(time.Second)),
		Cause: "it was evicted more than twice within ten minutes, and every eviction forces the other nodes to recover",
		Action: "check the node's network, load and disk to find out why it keeps failing; " +
			"rebooting the node ends the wait", Command: "clusteradm fence history"}, ok
}

// Status returns the nodes that are being refused admission, with their status entries.
func (jo *Joins) Status() status.Admission {
	p := jo.refusals()
	out := status.Admission{Refused: p.Refused != nil, Problems: p.problems(jo.Self().Node),
		HeldOut: map[string]api.Problem{}, Doubles: p.Doubles}
	if peer := jo.Excluded(); peer != "" && jo.Standing.Get().Other == nil {
		out.Refused, out.Problems = true, append(out.Problems, notAMember(jo.Self().Node, peer))
	}
	for n, u := range p.Unclean {
		out.HeldOut[n] = u.problem(n)
	}
	for n := range p.HeldOut {
		out.HeldOut[n], _ = p.heldOut(n)
	}
	return out
}
