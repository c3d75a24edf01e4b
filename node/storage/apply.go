package storage

import (
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/target"
)

// applyPatience is how long the worker's loop waits for the commands that a configuration ends.
const applyPatience = 2 * time.Second

// apply gives the target a configuration. Commands that hang in a disk are waited for beside the
// loop, so that later configurations, roles and fences of the other volumes are not held up.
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
		w.log.Warn("commands on removed LUNs still wait for their disks", zap.Strings("volumes", w.srv.Draining()))
		w.wg.Go(func() {
			<-drained
			w.poke()
		})
	}
	return nil
}
