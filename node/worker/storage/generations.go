package storage

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// generationBuffer buffers the data generations of the in-sync replicas of the volumes that this node serves,
// until they are written to the Raft log. A replica that starts alone uses the recorded generation
// to detect that its disk was rolled back.
type generationBuffer struct {
	mu   sync.Mutex
	news map[string]fsmstorage.CopiesAges // by volume
	kick chan struct{}                    // holds a token while news is not empty
}

// agesEvery limits the rate of Raft log entries for the data generations of all volumes together.
const agesEvery = time.Second

// take buffers the data generations of a volume's replicas. It does not block.
func (a *generationBuffer) take(volume string, said core.Ages) {
	a.mu.Lock()
	defer a.mu.Unlock()
	of := said.Of
	if old, ok := a.news[volume]; ok && old.Epoch == said.Epoch {
		of = maps.Clone(old.Ages)
		maps.Copy(of, said.Of)
	}
	a.news[volume] = fsmstorage.CopiesAges{UUID: volume, Epoch: said.Epoch, Ages: of}
	select {
	case a.kick <- struct{}{}:
	default:
	}
}

// next returns the updates since the last call, sorted by volume UUID.
func (a *generationBuffer) next() []fsmstorage.CopiesAges {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []fsmstorage.CopiesAges
	for _, id := range slices.Sorted(maps.Keys(a.news)) {
		out = append(out, a.news[id])
	}
	clear(a.news)
	return out
}

// recordGenerations sends the data generations to the control process in batches, for the Raft log. It
// does not retry a rejected batch, because the replicas report their generations again.
func (w *worker) recordGenerations(ctx context.Context) {
	for {
		select {
		case <-w.generations.kick:
		case <-ctx.Done():
			return
		}
		if _, err := w.link.Request(ctx, ipc.VolumeAges, ipc.AgesRequest{Volumes: w.generations.next()}); err != nil &&
			ctx.Err() == nil {
			w.log.Debug("cannot record the data generations of replicas in the Raft log", zap.Error(err))
		}
		if w.clock.Sleep(ctx, agesEvery) != nil {
			return
		}
	}
}
