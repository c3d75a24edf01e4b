package status

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// SuspendedAdvice returns the advice for a volume whose in-sync replicas are waiting for each other or for
// absent replicas. It returns "" if one of them may serve. After a power loss, the replicas
// determine which of them has the newest data. If all disks were rolled back, no replica may serve
// without an operator's decision.
func SuspendedAdvice(p *View, c *replica.Config, name string) (action, command string) {
	x := ReplicaStatesOf(p, c)
	if !x.Stuck() || len(c.Members()) < 2 {
		return "", ""
	}
	here, away := slices.Concat(x.Waiting, x.Unopened), slices.Concat(x.Dead, x.Silent)
	from := here[0]
	if slices.Contains(here, c.Primary) {
		from = c.Primary
	}
	best := NewestReplica(p, c, from)
	show, force := advice.Run("volume status %s", name), forcePromoteCommand(name, best)
	h := p.replicaData(c, best)

	switch {
	case h.freshness >= behind: // every running in-sync replica is unfilled
		action = "look for a set-aside replica with clusteradm volume adopt"
		if len(away) > 0 {
			action = "bring " + strings.Join(away, " or ") + " back online, or " + action
		}
		return action + failingDiskAlternative(p, c, name), show
	case len(away) > 0:
		action = "bring " + strings.Join(away, " or ") + " back online; if that is impossible, "
	case h.diskFailing && h.freshness == complete:
		// The replica resumes within seconds, unless its disk hangs or cannot even store the epoch
		// promise.
	case h.freshness != unknown:
		action = "wait while the replicas determine which of them has the newest data"
		if slices.ContainsFunc(here, func(n string) bool { return p.replicaData(c, n).freshness == unknown }) {
			action += "; if the volume stays down, force-promote the replica on " + best + ": " + force
		}
		return action, show
	default:
		return "no replica can be promoted automatically; force-promote the replica on " + best +
			", or another one if you know that it is newer", force
	}
	if h.diskFailing {
		return action + h.repairAdvice(best) + failingDiskAlternative(p, c, name), show
	}

	promote := "force-promote the replica on " + best
	if h.freshness != complete {
		promote += ", which may be missing writes"
	}
	if len(x.Silent) == 0 {
		return action + promote, force
	}
	confirm := advice.Run("fence_manual %s", x.Silent[0])
	return action + "power off " + strings.Join(x.Silent, " and ") + ", confirm that with clusteradm fence_manual, and " +
		promote + ": " + force, confirm
}

// replicaWhy returns why an open replica does not serve or is degraded. The replica's own text would
// advise the promotion of an unfilled replica.
func replicaWhy(r *ipc.VolumeReport) string {
	if r.Unfilled && r.Replica.Role == core.Suspended && !r.Replica.Failed {
		return "the replica never completed its initial sync"
	}
	return r.Replica.Why
}

// forcePromoteCommand returns the command that force-promotes the replica on node.
func forcePromoteCommand(name, node string) string {
	return advice.Run("volume force-promote %s --node %s", name, node)
}

// failingDiskAlternative returns the advice for continuing without the newer replicas whose disks
// are failing.
func failingDiskAlternative(p *View, c *replica.Config, name string) string {
	best := bestRunningReplica(p, c)
	if best == "" {
		return ""
	}
	if !c.InSync(best) { // allowed only if no running node could serve an in-sync replica
		off := strings.Join(c.ISR, " and ")
		return "; if that is impossible, power off " + off + ", confirm that with " + advice.Run("fence_manual %s", c.ISR[0]) +
			", and force-promote the replica on " + best + ", which is missing writes: " + forcePromoteCommand(name, best)
	}
	_, lost := NewerReplicas(p, c, best)
	return "; if that is impossible, discard the writes that exist only on " + strings.Join(lost, " and ") + ": " +
		forcePromoteCommand(name, best) + " --give-up " + advice.Quote(strings.Join(lost, ","))
}

// bestRunningReplica returns the running node that has the newest replica on a healthy disk, or ""
// if there is none.
func bestRunningReplica(p *View, c *replica.Config) (best string) {
	for _, n := range c.Members() {
		if p.isReadable(c, n) && (best == "" || p.replicaData(c, n).newer(p.replicaData(c, best))) {
			best = n
		}
	}
	return best
}

// lastResortAdvice returns the advice on which replica to use if the in-sync replicas never return, or ""
// if there is no candidate.
func lastResortAdvice(p *View, v *storage.Volume) string {
	if best := bestRunningReplica(p, &v.Config); best != "" {
		return "; if that is impossible, force-promote the replica on " + best + ", which is missing writes: " +
			forcePromoteCommand(v.Name, best)
	}
	if action, command := unrecordedDataAdvice(p, v); action != "" {
		return "; if that is impossible, " + action + ": " + command
	}
	return ""
}
