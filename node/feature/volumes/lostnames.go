package volumes

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/node/core/backup"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// lostNamesTimeout is how long the creation of a volume waits for a node's list of lost volumes.
const lostNamesTimeout = 2 * time.Second

// lostNames caches the names of the lost volumes on each node, so that the creation of a volume
// usually queries no node. A replica loses its record only while its node is outside the cluster.
type lostNames struct {
	mu     sync.Mutex
	byNode map[string]lostNamesOfNode
}

type lostNamesOfNode struct {
	life, incarnation uint64 // of the cluster and of the node
	names             []string
}

// excludes reports whether node is known to have no lost volume with this name.
func (l *lostNames) excludes(node string, now lostNamesOfNode, name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	known, ok := l.byNode[node]
	return ok && known.life == now.life && known.incarnation == now.incarnation && !slices.Contains(known.names, name)
}

func (l *lostNames) store(node string, now lostNamesOfNode) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byNode == nil {
		l.byNode = map[string]lostNamesOfNode{}
	}
	l.byNode[node] = now
}

// refuseLostName returns an error if a node that responds has the data of a lost volume with the name
// that c requests. An application that repeats the creation would take the new volume for the old
// one (SAFETY §6.21). The user of a backing store, an image or a backup has chosen the contents.
func (m *Admin) refuseLostName(ctx context.Context, c *creation) error {
	if c.Store != "" || c.loaded {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lostNamesTimeout)
	defer cancel()
	current := map[string]lostNamesOfNode{}
	ask := slices.DeleteFunc(m.storagePeers(), func(p localnode.Peer) bool {
		member, _ := m.Record(p.Name)
		current[p.Name] = lostNamesOfNode{life: m.Life(), incarnation: member.Incarnation}
		return m.lost.excludes(p.Name, current[p.Name], c.Name)
	})
	found := false
	for node, strays := range localnode.AskAll(ask, func(p localnode.Peer) (map[string]backup.Stray, error) {
		return m.straysOn(ctx, p)
	}) {
		entry := current[node]
		for _, s := range strays {
			if view := s.Label.Source != nil && s.Label.Source.ReadOnly; s.Error == "" && s.Label.Loading == "" && !view {
				entry.names = append(entry.names, s.Label.Name)
			}
		}
		m.lost.store(node, entry)
		found = found || c.Name != "" && slices.Contains(entry.names, c.Name)
	}
	if !found {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("volume adopt %s", c.Name)+
		", as an administrator; with --as NAME, that frees the name",
		"create volume %s: the nodes still have the data of a volume with this name, whose record was lost", c.Name)
}
