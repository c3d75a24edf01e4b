package status

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// WayOut returns the advice for a volume whose in-sync replicas are waiting for each other or for
// absent replicas. It returns "" if one of them may serve. After a power loss, the replicas
// determine which of them has the newest data. If all disks were rolled back, no replica may serve
// without an operator's decision.
func WayOut(p *View, c *replica.Config, name string) (action, command string) {
	x := PlightOf(p, c)
	if !x.Stuck() || len(c.Members()) < 2 {
		return "", ""
	}
	here, away := slices.Concat(x.Waiting, x.Shut), slices.Concat(x.Dead, x.Silent)
	from := here[0]
	if slices.Contains(here, c.Primary) {
		from = c.Primary
	}
	best := Newest(p, c, from)
	show, force := "clusteradm volume status "+name, forced(name, best)
	h := p.had(c, best)

	switch {
	case len(away) > 0:
		action = "bring " + strings.Join(away, " or ") + " back; if that is impossible, "
	case h.fails && h.grade == whole:
		// The replica resumes within seconds, unless its disk hangs or cannot even store the epoch
		// promise.
	case h.grade != unknown:
		action = "wait: the copies find out which of them has the most"
		if slices.ContainsFunc(here, func(n string) bool { return p.had(c, n).grade == unknown }) {
			action += "; if that lasts, go on with the one on " + best + ": " + force
		}
		return action, show
	default:
		return "no copy may serve by itself; go on with the one on " + best + ", or name another that is newer", force
	}
	if h.fails {
		return action + h.mend(best) + instead(p, c, name), show
	}

	action += "go on with the copy on " + best
	if h.grade != whole {
		action += ", which may lack writes"
	}
	if len(x.Silent) == 0 {
		return action, force
	}
	action += ": say that " + strings.Join(x.Silent, " and ") + " is off, then run " + force
	return action, "clusteradm fence_manual " + x.Silent[0]
}

// forced returns the command that force-promotes the replica on node.
func forced(name, node string) string {
	return "clusteradm volume force-promote " + name + " --node " + node
}

// instead returns the advice for continuing without the newer replicas whose disks are failing.
func instead(p *View, c *replica.Config, name string) string {
	best := left(p, c)
	if best == "" {
		return ""
	}
	if !c.InSync(best) { // allowed only if no running node could serve an in-sync replica
		off := strings.Join(c.ISR, " and ")
		return "; if that is impossible, switch " + off + " off, say so with clusteradm fence_manual " + c.ISR[0] +
			", and go on with the copy on " + best + ", which lacks writes: " + forced(name, best)
	}
	_, lost := Newer(p, c, best)
	return "; if that is impossible, lose what only " + strings.Join(lost, " and ") + " has: " +
		forced(name, best) + " --give-up " + strings.Join(lost, ",")
}

// left returns the running node that has the newest replica on a healthy disk, or "" if there is
// none.
func left(p *View, c *replica.Config) (best string) {
	for _, n := range c.Members() {
		h, o := p.had(c, n), c.Other(n)
		if !h.heard || h.fails || o != nil && o.State == core.NewCopy {
			continue
		}
		if best == "" || h.newer(p.had(c, best)) {
			best = n
		}
	}
	return best
}

// lastResort returns the advice on which replica to promote if the only in-sync replica never
// returns, or "" if there is no candidate.
func lastResort(p *View, c *replica.Config, name string) string {
	best := left(p, c)
	if best == "" {
		return ""
	}
	return "; if it never comes, go on with the copy on " + best + ", which lacks writes: " + forced(name, best)
}
