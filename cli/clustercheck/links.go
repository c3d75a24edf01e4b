package clustercheck

import (
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// Networks lists the networks in the order in which they are measured and shown.
var Networks = []api.CheckNetwork{api.CheckReplicationNetwork, api.CheckFirstNetwork, api.CheckSecondNetwork}

// measureLinks measures each network in turn. Like measureDisks, it measures a slow link again.
func (c *check) measureLinks(ctx context.Context) error {
	for _, network := range Networks {
		if err := c.measureEach(ctx, ring(&c.m, network)); err != nil {
			return err
		}
	}
	return c.measureEach(ctx, slices.DeleteFunc(slices.Clone(c.m.Links), func(l Link) bool { return !c.m.isSlow(l) }))
}

// ring returns both directions between each node and the next one. Every port is then measured with two peers, which
// shows at which end a fault is, in a time that does not grow with the number of nodes.
func ring(m *Measurements, network api.CheckNetwork) (links []Link) {
	var names []string
	distinct := network == api.CheckReplicationNetwork
	for i := range m.Nodes {
		n := &m.Nodes[i]
		if address := n.address(network); n.replicates() && address != "" {
			names, distinct = append(names, n.Name), distinct || address != n.address(api.CheckReplicationNetwork)
		}
	}
	for i, from := range names {
		to := names[(i+1)%len(names)]
		for _, l := range []Link{{From: from, To: to, Network: network}, {From: to, To: from, Network: network}} {
			if distinct && from != to && !slices.Contains(links, l) {
				links = append(links, l)
			}
		}
	}
	return links
}

// nextRound splits links into some that share no node, and the rest.
func nextRound(links []Link) (round, rest []Link) {
	for _, l := range links {
		if slices.ContainsFunc(round, func(o Link) bool { return o.touches(l.From) || o.touches(l.To) }) {
			rest = append(rest, l)
		} else {
			round = append(round, l)
		}
	}
	return round, rest
}

// measureEach measures the links in rounds, so that a node carries one stream at a time.
func (c *check) measureEach(ctx context.Context, links []Link) error {
	for total := len(links); len(links) > 0; {
		c.Progress(fmt.Sprintf("measuring the %s network: link %d of %d", links[0].Network, total-len(links)+1, total))
		var round []Link
		var steps []api.CheckStep
		round, links = nextRound(links)
		for _, l := range round {
			if c.m.node(l.From).replicates() && c.m.node(l.To).replicates() {
				steps = append(steps, api.CheckStep{Kind: api.CheckLink, Node: l.From, Peer: l.To, Network: l.Network})
			}
		}
		if err := c.runSteps(ctx, steps, c.recordLink); err != nil {
			return err
		}
	}
	return nil
}

func (c *check) recordLink(q api.CheckStep, r api.CheckResult) {
	i := slices.IndexFunc(c.m.Links, func(l Link) bool { return l.From == q.Node && l.To == q.Peer && l.Network == q.Network })
	switch {
	case i < 0:
		c.m.Links = append(c.m.Links, Link{From: q.Node, To: q.Peer, Network: q.Network, LinkMeasurement: *r.Link})
	case r.Link.BytesPerSecond > c.m.Links[i].BytesPerSecond:
		c.m.Links[i].LinkMeasurement = *r.Link
	}
}
