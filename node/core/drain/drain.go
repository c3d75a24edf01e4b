// Package drain records which nodes are drained for maintenance. The leader moves primaries,
// services and the Raft leadership away from a drained node, and places nothing new on it. The node
// keeps its replicas and its vote.
package drain

import (
	"context"
	"maps"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

// drained maps the name of each drained node to the start of its drain.
var drained = setting.Key[map[string]time.Time]{Name: "nodes.drained"}

// In returns the start of the drain of each drained member, by node name.
func In(v machines.View) map[string]time.Time {
	nodes, _ := drained.In(v) // Start and End report a malformed value
	maps.DeleteFunc(nodes, func(name string, _ time.Time) bool { return !isMember(v, name) })
	return nodes
}

// Nodes is like In for a caller that is not already reading the cluster state.
func Nodes(h localnode.Host) (nodes map[string]time.Time) {
	h.Cluster().Read(func(v machines.View) { nodes = In(v) })
	return nodes
}

// Start marks a node as drained since now, and reports whether that was a change. It works only on
// the leader, and does not wait until anything has moved.
func Start(ctx context.Context, h localnode.Host, node string, now time.Time) (changed bool, err error) {
	if err := requireMember(h, node); err != nil {
		return false, err
	}
	_, err = drained.Update(ctx, h, func(nodes *map[string]time.Time) error {
		_, already := (*nodes)[node]
		if changed = !already; changed {
			if *nodes == nil {
				*nodes = map[string]time.Time{}
			}
			(*nodes)[node] = now.UTC().Truncate(time.Second)
		}
		return nil
	})
	return changed && err == nil, err
}

// End ends the drain of a node, and reports whether the node was drained. It works only on the
// leader.
func End(ctx context.Context, h localnode.Host, node string) (changed bool, err error) {
	if err := requireMember(h, node); err != nil {
		return false, err
	}
	nodes, err := drained.Get(h)
	if _, is := nodes[node]; err != nil || !is {
		return false, err
	}
	_, err = drained.Update(ctx, h, func(nodes *map[string]time.Time) error {
		delete(*nodes, node)
		return nil
	})
	return err == nil, err
}

// ForgetRemoved deletes the records of removed nodes, so that a new node with the same name does
// not start out drained. It works only on the leader.
func ForgetRemoved(ctx context.Context, h localnode.Host) error {
	if stored, err := drained.Get(h); err != nil || len(stored) == len(Nodes(h)) {
		return err
	}
	_, err := drained.Update(ctx, h, func(nodes *map[string]time.Time) error {
		maps.DeleteFunc(*nodes, func(name string, _ time.Time) bool { return requireMember(h, name) != nil })
		return nil
	})
	return err
}

func isMember(v machines.View, node string) bool {
	_, known := v.Members.Get(node)
	return known
}

func requireMember(h localnode.Host, node string) (err error) {
	h.Cluster().Read(func(v machines.View) {
		if !isMember(v, node) {
			err = api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", node)
		}
	})
	return err
}
