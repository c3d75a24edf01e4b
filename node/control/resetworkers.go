package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// resetWorkers kills the workers that followed a Raft log which has been set aside. They have seen
// indexes, epochs and views of that log, and would reject those of the cluster as stale until the
// cluster reached the same values. The new workers start from the current cluster state.
func (d *Daemon) resetWorkers() error {
	if err := durable.WriteFile(ipc.DiscardedLogMarker(d.cfg.DataDir), nil, 0o600); err != nil {
		return fmt.Errorf("create the marker file that resets the workers: %w", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for _, kind := range supervisor.Of(d.cfg.Roles) {
		k := kind.Name
		p, err := ipc.ReadPID(ipc.PIDFile(d.cfg.RunDir, string(k)))
		if errors.Is(err, os.ErrNotExist) || err == nil && !p.Alive() {
			continue
		}
		if err != nil {
			return fmt.Errorf("stop the %s worker that uses the discarded Raft log: %w", k, err)
		}
		if err := unix.Kill(p.PID, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("kill the %s worker (pid %d) that uses the discarded Raft log: %w", k, p.PID, err)
		}
		for p.Alive() {
			if err := d.clock.Sleep(ctx, 10*time.Millisecond); err != nil {
				return fmt.Errorf("the %s worker (pid %d) that uses the discarded Raft log did not exit: %w", k, p.PID, err)
			}
		}
	}
	return nil
}
