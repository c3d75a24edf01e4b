package placement

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// These durations control the automatic maintenance of volumes.
const (
	// preferenceTime is how long a preferred primary serves before the preference is cleared. If a
	// failover happens within that time, the volume moves back afterwards.
	preferenceTime = time.Second
	// Settle is how long a volume must stay unchanged before it is moved. It is also how long a
	// preferred primary may be absent before the preference is cleared.
	Settle = 5 * time.Second
)

// Planner plans the automatic maintenance of volumes, and tracks how long volumes and nodes have
// been unchanged. A new leader starts with an empty Planner.
type Planner struct {
	epochs map[string]uint64
	since  map[string]env.Boot // when that epoch was first seen, by volume
	quiet  quietPeriod
	pins   storage.Pins // as of the current call of Next
	began  env.Boot     // time of the first call of Next

	paths    *Paths                    // as of the last call of Observe
	missing  map[hostOfVolume]env.Boot // since when each primary has served, and each host has had no path to it
	cutOff   map[string][]string       // the hosts that have had none for too long, by volume
	backoffs map[string]*backoff       // by volume, or by the oldest volume of a group
	moves    map[string]*groupMove     // by the first address of the group

	// Gate withholds the removal of replicas, and Format is the cluster format. The caller sets both before each
	// call of Next.
	Gate   erasure.Gate
	Format uint32

	// Waits is set if an action will become due for some volume after a delay, even if the state
	// does not change.
	Waits bool
	// Handovers explains the handovers that the last call of Next has requested for the sake of hosts.
	Handovers []Handover
}

// Handover is the request to move the primary of a volume, and of its group, to another node.
type Handover struct{ Volume, Node, Why string }

func (t *Planner) handOver(v *storage.Volume, to, why string) fsm.Command {
	t.Handovers = append(t.Handovers, Handover{v.Name, to, why})
	return storage.VolumePrefer{UUID: v.Config.UUID, Node: to}
}

// withdraw returns the command that clears the present preference of v.
func (t *Planner) withdraw(v *storage.Volume) fsm.Command {
	return storage.VolumePrefer{UUID: v.Config.UUID}.Withdrawing(v.Config.Preferred, t.Format)
}

// Next returns the maintenance that is due according to the last call of Observe. The commands keep groups
// together, make primaries follow their hosts, clear preferences that are fulfilled or cannot be fulfilled,
// and balance the primaries across the nodes. The orders remove replicas that have been replaced.
func (t *Planner) Next(now env.Boot, spots []StorageNode) (out []fsm.Command, removals []erasure.Order) {
	if t.epochs == nil {
		t.epochs, t.since, t.backoffs = map[string]uint64{}, map[string]env.Boot{}, map[string]*backoff{}
		t.began = now
	}
	vols := t.paths.view.Storage.Volumes
	t.quiet.observe(now, spots, vols)
	t.Waits, t.Handovers, t.pins = false, nil, (&storage.State{Volumes: vols}).Pins()
	for _, id := range slices.Sorted(maps.Keys(vols)) {
		v := vols[id]
		t.Waits = t.Waits || v.Config.Preferred != "" && !v.Stay || len(v.Replacing) > 0
		if e, ok := t.epochs[id]; !ok || e != v.Config.Epoch {
			t.epochs[id], t.since[id] = v.Config.Epoch, now
		}
		if v.State != storage.Ready {
			continue
		}
		due := t.replacedReplicas(v)
		if i := slices.IndexFunc(due, func(o erasure.Order) bool { return t.Gate.Check(o) == nil }); i >= 0 {
			removals = append(removals, due[i].IfUnchanged())
		} else if c := t.planVolume(now, v, spots); c != nil {
			out = append(out, c)
		}
	}
	out = append(out, t.planGroups(now, spots)...)
	for id := range t.epochs {
		if vols[id] == nil {
			delete(t.epochs, id)
			delete(t.since, id)
		}
	}
	if len(out)+len(removals) == 0 && now.Sub(t.quiet.began) >= balanceAfter {
		out = t.balance(now, spots)
	}
	for _, c := range out {
		if prefer, ok := c.(storage.VolumePrefer); ok && prefer.Node != "" {
			t.quiet.expect(t.paths.Together(vols[prefer.UUID]), prefer.Node)
		}
	}
	return out, removals
}

// provenInSync reports whether the replica of v on node is known to have the current data and to
// work (SAFETY §1.42). The in-sync set alone does not prove that. After a restore it lists every
// replica, after a forced quorum it may be outdated, and it keeps a dead replica while no primary
// serves. A rollback clears Config.Incarnation until a primary has been promoted.
func provenInSync(v *storage.Volume, node string, leases map[string]lease.Seen) bool {
	c := &v.Config
	reports := func(node, state string) bool {
		return leases[node].Left > 0 && status.ReplicaWorks(leases[node].Report(c.UUID), state)
	}
	return c.InSync(node) && c.Incarnation != "" && !v.Unproven() && reports(c.Primary, "serving") &&
		(node == c.Primary || reports(node, "standby"))
}

// superseded reports whether the replica of v on old has a working successor, and neither a host nor the
// volume's group needs it.
func (p *Paths) superseded(v *storage.Volume, old string) bool {
	by := v.Replacing[old]
	return by != "" && provenInSync(v, by, p.view.Leases) && len(p.lastPathOf(v, old)) == 0 && p.awaitedByGroup(v, old) == nil
}

// replacedReplicas returns the orders for the replicas of v whose replacement is complete.
func (t *Planner) replacedReplicas(v *storage.Volume) (out []erasure.Order) {
	for _, old := range slices.Sorted(maps.Keys(v.Replacing)) {
		if old != v.Config.Primary && !v.NeedsForMinimum(old) &&
			t.paths.superseded(v, old) && len(unmovedSnapshots(v, t.pins, old)) == 0 {
			out = append(out, replacedReplica(v, old))
		}
	}
	return out
}

func replacedReplica(v *storage.Volume, old string) erasure.Order {
	return erasure.Replica(erasure.Automatic, v, old, fmt.Sprintf("replaced/%s/%d", old, v.Config.Epoch),
		"the replica on "+v.Replacing[old]+" has replaced it")
}

// planPrimary moves the common primary of some volumes if its replica has been replaced, if the hosts
// have lost it, or if it slows them down.
func (t *Planner) planPrimary(now env.Boot, volumes []*storage.Volume, spots []StorageNode) fsm.Command {
	for _, v := range volumes {
		c := &v.Config
		if !t.paths.superseded(v, c.Primary) || now.Sub(t.since[c.UUID]) < Settle {
			continue
		}
		to := t.paths.successor(v, spots)
		if to != nil && c.Preferred != to.Node && t.paths.RefuseSplit(v, to.Node) == nil {
			return storage.VolumePrefer{UUID: c.UUID, Node: to.Node}
		}
	}
	if c := t.followHosts(now, volumes, spots); c != nil {
		return c
	}
	return t.leaveSlowNode(now, volumes, spots)
}

// planVolume returns the command that a volume needs now, or nil. It leaves groups to planGroups.
func (t *Planner) planVolume(now env.Boot, v *storage.Volume, spots []StorageNode) fsm.Command {
	c := &v.Config
	if t.paths.groupOf[c.UUID] != nil {
		return nil
	}
	if move := t.planPrimary(now, []*storage.Volume{v}, spots); move != nil {
		return move
	}
	gone := !slices.ContainsFunc(spots, func(s StorageNode) bool {
		return s.Node == c.Preferred && s.Online
	}) || !c.InSync(c.Preferred)
	if still := now.Sub(t.since[c.UUID]); c.Preferred != "" && !v.Stay &&
		(c.Preferred == c.Primary && still >= preferenceTime || gone && still >= Settle) {
		return t.withdraw(v)
	}
	return nil
}
