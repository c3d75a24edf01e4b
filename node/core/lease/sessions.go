package lease

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// sessionPollInterval is how often AwaitSessions checks for renewals.
const sessionPollInterval = 50 * time.Millisecond

// AwaitSessions waits for two further renewals from every storage node, so that the leader knows of the logins
// and logouts that preceded the request. It refuses the operation if a node keeps its lease without
// renewing it, as during a restart of clusterd, because that node still accepts logins.
func (t *Table) AwaitSessions(ctx context.Context, operation string, nodes func() []members.Record) error {
	// A node that renews once more and then dies holds its lease for up to two periods.
	before, end := t.Leases(), t.clock.Now().Add(2*t.cfg.TTL)
	renewals := map[string]int{}
	for {
		late, behind, leases := t.clock.Now() > end, "", t.Leases()
		for _, r := range nodes() { // a new leader's table lacks the nodes that have not renewed yet
			l := leases[r.Name]
			if l.Seq != before[r.Name].Seq { // each stream counts from 1
				renewals[r.Name]++
			}
			left, _ := t.Left(localnode.MemberOf(&r)) // does not include an extension
			leased := left > 0 || r.Lease > 0
			// A new control process reports no sessions until the first report of the worker that it adopts.
			state := l.Workers[string(ipc.Storage)].State
			reported := left > 0 && renewals[r.Name] >= 2 && state != "down" && state != "starting"
			if leased && !reported && r.Active() && r.Roles.Storage {
				behind = r.Name
			}
		}
		before = leases
		if behind == "" {
			return nil
		}
		if late {
			return api.Errorf(api.CodeRefused, "clusteradm status",
				"cannot %s: node %s has not reported which hosts are logged in; try again when it is online", operation, behind)
		}
		if err := t.clock.Sleep(ctx, sessionPollInterval); err != nil {
			return err
		}
	}
}
