package status

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// reportOf returns a node's report on its replica of a volume, or nil if there is no recent report.
func (p *View) reportOf(node, id string) *ipc.VolumeReport {
	if w := p.Storage.Workers[node]; w != nil && w.Incarnation == "" {
		return nil // any report predates the exit of its storage worker
	}
	if l := p.Leases[node]; l.Left > 0 {
		return l.Report(id)
	}
	return nil
}

// copiesOf fills in a with what is known about the replicas of a volume.
func copiesOf(p View, v *storage.Volume, a *api.Volume) {
	c := &v.Config
	a.Want, a.Lineage = c.Want, c.Lineage
	if c.Preferred != c.Primary {
		a.Handover = c.Preferred
	}
	var prim *replica.State
	if r := p.reportOf(c.Primary, c.UUID); r != nil && r.Replica != nil {
		prim = r.Replica
		a.LeaseLeft, a.Failover = r.LeaseLeft, prim.LastFailover
		a.Compared = Compared(prim.Verify)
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
			x.Role, x.Why, x.Repaired = string(r.Replica.Role), r.Replica.Why, p.repaired(c, n)
		} else if r != nil {
			x.Role, x.Why = r.State, r.Error
		}
		if prim != nil {
			for _, o := range prim.Peers {
				if o.Node != n {
					continue
				}
				x.Dirty = o.Dirty
				if o.Syncing {
					x.State, x.Done, x.Sent, x.Rate, x.ETA = "resyncing", o.Done, o.Sent, o.Rate, o.ETA.Round(time.Second)
				}
			}
		}
		a.Members = append(a.Members, x)
	}
	// The preferred node takes over if it can, and otherwise the first in-sync replica that can.
	if heirs := p.heirs(c); slices.Contains(heirs, c.Preferred) {
		a.Next = c.Preferred
	} else if len(heirs) > 0 {
		a.Next = heirs[0]
	}
}

// heirs returns the nodes that could take a volume over from its primary.
func (p *View) heirs(c *replica.Config) []string {
	return slices.DeleteFunc(PlightOf(p, c).Able, func(n string) bool { return n == c.Primary })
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

// Compared returns the progress of a comparison of replicas, or nil if there has been none.
func Compared(v replica.Verify) *api.Scrub {
	if v.State == "" {
		return nil
	}
	return &api.Scrub{State: v.State, Began: v.Began, Ended: v.Ended, Done: v.Done, Size: v.Size, Damaged: uint64(v.Differ), Differ: uint64(v.Open), Rate: v.Rate, Error: v.Error}
}

// takingOver returns the health and its cause for a volume whose primary cannot serve it. It
// returns empty strings if no other in-sync replica is on a running node.
func takingOver(p View, v *storage.Volume, why string) (api.Health, string) {
	x, next := PlightOf(&p, &v.Config), p.heirs(&v.Config)
	if len(next)+len(x.Waiting)+len(x.Shut) == 0 {
		return "", ""
	}
	why += p.barred(v, x.Waiting) + p.barred(v, x.Shut)
	if len(next) > 0 {
		why += "; " + strings.Join(next, " or ") + " takes over"
	}
	return api.HealthFaulted, "its primary " + v.Config.Primary + " " + why
}

// barred explains why the replicas on the given running nodes do not serve.
func (p *View) barred(v *storage.Volume, nodes []string) (why string) {
	for _, n := range nodes {
		r := p.reportOf(n, v.Config.UUID)
		if r.Replica != nil {
			why += "; " + n + ": " + r.Replica.Why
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
	for _, o := range c.Others {
		s := o.Node + " is out of sync"
		if why := p.outOfSync(c, o.Node); why != "" {
			s += ": " + why
		}
		if r := p.reportOf(c.Primary, c.UUID); r != nil && r.Replica != nil {
			for _, x := range r.Replica.Peers {
				if x.Node == o.Node && x.Unread > 0 {
					s = unreadable(c.Primary, &x)
				} else if x.Node == o.Node && x.Syncing && x.ETA > 0 {
					s = fmt.Sprintf("%s is being brought up to date, %v left", o.Node, x.ETA.Round(time.Second))
				} else if x.Node == o.Node && x.Syncing {
					s = o.Node + " is being brought up to date"
				}
			}
		}
		out = append(out, s)
	}
	for _, n := range c.ISR {
		if n != c.Primary && p.Leases[n].Left <= 0 {
			out = append(out, n+" does not answer")
		}
	}
	if short(&p, v) {
		out = append(out, "it has fewer copies than before a node was lost")
	}
	switch {
	case v.Reaches():
		return api.HealthOK, "" // the redundancy of the shared disks is not known here
	case len(c.Members()) == 1:
		return api.HealthDegraded, "not redundant: one copy"
	case len(c.ISR) == 1:
		return api.HealthDegraded, "not redundant now: " + strings.Join(out, ", ")
	case len(out) > 0:
		return api.HealthDegraded, strings.Join(out, ", ")
	}
	return api.HealthOK, ""
}

// unreadable explains that a replica cannot be resynchronized because the in-sync replica has a
// damaged range.
func unreadable(primary string, x *replica.Peer) string {
	return fmt.Sprintf("%s cannot be brought up to date: %s does not read all of the %s at %d", x.Node, primary, Bytes(x.Unread), x.UnreadAt)
}

// troubleWith returns the error that a node reports for its unusable replica of a volume, or "" if
// there is none.
func (p *View) troubleWith(node, id string) string {
	if r := p.reportOf(node, id); r != nil && (r.State == "error" || r.State == "failed") {
		return r.Error
	}
	return ""
}

// outOfSync returns why a replica is out of sync, or "" if nothing is known except that its node
// was away.
func (p *View) outOfSync(c *replica.Config, node string) string {
	if why := p.troubleWith(node, c.UUID); why != "" {
		return why
	}
	if r := p.reportOf(c.Primary, c.UUID); r != nil && r.Replica != nil && p.Leases[node].Left > 0 {
		if why, ok := strings.CutPrefix(r.Replica.Why, node+" is not in sync: "); ok {
			return why
		}
	}
	return ""
}

// making describes the progress of a volume that is being created.
func (p *View) making(v *storage.Volume) string {
	for _, n := range v.Config.ISR {
		if why := p.troubleWith(n, v.Config.UUID); why != "" {
			return n + " cannot make the store: " + why
		}
	}
	return "the store is being made on " + v.Config.Primary
}

// redundancyAdvice returns the advice for a replicated volume that has lost some of its redundancy.
func redundancyAdvice(p View, v *api.Volume) (act, cmd string) {
	cmd = "clusteradm volume status " + v.Name
	if r := p.reportOf(v.Primary, v.UUID); r != nil && r.Replica != nil &&
		slices.ContainsFunc(r.Replica.Peers, func(x replica.Peer) bool { return x.Unread > 0 }) {
		return "write there anew, from a backup if need be; the copy comes up to date by itself then. Replace the disk of " + v.Primary + " after that", cmd
	}
	for _, r := range v.Members {
		if r.State == "primary" || r.State == "in-sync" {
			continue
		}
		if p.troubleWith(r.Node, v.UUID) != "" {
			return "mend the disk of " + r.Node + "; if the copy there is lost, have it made anew",
				"clusteradm volume replica replace " + v.Name + " " + r.Node
		}
		if said := p.reportOf(r.Node, v.UUID); said != nil && said.Replica != nil && strings.Contains(said.Replica.Why, core.Stalled) {
			return "check the disk and the kernel log on " + r.Node + "; the replica returns when the disk answers", cmd
		}
		if l := p.Leases[r.Node]; l.Left > 0 && len(roomProblems(l.Room, r.Node)) > 0 {
			return "make room on " + r.Node + ", then its copy comes up to date by itself; or move it to another node",
				"clusteradm volume replica replace " + v.Name + " " + r.Node
		}
	}
	for _, r := range v.Members {
		if p.Leases[r.Node].Left <= 0 {
			return "bring the nodes that are missing back; copies come up to date by themselves", ""
		}
	}
	return "wait: copies come up to date by themselves", cmd
}
