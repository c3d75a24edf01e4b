package fencing

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/plan"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// run evicts a live node at an operator's request. The node is then fenced like a failed one.
func (fe *Fences) run(ctx context.Context, _ api.Principal, q api.FenceRun) (api.Done, error) {
	if q.Confirm != q.Node || q.Node == "" {
		return api.Done{}, api.Errorf(api.CodeRefused, advice.Run("fence run %s --confirm %s", q.Node, q.Node),
			"fencing %s stops everything that runs on it: repeat the node's name to confirm", q.Node)
	}
	rec, known := fe.Record(q.Node)
	if rec.Active() && q.Node != fe.Self().Node {
		// Without a fence device or a watchdog, the node keeps running and voting after its fence.
		if err := fe.Votes.Release(ctx, q.Node); err != nil && (fe.mayBeReset(q.Node) || api.AsError(err).Code != api.CodeRefused) {
			return api.Done{}, err
		}
	}
	switch {
	case !known:
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
	case q.Node == fe.Self().Node && httpapi.Forwarder(ctx) != "":
		return api.Done{}, fe.stepDownForFence()
	case q.KeepOut && q.Node != fe.Self().Node:
		res, err := fe.keepOut(ctx, q)
		if err != nil || !rec.Active() {
			return httpapi.Done(res, err, fmt.Sprintf("node %s is %s and blocked from rejoining", rec.Name, rec.Status))
		}
	case !rec.Active():
		return api.Done{}, api.Errorf(api.CodeConflict,
			advice.Run("fence_manual %s", q.Node)+", after you have verified that the node is powered off",
			"%s is already %s", q.Node, rec.Status)
	case q.Node == fe.Self().Node:
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm leave, on "+q.Node,
			"%s is the cluster leader and cannot fence itself", q.Node)
	}
	reason := "an operator requested fencing"
	if q.Reason != "" {
		reason += ": " + q.Reason
	}
	res, err := fe.Lead.Evict(ctx, localnode.MemberOf(&rec), reason)
	return httpapi.Done(res, err,
		fmt.Sprintf("node %s (incarnation %d) is evicted and being fenced", rec.Name, rec.Incarnation))
}

// mayBeReset reports whether a fence device or the node's own watchdog can act on the node after its eviction.
func (fe *Fences) mayBeReset(node string) bool {
	var hasDevice bool
	fe.Cluster().Read(func(v machines.View) { hasDevice = len(v.Fencing.Ways(node).Ways) > 0 })
	return hasDevice || fe.Table.Leases()[node].SelfFence.Watchdog == api.WatchdogArmed
}

// keepOut bars a node from being readmitted. It must precede the eviction, because a node whose
// clusterd is running would otherwise rejoin immediately.
func (fe *Fences) keepOut(ctx context.Context, q api.FenceRun) (fsm.Result, error) {
	return fe.Apply(ctx, fencing.Hold{Now: fe.Clock.Wall(), Node: q.Node, By: operatorOf(q.Operator), Reason: q.Reason})
}

// stepDownForFence transfers leadership, because the request is to fence this node. The returned
// error makes the forwarding node find the new leader and retry there.
func (fe *Fences) stepDownForFence() error {
	fe.Lead.TransferLeadership(fe.Successor(), "the leader is about to be fenced")
	return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show",
		"%s is the leader and cannot be fenced until another node has taken over leadership", fe.Self().Node)
}

var routeEnd = httpapi.NodeRoute[fencing.FenceEnd, api.Done]("POST", PathEnd, api.ForMembers)

// attemptEnded records the result that an executor reports for the attempt that was assigned to it.
func (fe *Fences) attemptEnded(ctx context.Context, _ api.Principal, q fencing.FenceEnd) (api.Done, error) {
	c := httpapi.CallerOf(ctx)
	for _, a := range fe.Fencer.Attempts() {
		if a.ID == q.Attempt && (c.Local || a.Executor != c.ID.Name) {
			return api.Done{}, api.Errorf(api.CodeDenied, "", "fence attempt %d is assigned to %s, not to %v", a.ID, a.Executor, c)
		}
	}
	if q.Outcome == fencing.Abandoned {
		return api.Done{}, api.Errorf(api.CodeDenied, "", "only the leader may abandon a fence attempt")
	}
	res, err := fe.Apply(ctx, q)
	if err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: res.Index}, nil
}

// test queries every fence device of a node without changing anything. It runs the status action,
// or monitor for a device that has no status. It runs on the leader.
func (fe *Fences) test(ctx context.Context, _ api.Principal, q api.FenceTest) (api.FenceTested, error) {
	if _, known := fe.Record(q.Node); !known {
		return api.FenceTested{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
	}
	var ways fencing.Ways
	fe.Cluster().Read(func(v machines.View) { ways = v.Fencing.Ways(q.Node) })
	out := api.FenceTested{APIVersion: api.Version, Node: q.Node, OK: true, By: fe.Self().Node, Results: []api.FenceTestResult{
		{Method: string(fencing.Target), OK: true, Text: fe.targetTest(q.Node)}}}
	for _, w := range ways.Ways {
		steps, err := fe.Fencer.Steps(ctx, fencing.Attempt{Node: q.Node, Device: w.Name})
		if err != nil {
			return api.FenceTested{}, err
		}
		seen := map[string]bool{}
		for _, s := range steps {
			if id := s.Device + "\x00" + s.Plug; seen[id] {
				continue
			} else {
				seen[id] = true
			}
			res := fe.testStep(ctx, q.Node, s)
			res.Method = w.Name
			out.OK = out.OK && res.OK
			out.Results = append(out.Results, res)
		}
	}
	return out, nil
}

func (fe *Fences) testStep(ctx context.Context, node string, s plan.Step) api.FenceTestResult {
	out := api.FenceTestResult{Device: s.Device}
	d, _ := fe.Fencer.Device(s.Device)
	q := s.Request(node)
	q.Delay = 0
	q.Action = agent.Status
	if !slices.Contains(d.Actions, string(agent.Status)) {
		q.Action = agent.Monitor
	}
	if len(s.Executors) > 0 && !slices.Contains(s.Executors, fe.Self().Node) {
		out.Text = "not tested: only " + fmt.Sprint(s.Executors) +
			" can reach the device, and the test runs on the leader, " + fe.Self().Node
		return out
	}
	res, err := fe.Fencer.Agents.Run(ctx, q)
	switch {
	case err != nil:
		out.Text = err.Error()
	case res.OK() || res.Power == agent.PowerOff:
		out.OK, out.Text = true, string(q.Action)+": "+string(res.Power)
	default:
		out.Text = string(q.Action) + ": " + string(res.Outcome) + ": " + res.Why
	}
	if err == nil && res.Took > 0 {
		out.TookNS = res.Took.Round(time.Millisecond)
	}
	return out
}

// targetTest describes what target-level fencing would do for the node.
func (fe *Fences) targetTest(node string) string {
	rec, _ := fe.Record(node)
	if rec.InitiatorName == "" {
		return "built in: the node has no iSCSI initiator, so the targets have no access to revoke"
	}
	text := "built in: every target revokes the access of " + rec.InitiatorName
	fe.Cluster().Read(func(v machines.View) {
		all := v.Members.State()
		for _, name := range all.Revocable(&rec) {
			text += " and " + name
		}
		for _, name := range rec.OtherInitiators {
			if other := all.SharedWith(&rec, name); other != "" {
				text += ", but not that of " + name + ", which " + other + " also uses"
			}
		}
		x, _ := v.Settings.Get(fencing.BeyondKey(node))
		if beyond := fencing.Beyond(x.Value, rec.Incarnation); beyond != "" {
			text += ", but not its access to " + fencing.ExplainBeyond(beyond)
		}
	})
	return text
}
