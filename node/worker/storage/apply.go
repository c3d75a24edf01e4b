package storage

import (
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/target"
)

// applyPatience is how long the worker's loop waits for commands that a new configuration aborts.
const applyPatience = 2 * time.Second

// apply reconfigures the target. It waits in the background for commands that hang in a disk, so
// that they do not delay later configurations, role changes and fences of other volumes.
func (w *worker) apply(c target.Config) error {
	drained, err := w.srv.Reconfigure(c)
	if err != nil {
		return err
	}
	t := time.NewTimer(applyPatience)
	defer t.Stop()
	select {
	case <-drained:
	case <-t.C:
		w.log.Warn("commands on removed LUNs are still waiting for their disks", zap.Strings("volumes", w.srv.Draining()))
		w.wg.Go(func() {
			<-drained
			w.checkAll()
		})
	}
	return nil
}
