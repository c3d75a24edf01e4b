package placement

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Each handover pauses the I/O of the volume's initiators, so the primaries are balanced only in a calm cluster.
const (
	// balanceAfter is the length of the quiet period. A volume must also have been unchanged for so long.
	balanceAfter = 2 * time.Minute
	// maxHandovers is the number of volumes or groups that move at the same time.
	maxHandovers = 4
)

// quietPeriod measures how long the cluster has been undisturbed. A disturbance is a node that goes online or
// offline, a change of an in-sync set, or a handover or a failover that the Planner has not requested.
type quietPeriod struct {
	began   env.Boot
	online  string
	volumes map[string]*volumeRoles // of the ready volumes, by UUID
}

// volumeRoles holds the roles of a volume's nodes at the last call of observe.
type volumeRoles struct {
	primary   string
	preferred string
	inSync    []string
	expected  string // the node to which the Planner has asked the primary to move
}

func (q *quietPeriod) observe(now env.Boot, spots []StorageNode, vols map[string]*storage.Volume) {
	online := ""
	for _, s := range spots {
		online += fmt.Sprint(s.Node, s.Online, " ")
	}
	if q.volumes == nil {
		q.volumes, q.began = map[string]*volumeRoles{}, now
	}
	if online != q.online {
		q.online, q.began = online, now
	}
	maps.DeleteFunc(q.volumes, func(id string, _ *volumeRoles) bool { return vols[id] == nil })
	for id, v := range vols {
		c, was := &v.Config, q.volumes[id]
		if v.State != storage.Ready {
			continue
		}
		if was != nil {
			if c.Preferred != was.preferred && c.Preferred != "" && c.Preferred != c.Primary && c.Preferred != was.expected {
				q.began = now // otherwise another volume would move to the node that an operator is emptying
			}
			was.preferred = c.Preferred
			sameSet := len(was.inSync) == len(c.ISR) && !slices.ContainsFunc(was.inSync, func(n string) bool { return !c.InSync(n) })
			if sameSet && c.Primary == was.primary {
				continue
			}
			if !sameSet || c.Primary != was.expected {
				q.began = now
			}
		}
		q.volumes[id] = &volumeRoles{primary: c.Primary, preferred: c.Preferred, inSync: slices.Clone(c.ISR)}
	}
}

// expect records that the move of some volumes to node is no disturbance.
func (q *quietPeriod) expect(volumes []*storage.Volume, node string) {
	for _, v := range volumes {
		if roles := q.volumes[v.Config.UUID]; roles != nil {
			roles.expected = node
		}
	}
}

// balance moves volumes and groups from busy nodes to less busy ones, until maxHandovers are running. A
// handover that does not finish gives up its place after balanceAfter.
func (t *Planner) balance(now env.Boot, spots []StorageNode) (out []fsm.Command) {
	spots = slices.Clone(spots)
	count := func(from, to string, n int) {
		for i := range spots {
			if spots[i].Node == from {
				spots[i].Primaries -= n
			}
			if spots[i].Node == to {
				spots[i].Primaries += n
			}
		}
	}
	var movable []*storage.Volume // the first volume of each group
	running := 0
	for id, v := range t.paths.view.Storage.Volumes {
		volumes, c := t.paths.Together(v), &v.Config
		if v != volumes[0] || v.State != storage.Ready {
			continue
		}
		if hasPreference(v) && !v.Stay && now.Sub(t.since[id]) < balanceAfter {
			running++
			count(c.Primary, c.Preferred, len(volumes))
		}
		if !slices.ContainsFunc(volumes, func(x *storage.Volume) bool { // do not disturb a resync
			return hasPreference(x) || len(x.Config.Others) > 0 || x.Reaches() || x.Config.Primary != c.Primary ||
				now.Sub(t.since[x.Config.UUID]) < balanceAfter
		}) {
			movable = append(movable, v)
		}
	}
	slices.SortFunc(movable, func(a, b *storage.Volume) int { return strings.Compare(a.Config.UUID, b.Config.UUID) })
	for ; running < maxHandovers; running++ {
		i, to := t.paths.bestHandover(movable, spots)
		if to == "" {
			break
		}
		v := movable[i]
		out = append(out, storage.VolumePrefer{UUID: v.Config.UUID, Node: to})
		count(v.Config.Primary, to, len(t.paths.Together(v)))
		movable = slices.Delete(movable, i, i+1)
	}
	return out
}

// bestHandover returns the index of the volume whose move gains the most, and its destination, which is empty if
// no move gains anything. The difference between the nodes must exceed the number of volumes that move together,
// or they would move back and forth.
func (p *Paths) bestHandover(movable []*storage.Volume, spots []StorageNode) (best int, to string) {
	primaries, fewest := map[string]int{}, math.MaxInt32
	for _, s := range spots {
		primaries[s.Node], fewest = s.Primaries, min(fewest, s.Primaries)
	}
	most := 0
	for i, v := range movable {
		rest := primaries[v.Config.Primary] - len(p.Together(v))
		if rest-fewest <= most {
			continue // the ranking of the destinations is expensive
		}
		if c := p.destination(v, spots, func(c *Candidate) bool { return rest-primaries[c.Node] > most && c.improves() }); c != nil {
			most, best, to = rest-primaries[c.Node], i, c.Node
		}
	}
	return best, to
}
