package storage

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// process holds what all parts of the storage worker share: the configuration, the log, the connection to the control
// process, and the means to make the worker's loop check a volume.
type process struct {
	cfg      config.Config
	log      *zap.Logger
	clock    env.Clock
	link     *ipc.Server     // set before the target serves anything
	wg       sync.WaitGroup  // requests to control
	stopping <-chan struct{} // closed when this process must stop
	kick     chan struct{}
	pending  pendingChecks
	// incarnation identifies this process. Statistics and event numbers restart with it.
	incarnation string
	events      eventLog
}

// files returns the names of this node's volume files.
func (p *process) files() volumeFiles {
	return volumeFiles{dir: p.cfg.VolumeDir(), runDir: p.cfg.RunDir}
}

// requestWithin sends a request to the leader, and gives up if there is no reply in time.
func (p *process) requestWithin(ctx context.Context, kind string, body any) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_, err := p.link.Request(ctx, kind, body)
	return err
}
