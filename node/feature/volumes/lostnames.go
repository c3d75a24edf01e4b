package volumes

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// strayTimeout is how long Strays waits for a node.
const strayTimeout = 2 * time.Second

// tidyTime is how long a node counts as tidy, because an administrator may mount another disk.
const tidyTime = 5 * time.Minute

// tidyNodes remembers the nodes that have no replica of an unrecorded volume, so that the creation of a volume
// usually queries no node. A replica loses its record only while its node is outside the cluster.
type tidyNodes struct {
	mu     sync.Mutex
	byNode map[string]tidyNode
}

type tidyNode struct {
	life, incarnation uint64 // of the cluster and of the node
	at                env.Boot
}

func (t *tidyNodes) has(node string, now tidyNode) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	was, ok := t.byNode[node]
	return ok && was.life == now.life && was.incarnation == now.incarnation && now.at.Sub(was.at) < tidyTime
}

func (t *tidyNodes) add(node string, now tidyNode) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byNode == nil {
		t.byNode = map[string]tidyNode{}
	}
	t.byNode[node] = now
}

// Strays returns the replicas of unrecorded volumes on the nodes that respond quickly, by node and UUID.
func (m *Stores) Strays(ctx context.Context) map[string]map[string]savefile.Stray {
	ctx, cancel := context.WithTimeout(ctx, strayTimeout)
	defer cancel()
	current := map[string]tidyNode{}
	ask := slices.DeleteFunc(m.StoragePeers(), func(p localnode.Peer) bool {
		member, _ := m.Record(p.Name)
		current[p.Name] = tidyNode{m.Life(), member.Incarnation, m.Clock.Now()}
		return m.tidy.has(p.Name, current[p.Name])
	})
	found := localnode.AskAll(ask, func(p localnode.Peer) (map[string]savefile.Stray, error) { return m.StraysOn(ctx, p) })
	for node, strays := range found {
		if len(strays) == 0 {
			m.tidy.add(node, current[node])
		}
	}
	return found
}

// refuseLostName returns an error if a node that responds has the data of a lost volume with the name
// that c requests. An application that repeats the creation would take the new volume for the old
// one (SAFETY §6.21). The user of a backing store, an image or a backup has chosen the contents.
func (m *Creator) refuseLostName(ctx context.Context, c *creation) error {
	if c.Store != "" || c.loaded {
		return nil
	}
	for _, strays := range m.stores.Strays(ctx) {
		for _, s := range strays {
			if s.HasData() && c.Name != "" && s.Label.Name == c.Name {
				return api.Errorf(api.CodeRefused, recovery.ListCommand(c.Name)+", as an administrator; with --from and --as NAME, that frees the name",
					"create volume %s: the nodes still have the data of a volume with this name, whose record was lost", c.Name)
			}
		}
	}
	return nil
}
