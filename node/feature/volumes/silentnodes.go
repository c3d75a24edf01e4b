package volumes

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// responseTimeout is how long a node may take to show that it can receive a new volume.
const responseTimeout = 2 * time.Second

// responds reports whether the control process of a node handles a request.
func (m *Stores) responds(ctx context.Context, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	_, err := m.ReplicasOn(ctx, node, map[string]bool{})
	return err == nil
}

// avoidSilent returns the chosen nodes, or others if one of them does not respond and can be replaced. A
// node that has just lost power still has its lease, and the creation would wait until that node returns.
func (c *creation) avoidSilent(spots []placement.StorageNode, chosen []string, responds func(node string) bool) []string {
	spots = slices.Clone(spots)
	for slices.ContainsFunc(spots, func(s placement.StorageNode) bool { return s.Online && !slices.Contains(chosen, s.Node) }) {
		i := slices.IndexFunc(spots, func(s placement.StorageNode) bool {
			return s.Online && slices.Contains(chosen, s.Node) && !slices.Contains(c.nodes, s.Node) && !responds(s.Node)
		})
		if i < 0 {
			break
		}
		spots[i].Online = false
		others, absent, err := c.choose(spots, nil)
		if err != nil || len(absent) > 0 {
			break
		}
		chosen = others
	}
	return chosen
}
