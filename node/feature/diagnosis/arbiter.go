package diagnosis

import (
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// checkArbiter returns the check whether the arbiter responds every time, and well within the timeout of a
// tiebreak's request. Both voters run it, because either may have to continue alone.
func (d *Diagnosis) checkArbiter() check {
	var h history
	var address string
	return func(ctx context.Context) []status.Finding {
		spec, voters, me := d.Standing.Get().Arbiter, d.Raft.Configuration().Voters(), d.Self().Node
		if spec.Address != address {
			h, address = history{}, spec.Address
		}
		if address == "" || len(voters) != 2 || !slices.Contains(voters, me) {
			h = history{}
			return nil
		}
		began, limit := d.Clock.Now(), d.Config.Times().TTL/4
		switch err := d.Votes.Probe(ctx, spec); {
		case err != nil:
			h.add(interrupted, "requests fail repeatedly: "+err.Error())
			if h.away() {
				return []status.Finding{{Kind: status.UnreachableArbiter, Node: me, Part: address, Why: err.Error()}}
			}
		case d.Clock.Now().Sub(began) > limit:
			h.add(impaired, fmt.Sprintf("requests repeatedly took more than %v", limit))
		default:
			h.add(good, "")
		}
		return h.finding(status.Finding{Kind: status.UnreliableArbiter, Part: address})
	}
}
