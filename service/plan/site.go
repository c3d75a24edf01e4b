package plan

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Site describes the parts of the cluster on which all services depend.
type Site struct {
	// Up has an entry for every member, including those that run no services.
	Up map[string]bool
	// Voters are the members that vote in Raft.
	Voters []string
	// Arbiter is true if one of two voters can continue alone.
	Arbiter bool
	// TargetFencing is true if the cluster can fence a node without a fence device.
	TargetFencing bool
	// Volumes are the volumes that the cluster stores itself, sorted by name.
	Volumes []Volume
}

// Volume is a volume and the nodes that have an in-sync replica of it.
type Volume struct {
	Name, UUID string
	InSync     []string
	// MinInSync is the number of in-sync replicas below which writes wait.
	MinInSync int
	// Hung is set while the primary's disk completes no I/O.
	Hung bool
	// Full is set while the primary refuses writes for lack of space.
	Full bool
}

// running counts the nodes that are up and not among lost.
func (s *Site) running(nodes, lost []string) (n int) {
	for _, name := range nodes {
		if s.Up[name] && !slices.Contains(lost, name) {
			n++
		}
	}
	return n
}

// quorate reports whether the cluster has a quorum without the lost nodes.
func (s *Site) quorate(lost ...string) bool {
	votes := s.running(s.Voters, lost)
	return len(s.Voters) == 0 || 2*votes > len(s.Voters) || s.Arbiter && len(s.Voters) == 2 && votes == 1
}

// lossByFence returns why fencing the node for a stuck service would do more harm than good, or "".
func (p *picker) lossByFence(s *service.Service, node string) string {
	site, lost := &p.c.Site, append(slices.Clone(p.fencing), node)
	for _, n := range p.c.Nodes {
		if n.Leaving {
			lost = append(lost, n.Name)
		}
	}
	if s.Frozen {
		return "the service is frozen"
	}
	if !site.quorate(lost...) {
		return "the cluster would lose its quorum"
	}
	for _, v := range site.Volumes {
		switch left := site.running(v.InSync, lost); {
		case !slices.Contains(v.InSync, node):
		case left == 0:
			return "the node has the last in-sync replica of volume " + v.Name
		case left < v.MinInSync:
			return "volume " + v.Name + " would have too few in-sync replicas to accept writes"
		}
	}
	if why := p.waitsForVolume(s).Why; why != "" || !p.c.Rechecking[s.Name] {
		return why
	}
	return "the service's volume has only just returned"
}

// WithoutVolume returns the services that have an owner, and a volume that is down or whose writes wait.
func WithoutVolume(c Cluster) (names []string) {
	p := &picker{c: c}
	for name, s := range c.Services.Services {
		if s.Owner != nil && p.waitsForVolume(s).Why != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// waitsForVolume returns the wait for a volume of the service that no running node can serve. A volume
// whose writes wait counts too, but does not prevent a start, because the service may only read.
// A full disk counts only after a failed stop, because it need not keep a service from restarting.
func (p *picker) waitsForVolume(s *service.Service) Wait {
	for _, name := range append(s.Volumes(), p.c.VolumesBelow[s.Name]...) {
		for _, v := range p.c.Site.Volumes {
			if v.Name != name && v.UUID != name || len(v.InSync) == 0 {
				continue
			}
			switch running := p.c.Site.running(v.InSync, nil); {
			case running == 0:
				return Wait{"every node with an in-sync replica of volume " + v.Name + " is down: " +
					strings.Join(v.InSync, ", "),
					ForVolume, advice.Run("volume show %s", v.Name)}
			case running < v.MinInSync && s.Owner != nil:
				return Wait{"volume " + v.Name + " has too few in-sync replicas to accept writes",
					ForVolume, advice.Run("volume show %s", v.Name)}
			case v.Hung && s.Owner != nil:
				return Wait{"the disk that stores volume " + v.Name + " hangs", ForVolume, advice.Run("volume show %s", v.Name)}
			case v.Full && s.Owner != nil && s.Owner.Phase == service.Stuck:
				return Wait{"the disk that stores volume " + v.Name + " is full", ForVolume, advice.Run("volume show %s", v.Name)}
			}
		}
	}
	return Wait{}
}
