package maintenance

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// topology indexes a view by the relations between volumes, nodes and initiators.
type topology struct {
	*status.View
	volumes   []*storage.Volume // the ready volumes, sorted by name
	luns      map[string][]storage.LUN
	logins    map[path]map[string]bool // the initiators that have a session, in lowercase
	primaries map[string]int           // the number of volumes that each node serves
}

// path is a target on one node.
type path struct{ node, target string }

func newTopology(p *status.View) *topology {
	t := &topology{View: p, luns: p.Storage.AllLUNs(), logins: map[path]map[string]bool{}, primaries: map[string]int{}}
	for _, v := range p.Storage.Volumes {
		if v.State == storage.Ready {
			t.volumes = append(t.volumes, v)
			t.primaries[v.Config.Primary]++
		}
	}
	slices.SortFunc(t.volumes, func(a, b *storage.Volume) int { return cmp.Compare(a.Name, b.Name) })
	for node, l := range p.Leases {
		for _, s := range l.Sessions {
			at := path{node, s.Target}
			if t.logins[at] == nil {
				t.logins[at] = map[string]bool{}
			}
			t.logins[at][strings.ToLower(s.Initiator)] = true
		}
	}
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

// stranded returns the initiators that reach a volume through its primary, but have no session with
// the node to. If to is "", it returns all initiators that reach the volume.
func (t *topology) stranded(v *storage.Volume, to string) (initiators []string) {
	for _, l := range t.luns[v.Config.UUID] {
		for name := range t.logins[path{v.Config.Primary, l.Target}] {
			if !t.logins[path{to, l.Target}][name] {
				initiators = append(initiators, name)
			}
		}
	}
	slices.Sort(initiators)
	return slices.Compact(initiators)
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
	b := api.Obstacle{Kind: api.ObstacleLastReplica, Name: v.Name, Next: "clusteradm volume status " + v.Name,
		Why: node + " has the last in-sync replica of volume " + v.Name}
	others := slices.DeleteFunc(slices.Clone(v.Config.Members()), func(n string) bool { return n == node })
	switch {
	case v.Reaches():
		b.Why, others = "no other node can serve the shared volume "+v.Name, peers
	case len(others) == 0:
		b.Why = node + " has the only replica of volume " + v.Name
		if v.Store == "" {
			b.Next = "clusteradm volume replica add " + v.Name
		}
	case len(peers) > 0:
		b.Why = node + " has the last available replica of volume " + v.Name
	}
	for _, n := range others {
		switch {
		case !t.active(n):
			b.Why += "; " + n + " is down"
		case t.drained(n):
			b.Why, b.Next = b.Why+"; "+n+" is drained", "clusteradm node undrain "+n
		case t.Stopping[n]:
			b.Why, b.Temporary = b.Why+"; "+n+" is stopping", true
		default:
			b.Why, b.Temporary = b.Why+"; waiting for "+n+" to catch up", true
		}
	}
	return nil, b
}

// destinations returns the nodes to which the primary of a volume can move without leaving an
// initiator behind, the least busy node first. If there are none, it returns the reason.
func (t *topology) destinations(v *storage.Volume) ([]string, api.Obstacle) {
	nodes, b := t.survivors(v, v.Config.Primary)
	if len(nodes) == 0 {
		return nil, b
	}
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(t.primaries[a], t.primaries[b]) })
	best := nodes[0]
	if nodes = slices.DeleteFunc(nodes, func(n string) bool { return len(t.stranded(v, n)) > 0 }); len(nodes) > 0 {
		return nodes, api.Obstacle{}
	}
	initiators := strings.Join(t.stranded(v, best), ", ")
	b = api.Obstacle{Kind: api.ObstacleLastPath, Name: v.Name,
		Why:  "volume " + v.Name + " cannot leave " + v.Config.Primary + ", because " + initiators + " would have no path to it",
		Next: "log " + initiators + " in to the portal of " + best + " too, with multipath"}
	if v.Disk != nil {
		b.Next = "clusteradm disk attach " + v.Name + ", on the host " + initiators
	}
	return nil, b
}
