package diagnosis

import (
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// checkArbiter returns the leader's check whether the arbiter responds every time, and well within the timeout
// of a tiebreak's request.
func (d *Diagnosis) checkArbiter() check {
	var h history
	return func(ctx context.Context) []status.Finding {
		spec := d.Standing.Get().Arbiter
		if _, leads := d.Leader(); !leads || spec.Address == "" || len(d.Raft.Configuration().Voters()) != 2 {
			h = history{}
			return nil
		}
		began, limit := d.Clock.Now(), d.Config.Times().TTL/4
		switch _, err := d.Votes.Ask(ctx, spec, nil); {
		case err != nil:
			h.add(interrupted, "requests fail repeatedly: "+err.Error())
		case d.Clock.Now().Sub(began) > limit:
			h.add(impaired, fmt.Sprintf("requests repeatedly took more than %v", limit))
		default:
			h.add(good, "")
		}
		return h.finding(status.Finding{Kind: status.UnreliableArbiter, Part: spec.Address})
	}
}
