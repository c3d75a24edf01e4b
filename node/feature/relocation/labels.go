package relocation

import (
	"context"
	"maps"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func nodeNotFound(name string) error {
	return api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", name)
}

func (r *relocator) setLabels(ctx context.Context, _ api.Principal, req api.Named[api.NodeLabels]) (api.Node, error) {
	name := req.Name
	q := req.Body
	if _, known := r.Record(name); !known {
		return api.Node{}, nodeNotFound(name)
	}
	_, err := policy.Labels.Update(ctx, r.Host, func(nodes *map[string]api.Labels) error {
		labels, err := changeLabels((*nodes)[name], q)
		if *nodes == nil {
			*nodes = map[string]api.Labels{}
		}
		(*nodes)[name] = labels
		if len(labels) == 0 {
			delete(*nodes, name)
		}
		return err
	})
	if err != nil {
		return api.Node{}, err
	}
	for _, n := range status.Nodes(r.View(ctx)) {
		if n.Name == name {
			return n, nil
		}
	}
	return api.Node{}, nodeNotFound(name)
}

// changeLabels returns the labels after a change. Node labels follow the rules of volume labels.
func changeLabels(old api.Labels, q api.NodeLabels) (api.Labels, error) {
	const help = "clusteradm node label --help"
	if err := (&storage.VolumeLabels{Set: q.Set, Remove: q.Remove}).Validate(); err != nil {
		return nil, api.Errorf(api.CodeUsage, help, "%v", err)
	}
	for _, key := range []string{api.LabelZone, api.LabelRack} {
		if value, set := q.Set[key]; set && value == "" {
			return nil, api.Errorf(api.CodeUsage, help, "label %s is empty: give it a value, or use --remove %s", key, key)
		}
	}
	labels := api.Labels{}
	maps.Copy(labels, old)
	maps.Copy(labels, q.Set)
	for _, key := range q.Remove {
		delete(labels, key)
	}
	if err := storage.CheckLabels(labels); err != nil {
		return nil, api.Errorf(api.CodeUsage, help, "%v", err)
	}
	return labels, nil
}
