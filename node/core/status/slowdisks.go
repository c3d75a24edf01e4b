package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// SlowDisks returns the replicas of a volume whose nodes are running and whose disks are slow. It
// includes the findings of a previous primary, because its successor needs time for its own. It uses
// only p.Storage and p.Leases.
func (p *ReplicaInput) SlowDisks(c *replica.Config) (out []core.SlowDisk) {
	all := c.Members()
	for _, n := range all {
		r := p.reportOf(n, c.UUID)
		if r == nil || r.Replica == nil {
			continue
		}
		for _, d := range r.Replica.SlowDisks {
			if slices.Contains(all, d.Node) && p.Leases[d.Node].Left > 0 &&
				!slices.ContainsFunc(out, func(o core.SlowDisk) bool { return o.Node == d.Node }) {
				out = append(out, d)
			}
		}
	}
	return out
}

// slowDiskCause describes a slow disk of a volume.
func (p *View) slowDiskCause(v *storage.Volume, d core.SlowDisk) string {
	kind := "write"
	if d.Flushes {
		kind = "flush"
	}
	store := cmp.Or(v.LV, v.Store, p.Leases[d.Node].Room.Volumes.Path, "storage.dir")
	return fmt.Sprintf("the disk of %s is slow (backing store: %s): a %s takes %v there, and %v on the other replicas",
		d.Node, store, kind, roundLatency(d.Latency), roundLatency(d.Others))
}

// roundLatency rounds a latency for display.
func roundLatency(d time.Duration) time.Duration {
	if d < time.Millisecond {
		return d.Round(time.Microsecond)
	}
	return d.Round(time.Millisecond)
}

// slowDiskAdvice returns the advice for a volume with a slow disk, or "".
func (p *View) slowDiskAdvice(c *replica.Config) string {
	slow := p.SlowDisks(c)
	if len(slow) == 0 {
		return ""
	}
	node := slow[0].Node
	action := "check the health and the load of the disk on " + node + ", or move the replica to another node; "
	switch {
	case !c.InSync(node):
		return action + "hosts no longer wait for that replica, and it rejoins when its disk is fast again"
	case len(c.ISR) <= max(2, c.MinInSync):
		return action + "hosts wait for that replica, because the volume has too few others to continue without it"
	case node == c.Primary:
		return action + "the volume continues without that replica after a handover, which is automatic " +
			"unless the volume is pinned or a host has no path to another replica"
	}
	return action + "hosts wait for that replica until it has left the in-sync set"
}

// failingResync returns the primary's report on a replica whose node is running and whose resync keeps
// failing, or nil.
func (p *View) failingResync(c *replica.Config, node string) *replica.Peer {
	r := p.reportOf(c.Primary, c.UUID)
	if r == nil || r.Replica == nil || c.InSync(node) || p.Leases[node].Left <= 0 || p.replicaError(node, c.UUID) != "" {
		return nil
	}
	for i := range r.Replica.Peers {
		if x := &r.Replica.Peers[i]; x.Node == node && x.Failures >= core.FailingResync {
			return x
		}
	}
	return nil
}

// slownessAdvice returns the problem code and the advice for a volume with a slow disk or a failing
// resync. The action is empty if the volume has neither.
func (p *View) slownessAdvice(c *replica.Config) (code api.ProblemCode, action string) {
	if action = p.slowDiskAdvice(c); action != "" {
		return api.ProblemVolumeSlowDisk, action
	}
	for _, o := range c.Others {
		switch x := p.failingResync(c, o.Node); {
		case x == nil:
		case strings.Contains(x.LastError, core.ErrNoSpace.Error()): // the error arrives as text from the replica's node
			return api.ProblemVolumeResyncFailing, "free up or add space on " + o.Node + ", or move its replica to another node " +
				"with " + advice.Run("volume replica replace %s %s", p.Storage.Volumes[c.UUID].Name, o.Node) +
				"; the resync is retried at least every 30 seconds"
		default:
			return api.ProblemVolumeResyncFailing, "check the disk of " + o.Node + " and the replication link between " +
				c.Primary + " and " + o.Node + ", including its MTU; the resync is retried at least every 30 seconds"
		}
	}
	return "", ""
}
