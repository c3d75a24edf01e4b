package status

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// clockLimit is the largest tolerated difference between clocks. It must allow for the times that
// nodes report being a few seconds old.
const clockLimit = time.Minute

const setClock = "correct the clock and enable time synchronization (check it with timedatectl)"

// ownClockProblem reports that the local clock is set to the past, as after a boot without a clock
// battery. Such a node accepts no peer and cannot reach a leader.
func ownClockProblem(p View) (out problems) {
	if k := p.Keys; !k.Early.IsZero() {
		out.add(api.ProblemNodeClockBeforeCertificate, p.Node, api.Problem{Severity: api.HealthFaulted,
			What: "the clock of node " + p.Node + " is set to " + k.Clock.UTC().Format(time.DateOnly),
			Cause: "the node's certificate is not valid before " + k.Early.UTC().Format(time.DateOnly) +
				", so the node cannot connect to other nodes",
			Action: setClock})
	}
	return out
}

// clockProblems reports the nodes whose clocks differ from those of the majority.
func clockProblems(p View, nodes []api.Node) (out problems) {
	clocks := map[string]time.Time{}
	var names []string
	for _, n := range nodes {
		if l := p.Leases[n.Name]; n.State == api.NodeOnline && l.Clock != 0 {
			clocks[n.Name] = time.Unix(l.Clock, 0).UTC()
			names = append(names, n.Name)
		}
	}
	agree := func(with string) (who []string) {
		for _, n := range names {
			if clocks[n].Sub(clocks[with]).Abs() <= clockLimit {
				who = append(who, n)
			}
		}
		return who
	}

	var most []string
	for _, n := range names {
		if who := agree(n); len(who) > len(most) {
			most = who
		}
	}
	const harm = "certificate validity, history timestamps and retention periods depend on the clock"
	if 2*len(most) <= len(names) && len(names) > 0 {
		var each []string
		for _, n := range names {
			each = append(each, n+" reports "+clocks[n].Format(time.DateTime)+"Z")
		}
		out.add(api.ProblemClusterClocksDiffer, wholeCluster, api.Problem{Severity: api.HealthDegraded,
			What:   "the clocks of the nodes differ",
			Cause:  strings.Join(each, ", ") + "; " + harm,
			Action: "find the node with the wrong time, then " + setClock})
		return out
	}
	for _, n := range names {
		if slices.Contains(most, n) {
			continue
		}
		by, word := clocks[n].Sub(clocks[most[0]]), "ahead"
		if by < 0 {
			by, word = -by, "behind"
		}
		out.add(api.ProblemNodeClockSkew, n, api.Problem{Severity: api.HealthDegraded,
			What:   fmt.Sprintf("the clock of node %s is %s %s", n, formatLongDuration(by), word),
			Cause:  n + " reports " + clocks[n].Format(time.DateTime) + "Z, which differs from most other nodes; " + harm,
			Action: setClock})
	}
	return out
}

// formatLongDuration formats a duration that may be as long as years.
func formatLongDuration(d time.Duration) string {
	if days := d.Round(24*time.Hour) / (24 * time.Hour); days >= 2 {
		return fmt.Sprintf("%d days", days)
	}
	return d.Round(time.Minute).String()
}
