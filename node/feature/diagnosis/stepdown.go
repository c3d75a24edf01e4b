package diagnosis

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// stepDown transfers leadership if this node's own disk or control process is unreliable. Such a leader still
// sends heartbeats, so no election replaces it, but it grants every lease too late.
func (d *diagnosis) stepDown(context.Context) {
	me := d.Self().Node
	own := d.current()
	i := slices.IndexFunc(own, func(f status.Finding) bool { return hindersLeader(f, me) })
	if i < 0 {
		return
	}
	if to := successor(me, d.Raft.Configuration().Voters(), d.Table.Leases(), d.Raft.Answers); to != "" {
		d.Lead.TransferLeadership(to, "the control process of "+me+" or the disk of its Raft log is unreliable: "+own[i].Why)
	}
}

// hindersLeader reports whether a finding makes the node a bad leader.
func hindersLeader(f status.Finding, node string) bool {
	return f.Node == node && (f.Kind == status.FailingDataDir || f.Kind == status.SlowProcess && f.Part == status.ControlProcess)
}

// successor returns another voter that responds and has no such finding itself, or "". If all nodes are slow,
// leadership therefore stays where it is. The voter's lease does not matter, because this leader may be the reason
// why it has expired.
func successor(me string, voters []string, leases map[string]lease.Seen, responds func(string) bool) string {
	for _, v := range voters {
		l, reported := leases[v]
		findings, _ := lease.FeatureReport[[]status.Finding](l, status.FindingsFeature)
		if v != me && reported && responds(v) && !slices.ContainsFunc(findings, func(f status.Finding) bool { return hindersLeader(f, v) }) {
			return v
		}
	}
	return ""
}
