package supervisor

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// RestartOld stops a worker that Old lists, and waits until the
// worker that Run starts in its place is connected. It does nothing if the worker is not old.
func (w *Workers) RestartOld(ctx context.Context, k ipc.Kind) error {
	old := w.process(k)
	if !w.isOld(k) {
		return nil
	}
	w.Log.Info("restarting an old worker", zap.String("worker", string(k)), zap.Int("pid", old.PID))
	if err := syscall.Kill(old.PID, syscall.SIGTERM); err != nil {
		return fmt.Errorf("stop the %s worker (pid %d): %w", k, old.PID, err)
	}
	for {
		if c := w.Conn(k); c != nil && c.Hello.PID != old.PID {
			break
		}
		if err := w.Clock.Sleep(ctx, 10*time.Millisecond); err != nil {
			if old.Alive() {
				return fmt.Errorf("the old %s worker (pid %d) did not exit: %w", k, old.PID, err)
			}
			return fmt.Errorf("the new %s worker did not start: %w", k, err)
		}
	}
	if w.runsOtherBinary(w.process(k)) {
		return fmt.Errorf("the new %s worker also runs a different binary than the control process", k)
	}
	return nil
}
