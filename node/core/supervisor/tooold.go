package supervisor

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// versionQueryTime limits the wait for each worker in CheckRunning.
const versionQueryTime = 3 * time.Second

// CheckRunning returns an error if a worker that is too old to be adopted runs in runDir. It changes no
// file, and the workers continue to follow their previous control process. A worker that does not respond
// passes, because a hung worker must not keep its node down. Workers.Run does not adopt it if it is too old.
func CheckRunning(ctx context.Context, runDir string) error {
	w := Workers{Config: Config{RunDir: runDir, Kinds: Kinds}}
	var found []string
	for _, name := range w.Old() {
		ctx, cancel := context.WithTimeout(ctx, versionQueryTime)
		r, err := ipc.Status(ctx, ipc.Socket(runDir, ipc.Kind(name)))
		cancel()
		if err == nil && r.Protocol < ipc.OldestProtocol {
			found = append(found, name)
		}
	}
	if len(found) > 0 {
		return tooOld(found)
	}
	return nil
}

func tooOld(workers []string) error {
	return fmt.Errorf("cannot adopt the workers that are older than release 0.4.0: %s\n"+
		"next: install release 0.4.0 again and run clusteradm upgrade restart-workers, or reboot this node",
		strings.Join(workers, ", "))
}
