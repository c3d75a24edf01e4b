package status

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// reportOf returns a node's report on its replica of a volume, or nil if there is no recent report.
func (p *ReplicaInput) reportOf(node, id string) *ipc.VolumeReport {
	if w := p.Storage.Workers[node]; w != nil && w.Incarnation == "" {
		return nil // any report predates the exit of its storage worker
	}
	if l := p.Leases[node]; l.Left > 0 {
		return l.Report(id)
	}
	return nil
}

// fillReplicas fills in a with what is known about the replicas of a volume.
func fillReplicas(p View, v *storage.Volume, a *api.Volume) {
	c := &v.Config
	a.Want, a.Lineage = c.Want, c.Lineage
	if c.Preferred != c.Primary {
		a.Handover = c.Preferred
	}
	var prim *replica.State
	if r := p.reportOf(c.Primary, c.UUID); r != nil && r.Replica != nil {
		prim = r.Replica
		a.LeaseLeft, a.Failover = r.LeaseLeft, prim.LastFailover
	}
	names := c.Members()
	slices.SortStableFunc(names, func(x, y string) int {
		switch c.Primary {
		case x:
			return -1
		case y:
			return 1
		}
		return 0
	})
	for _, n := range names {
		x := api.Replica{Node: n, State: "in-sync"}
		if n == c.Primary {
			x.State = "primary"
		} else if o := c.Other(n); o != nil {
			x.State = o.State
		}
		for old, by := range v.Replacing {
			if by == n {
				x.Replaces = old
			}
		}
		if r := p.reportOf(n, c.UUID); r != nil && r.Replica != nil {
			x.Role, x.Why, x.Repaired = string(r.Replica.Role), replicaWhy(r), p.repaired(c, n)
		} else if r != nil {
			x.Role, x.Why = r.State, r.Error
		}
		if prim != nil {
			for _, o := range prim.Peers {
				if o.Node != n {
					continue
				}
				x.Dirty = o.Dirty
				if o.Queued {
					x.Why = resyncQueued
				} else if o.Syncing {
					x.State, x.Done, x.Sent, x.Rate, x.ETA = "resyncing", o.Done, o.Sent, o.Rate, o.ETA.Round(time.Second)
				}
			}
		}
		a.Members = append(a.Members, x)
	}
	// The preferred node takes over if it can, and otherwise the first in-sync replica that can.
	if heirs := p.failoverCandidates(v); slices.Contains(heirs, c.Preferred) {
		a.Next = c.Preferred
	} else if len(heirs) > 0 {
		a.Next = heirs[0]
	}
}

// resyncQueued is the reason of a replica whose resync has no place in the budget of a node.
const resyncQueued = "its resync waits for those of other volumes"

// failoverCandidates returns the nodes that could take a volume over from its primary.
func (p *View) failoverCandidates(v *storage.Volume) []string {
	return slices.DeleteFunc(p.Assess(v).States().Able, func(n string) bool { return n == v.Config.Primary })
}

// repaired returns how many blocks of a node's replica were repaired from other replicas. It counts
// the blocks that the node fetched itself and those that any primary sent to it.
func (p *View) repaired(c *replica.Config, node string) (blocks int64) {
	for _, n := range c.Members() {
		r := p.reportOf(n, c.UUID)
		switch {
		case r == nil || r.Replica == nil:
		case n == node:
			blocks += r.Replica.Mended
		default:
			for _, o := range r.Replica.Peers {
				if o.Node == node {
					blocks += o.Mended
				}
			}
		}
	}
	return blocks
}

// failoverHealth returns the health and its cause for a volume whose primary cannot serve it. It
// returns empty strings if no other in-sync replica is on a running node.
func failoverHealth(p View, v *storage.Volume, why string) (api.Health, string) {
	x, next := p.Assess(v).States(), p.failoverCandidates(v)
	if len(next)+len(x.Waiting)+len(x.Unopened) == 0 {
		return "", ""
	}
	why += p.whyNotServing(v, x.Waiting) + p.whyNotServing(v, x.Unopened)
	if len(next) > 0 {
		why += "; " + strings.Join(next, " or ") + " will take over"
	}
	return api.HealthFaulted, "its primary " + v.Config.Primary + " " + why
}

// whyNotServing explains why the replicas on the given running nodes do not serve.
func (p *View) whyNotServing(v *storage.Volume, nodes []string) (why string) {
	for _, n := range nodes {
		r := p.reportOf(n, v.Config.UUID)
		if r.Replica != nil {
			why += "; " + n + ": " + replicaWhy(r)
		} else {
			why += "; " + n + ": " + r.Error
		}
	}
	return why
}

// redundancy returns the health of a volume that is being served, and its cause.
func redundancy(p View, v *storage.Volume) (api.Health, string) {
	c := &v.Config
	var out []string
	slow := p.SlowDisks(c)
	for _, d := range slow {
		out = append(out, p.slowDiskCause(v, d))
	}
	for _, o := range c.Others {
		s := "the replica on " + o.Node + " is out of sync"
		if x := p.failingResync(c, o.Node); x != nil {
			out = append(out, s+", and its resync keeps failing: "+x.LastError)
			continue
		}
		if slices.ContainsFunc(slow, func(d core.SlowDisk) bool { return d.Node == o.Node }) {
			out = append(out, s)
			continue
		}
		if why := p.outOfSync(c, o.Node); why != "" {
			s += ": " + why
		}
		if r := p.reportOf(c.Primary, c.UUID); r != nil && r.Replica != nil {
			for _, x := range r.Replica.Peers {
				if x.Node == o.Node && x.Unread > 0 {
					s = unreadable(c.Primary, &x)
				} else if x.Node == o.Node && x.Queued {
					s = "the replica on " + o.Node + " is out of sync: " + resyncQueued
				} else if x.Node == o.Node && x.Syncing && x.ETA > 0 {
					s = fmt.Sprintf("the replica on %s is resyncing (%v left)", o.Node, x.ETA.Round(time.Second))
				} else if x.Node == o.Node && x.Syncing {
					s = "the replica on " + o.Node + " is resyncing"
				}
			}
		}
		out = append(out, s)
	}
	for _, n := range c.ISR {
		if n != c.Primary && p.Leases[n].Left <= 0 {
			out = append(out, n+" is not responding")
		}
	}
	if missesReplica(&p, v) {
		out = append(out, "a replica was lost with its node or its disk, and has not been replaced")
	}
	switch {
	case v.Reaches():
		return api.HealthOK, "" // the redundancy of the shared disks is not known here
	case len(c.Members()) == 1:
		return api.HealthDegraded, "not redundant: the volume has only one replica"
	case len(c.ISR) == 1:
		return api.HealthDegraded, "only one replica is in sync: " + strings.Join(out, "; ")
	case len(out) > 0:
		return api.HealthDegraded, strings.Join(out, "; ")
	}
	return api.HealthOK, ""
}

// unreadable explains that a replica cannot be resynchronized because the in-sync replica has a
// damaged range.
func unreadable(primary string, x *replica.Peer) string {
	return fmt.Sprintf("the replica on %s cannot be resynced: %s has unreadable blocks in the %s at byte offset %d",
		x.Node, primary, Bytes(x.Unread), x.UnreadAt)
}

// replicaError returns the error that a node reports for its unusable replica of a volume, or "" if
// there is none.
func (p *View) replicaError(node, id string) string {
	if r := p.reportOf(node, id); r != nil && (r.State == "error" || r.State == "failed") {
		return r.Error
	}
	return ""
}

// outOfSync returns why a replica is out of sync, or "" if nothing is known except that its node
// was away.
func (p *View) outOfSync(c *replica.Config, node string) string {
	if why := p.replicaError(node, c.UUID); why != "" {
		return why
	}
	if r := p.reportOf(c.Primary, c.UUID); r != nil && r.Replica != nil && p.Leases[node].Left > 0 {
		// The report of a primary has no field for this reason. Every release uses this prefix.
		if why, ok := strings.CutPrefix(r.Replica.Why, node+" is not in sync: "); ok {
			return why
		}
	}
	return ""
}

// creationProgress describes the progress of a volume that is being created.
func (p *View) creationProgress(v *storage.Volume) string {
	for _, n := range v.Config.ISR {
		if why := p.replicaError(n, v.Config.UUID); why != "" {
			return n + " cannot create the backing store: " + why
		}
	}
	return "the backing store is being created on " + AwaitedCreator(v)
}

// AwaitedCreator returns the node for which the creation of a volume waits. That is the primary, unless
// only other nodes have yet to create their replicas.
func AwaitedCreator(v *storage.Volume) string {
	for _, node := range slices.Concat([]string{v.Config.Primary}, v.Config.ISR, v.Config.Members()) {
		if !v.Made(node) {
			return node
		}
	}
	return v.Config.Primary
}

// redundancyAdvice returns the problem code and the advice for a replicated volume that has lost
// some of its redundancy.
func redundancyAdvice(p View, v *api.Volume) (code api.ProblemCode, action, command string) {
	show := advice.Run("volume status %s", v.Name)
	if r := p.reportOf(v.Primary, v.UUID); r != nil && r.Replica != nil &&
		slices.ContainsFunc(r.Replica.Peers, func(x replica.Peer) bool { return x.Unread > 0 }) {
		return api.ProblemVolumeResyncBlocked, "overwrite the unreadable range, from a backup if necessary, " +
			"so that the resync can finish; then replace the disk on " + v.Primary, show
	}
	for _, r := range v.Members {
		if r.State == "primary" || r.State == "in-sync" {
			continue
		}
		replace := advice.Run("volume replica replace %s %s", v.Name, r.Node)
		if SetAsideReportOf(p.Leases[r.Node]).Covered {
			return api.ProblemVolumeReplicaFailed, uncoverAdvice(r.Node), advice.Run("node show %s", r.Node)
		}
		if StorageUnmounted(p.Leases[r.Node]) {
			return api.ProblemVolumeReplicaFailed, "mount the data disk on " + r.Node, advice.Run("node show %s", r.Node)
		}
		if p.IsAbsent(v.UUID, r.Node) {
			action, command = p.absentReplicaAdvice(r.Node, replace)
			return api.ProblemVolumeReplicaFailed, action, command
		}
		if v.Encrypted && p.replicaError(r.Node, v.UUID) != "" {
			return api.ProblemVolumeReplicaFailed, "if the cause concerns a key, follow its advice; otherwise repair or " +
				"remount the disk on " + r.Node + "; only if the data or the key file is lost, run " + replace, show
		}
		if p.replicaError(r.Node, v.UUID) != "" {
			return api.ProblemVolumeReplicaFailed,
				"repair or remount the disk on " + r.Node + "; if the data is lost, drain " + r.Node + ", restart it with a new " +
					"disk, undrain it, and then replace the replica", replace
		}
		if report := p.reportOf(r.Node, v.UUID); report != nil && report.Replica != nil && stalled(report.Replica) {
			return api.ProblemVolumeReplicaFailed, "check the disk and the kernel log on " + r.Node +
				"; the replica resyncs when the disk responds again", show
		}
		if l := p.Leases[r.Node]; l.Left > 0 && volumesLackSpace(l.Room) {
			return api.ProblemVolumeReplicaFailed,
				"free up space on " + r.Node + " so that its replica can resync, or move the replica to another node", replace
		}
	}
	for _, r := range v.Members {
		if p.Leases[r.Node].Left <= 0 {
			action, command = p.missingNodeAdvice(v.UUID, r.Node)
			return api.ProblemVolumeDegraded, action, command
		}
	}
	if rec := p.Storage.Volumes[v.UUID]; rec != nil {
		if code, action = p.slownessAdvice(&rec.Config); action != "" {
			return code, action, show
		}
	}
	return api.ProblemVolumeDegraded, "wait for the replicas to resync automatically", show
}

// stalled reports whether a replica has stepped down because its backing store hangs. The report
// has no field for that, only a fixed phrase.
func stalled(s *replica.State) bool {
	return strings.Contains(s.Why, core.Stalled)
}
