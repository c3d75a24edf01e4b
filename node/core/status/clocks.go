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

const setClock = "set it, and have it kept by a time service; timedatectl shows whether one runs"

// ownClockProblem reports that the local clock is set to the past, as after a boot without a clock
// battery. Such a node accepts no peer and cannot reach a leader.
func ownClockProblem(p View) (out problems) {
	if k := p.Keys; !k.Early.IsZero() {
		out.add(api.HealthFaulted, "the clock of node "+p.Node+" says "+k.Clock.UTC().Format(time.DateOnly),
			"its own certificate begins on "+k.Early.UTC().Format(time.DateOnly)+": until then it trusts no other node", setClock, "")
	}
	return out
}

// clockProblems reports the nodes whose clocks differ from those of the majority.
func clockProblems(p View, nodes []api.Node) (out problems) {
	says := map[string]time.Time{}
	var names []string
	for _, n := range nodes {
		if l := p.Leases[n.Name]; n.State == api.NodeOnline && l.Clock != 0 {
			says[n.Name] = time.Unix(l.Clock, 0).UTC()
			names = append(names, n.Name)
		}
	}
	agree := func(with string) (who []string) {
		for _, n := range names {
			if says[n].Sub(says[with]).Abs() <= clockLimit {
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
	const harm = "certificates, the history and what is kept for a time go by it"
	if 2*len(most) <= len(names) && len(names) > 0 {
		var each []string
		for _, n := range names {
			each = append(each, n+" says "+says[n].Format(time.DateTime)+"Z")
		}
		out.add(api.HealthDegraded, "the clocks of the nodes differ", strings.Join(each, ", ")+"; "+harm, "find out which one is wrong; "+setClock, "")
		return out
	}
	for _, n := range names {
		if slices.Contains(most, n) {
			continue
		}
		by, word := says[n].Sub(says[most[0]]), "ahead"
		if by < 0 {
			by, word = -by, "behind"
		}
		out.add(api.HealthDegraded, fmt.Sprintf("the clock of node %s is %s %s", n, longTime(by), word),
			"it says "+says[n].Format(time.DateTime)+"Z, unlike those of most nodes; "+harm, setClock, "")
	}
	return out
}

// longTime formats a duration that may be as long as years.
func longTime(d time.Duration) string {
	if days := d.Round(24*time.Hour) / (24 * time.Hour); days >= 2 {
		return fmt.Sprintf("%d days", days)
	}
	return d.Round(time.Minute).String()
}
