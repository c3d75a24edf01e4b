package maintenance

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// topology indexes a view by the relations between volumes, nodes and initiators.
type topology struct {
	*status.View
	volumes   []*storage.Volume // the ready volumes, sorted by name
	paths     *placement.Paths
	primaries map[string]int // the number of volumes that each node serves
}

func newTopology(p *status.View) *topology {
	t := &topology{View: p, paths: placement.NewPaths(&p.NodeInput), primaries: map[string]int{}}
	for _, v := range p.Storage.Volumes {
		if v.State == storage.Ready {
			t.volumes = append(t.volumes, v)
			t.primaries[v.Config.Primary]++
		}
	}
	slices.SortFunc(t.volumes, func(a, b *storage.Volume) int { return cmp.Compare(a.Name, b.Name) })
	return t
}

func (t *topology) drained(node string) bool {
	_, is := t.Drained[node]
	return is
}

func (t *topology) active(node string) bool {
	r := t.Members.Members[node]
	return r != nil && r.Active()
}

// serving reports whether a node has a lease and a working storage worker.
func (t *topology) serving(node string) bool {
	l := t.Leases[node]
	return t.active(node) && l.Renewed && l.Left > 0 && l.Workers[string(ipc.Storage)].State == "serving"
}

// usable reports whether a node is running and reports a working replica of a volume. A replica
// can remain in the in-sync set although it has failed, is suspended, or has a disk that hangs.
func (t *topology) usable(v *storage.Volume, node string) bool {
	return t.serving(node) && status.ReplicaWorks(t.Leases[node].Report(v.Config.UUID), "serving", "standby")
}

// served reports whether the primary of a volume accepts I/O.
func (t *topology) served(v *storage.Volume) bool {
	r := t.Leases[v.Config.Primary].Report(v.Config.UUID)
	return t.serving(v.Config.Primary) && status.ReplicaWorks(r, "serving")
}

// peers returns the nodes other than node that have the current data of a volume, or that may be
// able to open it if it is a shared volume.
func (t *topology) peers(v *storage.Volume, node string) []string {
	nodes := slices.Clone(v.Config.ISR)
	if v.Reaches() {
		nodes = slices.DeleteFunc(slices.Sorted(maps.Keys(t.Members.Members)), func(n string) bool {
			roles := t.Members.Members[n].Roles
			return !roles.Storage || !roles.Host
		})
	}
	return slices.DeleteFunc(nodes, func(n string) bool { return n == node })
}

// survivors returns the nodes that could serve a volume while node is stopped, or the reason why
// there are none. Drained and stopping nodes do not count, because they may be gone at any time.
func (t *topology) survivors(v *storage.Volume, node string) ([]string, api.Obstacle) {
	peers := t.peers(v, node)
	if ready := slices.DeleteFunc(slices.Clone(peers), func(n string) bool {
		return !t.serving(n) || t.drained(n) || t.Stopping[n] || !v.Reaches() && !t.usable(v, n)
	}); len(ready) > 0 {
		return ready, api.Obstacle{}
	}
	b := api.Obstacle{Kind: api.ObstacleLastReplica, Name: v.Name, Next: advice.Run("volume status %s", v.Name),
		Why: node + " has the last in-sync replica of volume " + v.Name}
	others := slices.DeleteFunc(slices.Clone(v.Config.Members()), func(n string) bool { return n == node })
	switch {
	case v.Reaches():
		b.Why, others = "no other node can serve the shared volume "+v.Name, peers
	case len(others) == 0:
		b.Why = node + " has the only replica of volume " + v.Name
		if v.Store == "" {
			b.Next = advice.Run("volume replica add %s", v.Name)
		}
	case len(peers) > 0:
		b.Why = node + " has the last available replica of volume " + v.Name
	}
	for _, n := range others {
		switch {
		case !t.active(n):
			b.Why += "; " + n + " is down"
		case t.drained(n):
			b.Why, b.Next = b.Why+"; "+n+" is drained", advice.Run("node undrain %s", n)
		case t.Stopping[n]:
			b.Why, b.Temporary = b.Why+"; "+n+" is stopping", true
		default:
			b.Why, b.Temporary = b.Why+"; waiting for "+n+" to catch up", true
		}
	}
	return nil, b
}

// minimumObstacle returns an obstacle if the writes to a volume would wait without a node, although other
// replicas could serve it. Otherwise it returns nil.
func (t *topology) minimumObstacle(v *storage.Volume, node string) *api.Obstacle {
	c := &v.Config
	if c.MinInSync == 0 || !c.InSync(node) {
		return nil
	}
	ready, _ := t.survivors(v, node)
	if len(ready) == 0 || len(ready) >= c.MinInSync {
		return nil
	}
	available := slices.DeleteFunc(c.Members(), func(n string) bool { return n == node || !t.active(n) || t.drained(n) })
	return &api.Obstacle{Kind: api.ObstacleLastReplica, Name: v.Name, Next: storage.LowerMinimumCommand(v.Name, len(ready)),
		Why: fmt.Sprintf("writes to volume %s would wait without %s, because it requires %d in-sync replicas",
			v.Name, node, c.MinInSync),
		Temporary: len(available) >= c.MinInSync}
}

// destinations returns the nodes to which the primary of a volume can move without leaving an
// initiator or a volume of its group behind, the best node first. If there are none, it returns the reason.
func (t *topology) destinations(v *storage.Volume) (nodes []string, b api.Obstacle) {
	survivors, b := t.survivors(v, v.Config.Primary)
	var spots []placement.StorageNode
	for _, n := range survivors {
		spots = append(spots, placement.StorageNode{Node: n, Online: true, Primaries: t.primaries[n]})
	}
	ranked := t.paths.Destinations(v, spots)
	for _, c := range ranked {
		if len(c.Stranded) == 0 && c.LeftBehind(v) == nil && len(c.Unreadable) == 0 {
			nodes = append(nodes, c.Node)
		}
	}
	if len(nodes) > 0 || len(ranked) == 0 {
		return nodes, b
	}
	best, cannot := &ranked[0], "volume "+v.Name+" cannot leave "+v.Config.Primary+", because "
	if x := best.LeftBehind(v); x != nil {
		return nil, api.Obstacle{Kind: api.ObstacleLastReplica, Name: v.Name, Temporary: x.Shown(best.Node),
			Why:  cannot + "volume " + x.Name + " is behind the same floating address and has no in-sync replica on " + best.Node,
			Next: advice.Run("volume status %s", x.Name)}
	}
	if len(best.Unreadable) > 0 {
		return nil, api.Obstacle{Kind: api.ObstacleLastReplica, Name: v.Name, Why: cannot + best.WhyUnreadable(),
			Next: "clusteradm status"}
	}
	hosts := strings.Join(best.Stranded, ", ")
	b = api.Obstacle{Kind: api.ObstacleLastPath, Name: v.Name, Why: cannot + hosts + " would have no path to it",
		Next: "log " + hosts + " in to the portal of " + best.Node + " too, with multipath"}
	switch {
	case best.NoLink:
		b.Next = "connect " + best.Node + " to the network of the floating address"
	case v.Disk != nil:
		b.Next = advice.Run("disk attach %s", v.Name) + ", on the host " + hosts
	}
	return nil, b
}
