package status

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// SuspendedAdvice returns the advice for a volume whose in-sync replicas are waiting for each other or for
// absent replicas. It returns "" if one of them may serve. After a power loss, the replicas
// determine which of them has the newest data. If all disks were rolled back, no replica may serve
// without an operator's decision.
func SuspendedAdvice(p *ReplicaInput, v *storage.Volume) (action, command string) {
	c, name, a := &v.Config, v.Name, p.Assess(v)
	x := a.States()
	if !x.Stuck() || len(c.Members()) < 2 {
		return "", ""
	}
	here, away := slices.Concat(x.Waiting, x.Unopened), slices.Concat(x.Dead, x.Silent)
	from := here[0]
	if slices.Contains(here, c.Primary) {
		from = c.Primary
	}
	best := from
	if _, newer := a.Newer(from); len(newer) > 0 {
		best = newer[0]
	}
	show, force := advice.Run("volume status %s", name), recovery.Command(name, best)
	h := a.Data(best)

	switch unconfirmed, continues := a.AwaitsReset(); {
	case continues && len(unconfirmed) == 0:
		return "wait while the replicas continue without " + strings.Join(away, " and "), show
	case continues:
		return "bring " + strings.Join(away, " or ") + " back online; if that is impossible, power off " + strings.Join(unconfirmed, " and ") +
			" and confirm that, after which the other replicas continue with all flushed writes", advice.Run("fence_manual %s", unconfirmed[0])
	case h.Freshness >= recovery.Behind: // every running in-sync replica is unfilled
		action = "look for a spare copy with " + recovery.ListCommand(name)
		if len(away) > 0 {
			action = "bring " + strings.Join(away, " or ") + " back online, or " + action
		}
		return action + failingDiskAlternative(a, v), show
	case len(away) > 0:
		action = "bring " + strings.Join(away, " or ") + " back online; if that is impossible, "
	case h.DiskFailing && h.Freshness == recovery.Complete:
		// The replica resumes within seconds, unless its disk hangs or cannot even store the epoch
		// promise.
	case h.Freshness != recovery.Unknown:
		action = "wait while the replicas determine which of them has the newest data"
		if slices.ContainsFunc(here, func(n string) bool { return a.Data(n).Freshness == recovery.Unknown }) {
			action += "; if the volume stays down, force-promote the replica on " + best + ": " + force
		}
		return action, show
	default:
		return "no replica can be promoted automatically; force-promote the replica on " + best +
			", or another one if you know that it is newer", force
	}
	if h.DiskFailing {
		return action + h.RepairAdvice(best) + failingDiskAlternative(a, v), show
	}

	promote := "force-promote the replica on " + best
	if h.Freshness != recovery.Complete {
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

// failingDiskAlternative returns the advice for continuing without the newer replicas whose disks
// are failing.
func failingDiskAlternative(a recovery.Assessment, v *storage.Volume) string {
	c, name, best := &v.Config, v.Name, a.Best()
	if best == "" {
		return ""
	}
	if !c.InSync(best) { // allowed only if no running node could serve an in-sync replica
		off := strings.Join(c.ISR, " and ")
		return "; if that is impossible, power off " + off + ", confirm that with " + advice.Run("fence_manual %s", c.ISR[0]) +
			", and force-promote the replica on " + best + ", which is missing writes: " + recovery.Command(name, best)
	}
	_, lost := a.Newer(best)
	return "; if that is impossible, discard the writes that exist only on " + strings.Join(lost, " and ") + ": " +
		recovery.Command(name, best) + " --give-up " + advice.Quote(strings.Join(lost, ","))
}

// lastResortAdvice returns the advice on which replica to use if the in-sync replicas never return, or ""
// if there is no candidate.
func lastResortAdvice(p *RelocationInput, v *storage.Volume) string {
	if best := p.Assess(v).Best(); best != "" {
		return "; if that is impossible, force-promote the replica on " + best + ", which is missing writes: " +
			recovery.Command(v.Name, best)
	}
	if action, command := unrecordedDataAdvice(p, v); action != "" {
		return "; if that is impossible, " + action + ": " + command
	}
	return ""
}
