package maintenance

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// stopObstacles returns the obstacles to stopping a node that follow from the view, and reports
// whether the node is running.
func stopObstacles(p *status.View, node string) (found []api.Obstacle, running bool) {
	nodes := status.Nodes(*p)
	n := nodes[slices.IndexFunc(nodes, func(n api.Node) bool { return n.Name == node })]
	switch n.State {
	case api.NodeFenced, api.NodeLeft:
		return nil, false
	case api.NodeOnline:
		return slices.Concat(quorumObstacles(p, nodes, node), volumeObstacles(newTopology(p), node),
			kernelLockObstacles(p, node)), true
	}
	return []api.Obstacle{notOnline(&n)}, false
}

func notOnline(n *api.Node) api.Obstacle {
	state := string(n.State)
	if n.Stopped {
		state = "stopped"
	}
	return api.Obstacle{Kind: api.ObstacleNode, Name: n.Name, Why: "node " + n.Name + " is " + state,
		Next: "clusteradm status", Temporary: n.State == api.NodeSuspect || n.State == api.NodeJoining}
}

// successors returns the voters other than node that are fit to be the leader.
func successors(p *status.View, node string) []string {
	return slices.DeleteFunc(status.Quorum(*p, status.Nodes(*p)).Online, func(v string) bool {
		_, drained := p.Drained[v]
		d := p.Disks[v]
		return v == node || drained || p.Stopping[v] || d != nil && d.Score < d.MinScore
	})
}

// quorumObstacles reports whether the cluster needs the vote or the leadership of a node.
func quorumObstacles(p *status.View, nodes []api.Node, node string) (out []api.Obstacle) {
	q := status.Quorum(*p, nodes)
	if !slices.Contains(q.Voters, node) {
		return nil
	}
	b := api.Obstacle{Kind: api.ObstacleQuorum, Name: node, Next: "clusteradm quorum show"}
	remaining, missing := 0, ""
	for _, n := range nodes {
		switch {
		case n.Name == node || !slices.Contains(q.Voters, n.Name):
		case !slices.Contains(q.Online, n.Name):
			missing += "; " + n.Name + " is not available"
			b.Temporary = b.Temporary || n.State == api.NodeSuspect
		case n.Drained:
			missing, b.Next = missing+"; "+n.Name+" is drained too", advice.Run("node undrain %s", n.Name)
		case p.Stopping[n.Name]:
			missing, b.Temporary = missing+"; "+n.Name+" is stopping", true
		default:
			remaining++
		}
	}
	// The node that remains will be the leader, so only the leader must reach the arbiter.
	tiebreak := len(q.Voters) == 2 && remaining == 1 && p.Arbiter.IsReady()
	if remaining < q.Needed && !tiebreak {
		b.Why = fmt.Sprintf("the cluster would lose quorum: %d of %d votes would remain, but it needs %d%s",
			remaining, len(q.Voters), q.Needed, missing)
		out = append(out, b)
	}
	if q.Leader == node && len(successors(p, node)) > 0 {
		out = append(out, api.Obstacle{Kind: api.ObstacleLeader, Name: node, Why: node + " is still the Raft leader",
			Temporary: true})
	}
	return out
}

// volumeObstacles returns the volumes that depend on a node.
func volumeObstacles(t *topology, node string) (out []api.Obstacle) {
	for _, v := range t.volumes {
		if b := t.minimumObstacle(v, node); b != nil {
			out = append(out, *b)
			continue
		}
		moving := api.Obstacle{Kind: api.ObstaclePrimary, Name: v.Name, Next: advice.Run("volume status %s", v.Name),
			Temporary: true}
		switch c := &v.Config; {
		case c.Primary == node:
			to, b := t.destinations(v)
			if len(to) > 0 {
				b = moving
				b.Why = node + " is still the primary of volume " + v.Name
			}
			out = append(out, b)
		case v.Reaches() && t.active(c.Primary) && !t.served(v), c.InSync(node) && !t.served(v):
			moving.Why = c.Primary + " is not serving volume " + v.Name + " yet"
			out = append(out, moving)
		case c.InSync(node):
			if others, b := t.survivors(v, node); len(others) == 0 {
				out = append(out, b)
			}
		}
	}
	return out
}

// kernelLockObstacles returns the GFS2 mounts and other kernel lockspaces of a node.
func kernelLockObstacles(p *status.View, node string) (out []api.Obstacle) {
	mounted := map[string]bool{}
	for _, table := range p.Leases[node].Mounts {
		_, space, _ := strings.Cut(table, ":")
		mounted[space] = true
		out = append(out, api.Obstacle{Kind: api.ObstacleMount, Name: table,
			Why: "the GFS2 filesystem " + table + " is mounted on " + node, Next: "unmount the filesystem on " + node})
	}
	for _, name := range p.Locks.Names() {
		if _, own := lockspace.OwnName(name); !own && !mounted[name] && p.Locks.Spaces[name].Nodes[node] != nil {
			out = append(out, api.Obstacle{Kind: api.ObstacleLock, Name: name,
				Why: "the kernel of " + node + " is a member of lockspace " + name, Next: "clusteradm lock spaces"})
		}
	}
	return out
}
