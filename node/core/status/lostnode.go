package status

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// LostNodeAdvice returns the next step, as a description and a command, for a volume that is not served
// without a permanently lost node. Every step that loses data asks for confirmation. It returns empty
// strings if no other node has data of the volume, so that the volume can only be deleted.
func LostNodeAdvice(p *RelocationInput, v *storage.Volume, node string) (action, command string) {
	c, a := &v.Config, p.Assess(v)
	show := advice.Run("volume status %s", v.Name)
	if waits, restored := p.Restored[c.UUID]; restored && waits.Best != "" && waits.Best != node {
		return "force-promote the replica of " + v.Name + " on " + waits.Best + ", which may be missing writes",
			recovery.Command(v.Name, waits.Best)
	}
	if w := p.Storage.Workers[node]; v.OnSharedStore() && (w == nil || w.Incarnation != "") {
		return "confirm that " + node + " is powered off, because it could still write to " + v.Store,
			advice.Run("fence_manual %s", node)
	}
	inSync := slices.DeleteFunc(slices.Clone(c.ISR), func(n string) bool { return n == node || !a.WasComplete(n) })
	switch other := a.Best(); {
	case v.State == storage.Removing:
		return "wait until the volume has been removed", show
	case v.State == storage.Creating:
		return "", ""
	case v.Reaches():
		return "wait until another node has taken over the volume, or, if no node can access its disks, " +
			"delete it, starting with " + deleteVolumeCommand(p, v), show
	case len(inSync) > 0 && !c.InSync(other):
		return "bring " + strings.Join(inSync, " or ") + " back online, because its replica has all the data" +
			cmp.Or(lastResortAdvice(p, v), ", or delete the volume, starting with "+deleteVolumeCommand(p, v)), show
	case other == "":
		outdated := othersWhere(c, node, a.WasComplete)
		if len(outdated) > 0 && AllFenced(&p.NodeInput, c) {
			return bringBackOrReplace("bring "+outdated[0]+" back online for its outdated replica of "+v.Name, outdated[0])
		}
		if len(outdated) > 0 {
			return "bring another node with a replica of " + v.Name + " back online, " +
				"or delete the volume, starting with " + deleteVolumeCommand(p, v), show
		}
		if action, command = unrecordedDataAdvice(p, v); action != "" {
			action += "; otherwise delete the volume, starting with " + deleteVolumeCommand(p, v)
		}
		return action, command
	case !c.InSync(other) && slices.Equal(c.ISR, []string{node}):
		return "force-promote the replica of " + v.Name + " on " + other + ", which is missing writes",
			recovery.Command(v.Name, other)
	}
	if action, command = SuspendedAdvice(&p.ReplicaInput, v); action == "" {
		return "wait until another replica has taken over", show
	}
	return action, command
}

// AllFenced reports whether all nodes with a replica are fenced, so that no failover can follow.
func AllFenced(p *NodeInput, c *replica.Config) bool {
	return !slices.ContainsFunc(c.Members(), func(n string) bool {
		r := p.Members.Members[n]
		return r != nil && r.Status != members.Fenced
	})
}

// othersWhere returns the nodes other than the given one that have a replica and meet a condition.
func othersWhere(c *replica.Config, node string, meets func(node string) bool) []string {
	return slices.DeleteFunc(c.Members(), func(n string) bool { return n == node || !meets(n) })
}

// bringBackOrReplace completes the advice to bring a node back with the alternative of replacing that node.
func bringBackOrReplace(bringBack, node string) (action, command string) {
	return bringBack + ", or replace that node first if it is permanently lost too", advice.Run("node replace %s", node)
}

// unrecordedDataAdvice returns the advice for a replica that may have the data of v, although the record does
// not list it or lists it as new. It returns empty strings if there is no such replica.
func unrecordedDataAdvice(p *RelocationInput, v *storage.Volume) (action, command string) {
	c, found, away := &v.Config, p.NodeWithUnlisted(v.Config.UUID), ""
	a := p.Assess(v)
	for _, o := range c.Others {
		switch h := a.Data(o.Node); {
		case a.WasComplete(o.Node) || !a.MayHaveData(o.Node):
		case !h.Reported || h.DiskFailing:
			away = cmp.Or(away, o.Node)
		case c.RolledBack(): // otherwise the node has compared the replica, and has set it aside if it was newer
			found = cmp.Or(found, o.Node)
		}
	}
	switch {
	case found != "":
		return "force-promote the replica on " + found + ", which may be incomplete but may also have been completed " +
				"in the discarded history",
			recovery.Command(v.Name, found)
	case away != "":
		return bringBackOrReplace("bring the replica on "+away+" back online for the data that it may still have", away)
	}
	return "", ""
}

// OthersThatMayHaveData returns the nodes other than the given one whose replicas may have data of v.
func OthersThatMayHaveData(p *ReplicaInput, v *storage.Volume, node string) []string {
	return othersWhere(&v.Config, node, p.Assess(v).MayHaveData)
}

func deleteVolumeCommand(p *RelocationInput, v *storage.Volume) string {
	if luns := p.Storage.LUNsOf(v.Config.UUID); len(luns) > 0 {
		return advice.Run("lun delete %s/%d", luns[0].Target, luns[0].Number)
	}
	return advice.Run("volume delete %s", v.Name)
}

// permanentLossAdvice returns the last part of the advice for a volume whose data exists only on a
// node that is down.
func permanentLossAdvice(node string) string {
	return "; if the node is permanently lost or was reinstalled, run " + advice.Run("node replace %s", node)
}
