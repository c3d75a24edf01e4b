package volumes

import (
	"cmp"
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
)

func (m *Creator) showDefaults(context.Context, api.Principal, api.None) (api.Defaults, error) {
	d, err := policy.Defaults.Get(m.Host)
	return api.Defaults{APIVersion: api.Version, Replicas: d.Replicas}, err
}

func (m *Creator) setDefaults(ctx context.Context, _ api.Principal, q api.DefaultsSet) (api.Defaults, error) {
	if n := q.Replicas; n != nil && (*n < 0 || *n > maxReplicas) {
		return api.Defaults{}, api.Errorf(api.CodeUsage, "clusteradm cluster defaults --help",
			"invalid number of replicas %d: must be 1 to %d", *n, maxReplicas)
	}
	var changed bool
	d, err := policy.Defaults.Update(ctx, m.Host, func(d *policy.VolumeDefaults) error {
		before := *d
		d.Replicas = *cmp.Or(q.Replicas, &before.Replicas)
		changed = *d != before
		return nil
	})
	if err != nil {
		return api.Defaults{}, err
	}
	out := api.Defaults{APIVersion: api.Version, Replicas: d.Replicas, Changed: &changed}
	if nodes := len(m.View(ctx).Members.Storage()); nodes < d.Replicas {
		out.Warning = fmt.Sprintf("the cluster has only %d of the %d storage nodes that a new volume now needs; "+
			"until more nodes have joined, create volumes with --replicas", nodes, d.Replicas)
	}
	return out, nil
}

// applyDefaults gives a request the cluster's number of replicas, unless the request has a number, a source
// whose number applies, or a backing store, which only one node has.
func (m *Creator) applyDefaults(c *creation) error {
	if c.Replicas != 0 || c.Source != nil || c.Store != "" {
		return nil
	}
	d, err := policy.Defaults.Get(m.Host)
	c.Replicas, c.defaultReplicas = d.Replicas, d.Replicas > 0
	return err
}

// FilesystemReplicas returns the number of replicas for the volume of a new filesystem or share whose request
// has none. Unless the cluster has a default, that is the lowest number that survives the loss of a node.
func (m *Creator) FilesystemReplicas(storageNodes int) int {
	d, _ := policy.Defaults.Get(m.Host) // cluster defaults reports a malformed value
	return cmp.Or(d.Replicas, min(2, storageNodes))
}
