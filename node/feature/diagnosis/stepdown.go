package diagnosis

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// stepDown transfers leadership if this node is a bad leader. It still sends heartbeats, so no election replaces it.
// But with an unreliable disk or control process it grants every lease too late, and without its API port the other
// nodes can neither fail volumes over nor show the status.
func (d *Diagnosis) stepDown(context.Context) {
	me, voters, leases := d.Self().Node, d.Lead.Successors(), d.Table.Leases()
	var why string
	own := d.Current()
	if i := slices.IndexFunc(own, func(f status.Finding) bool { return f.Impairs(me) }); i >= 0 {
		why = "the control process of " + me + " or the disk of its Raft log is unreliable: " + own[i].Why
	} else if !leader.APIReachable(leases, voters, me) {
		why = "no other voter can reach the API port of " + me
		voters = slices.DeleteFunc(voters, func(v string) bool { return leases[v].Left <= 0 })
	} else {
		return
	}
	if to := successor(me, voters, leases, d.Raft.Answers); to != "" {
		d.Lead.TransferLeadership(to, why)
	}
}

// successor returns another voter that responds and has no such fault itself, or "". If all nodes have it,
// leadership therefore stays where it is. The voter's lease does not matter, because this leader may be the reason
// why it has expired.
func successor(me string, voters []string, leases map[string]lease.Seen, responds func(string) bool) string {
	for _, v := range voters {
		l, reported := leases[v]
		findings, _ := lease.FeatureReport[[]status.Finding](l, status.FindingsFeature)
		if v != me && reported && responds(v) && leader.ReachesAPI(leases, me, v) &&
			!slices.ContainsFunc(findings, func(f status.Finding) bool { return f.Impairs(v) }) {
			return v
		}
	}
	return ""
}
