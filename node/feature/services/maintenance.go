package services

import (
	"cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// Obstacles returns the services that have not finished moving away from a node. It works only on
// the leader.
func Obstacles(deps feature.Deps, node string) []api.Obstacle {
	return obstaclesOn((&services{Deps: deps}).cluster(), node)
}

func obstaclesOn(c plan.Cluster, node string) (out []api.Obstacle) {
	for i := range c.Nodes {
		if c.Nodes[i].Name == node {
			c.Nodes[i].Drained = true // to learn whether the services could move
		}
	}
	waits := plan.Next(c).Waits
	for _, x := range c.Services.List() {
		o, w := x.Owner, waits[x.Name]
		b := api.Obstacle{Kind: api.ObstacleService, Name: x.Name, Next: advice.Run("service show %s", x.Name)}
		stays := "service " + x.Name + " cannot leave " + node + ": "
		switch here := o != nil && o.Node == node; {
		case here && x.Frozen && o.Stop == "":
			b.Why, b.Next = stays+"it is frozen", advice.Run("service freeze --off %s", x.Name)
		case here && c.Locked && o.Stop == "" && !x.Disabled:
			b.Why, b.Next = stays+"services are locked", "clusteradm service unlock"
		case here && w.For != "" && w.For != plan.ForNothing && w.For != plan.ForOther:
			b.Why, b.Next = stays+w.Why, cmp.Or(w.Next, b.Next)
		case here:
			b.Why, b.Temporary = "service "+x.Name+" is still running on "+node, true
		case x.Last == node && (o == nil && w.For == plan.ForNothing || o != nil && o.Phase == service.Starting):
			b.Why, b.Temporary = "service "+x.Name+" has left "+node+", but has not started elsewhere yet", true
		case x.Last == node && o == nil && w.For == plan.ForNode:
			b.Why = "service " + x.Name + " has left " + node + ", but cannot start elsewhere: " + w.Why
		default:
			continue
		}
		out = append(out, b)
	}
	return out
}
