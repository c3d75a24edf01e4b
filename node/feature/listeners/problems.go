package listeners

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// problems includes those of the responding node even without quorum, because a missing address may be
// the reason why it has none.
func (l *listeners) problems(p status.View) (out []api.Problem) {
	if own := l.last.Load(); own != nil {
		out = problemsOf(p.Node, own)
	}
	if p.Stale {
		return out
	}
	for _, m := range p.Members.List() {
		if seen := p.Leases[m.Name]; m.Name != p.Node && seen.Left > 0 {
			r, _ := lease.FeatureReport[report](seen, ipc.ListenFeature)
			out = append(out, problemsOf(m.Name, &r)...)
		}
	}
	return out
}

// problemsOf returns the problems in the report of a node.
func problemsOf(node string, r *report) (out []api.Problem) {
	add := func(code api.ProblemCode, x api.Problem) {
		x.Code, x.Severity, x.Kind, x.Name = code, api.HealthDegraded, "node", node
		out = append(out, x)
	}
	if len(r.Missing) > 0 {
		var names []string
		for _, m := range r.Missing {
			names = append(names, m.Address+" ("+m.Key+")")
		}
		add(api.ProblemNodeAddressMissing, api.Problem{
			What:  "node " + node + " does not have an address on which it should listen",
			Cause: "no interface has the address of " + strings.Join(names, ", "),
			Action: "check the cable and the network settings of " + node + ", or correct its clusterd.toml; " +
				"the ports work as soon as the address appears"})
	}
	if len(r.Changes) > 0 {
		add(api.ProblemNodeListenOutdated, changeProblem(node, r.Changes))
	}
	if r.DLM != "" {
		add(api.ProblemNodeListenOutdated, api.Problem{
			What:   "the kernel's lock manager (DLM) on " + node + " still listens on the node's previous address",
			Cause:  "the kernel keeps the address " + r.DLM + " while a shared filesystem is mounted",
			Action: "unmount all shared filesystems on " + node + " and mount them again, or reboot the node"})
	}
	return out
}

func changeProblem(node string, changes []supervisor.ListenChange) api.Problem {
	var causes []string
	for _, c := range changes {
		causes = append(causes,
			"the "+string(c.Worker)+" worker listens on "+c.Running+", but clusterd has "+c.Key+" = "+c.Configured)
	}
	x := api.Problem{What: "a change of [listen] on " + node + " is not in effect yet", Cause: strings.Join(causes, "; ")}
	if slices.ContainsFunc(changes, func(c supervisor.ListenChange) bool { return c.WorkerIsNewer }) {
		x.Action = "run systemctl restart clusterd on " + node + ", so that clusterd reads its configuration file again"
		return x
	}
	x.Action = "restart the workers; if the previous address no longer works, run systemctl stop clusterd and " +
		"systemctl start clusterd on " + node + " instead"
	x.Command = advice.Run("upgrade restart-workers %s", node)
	return x
}
