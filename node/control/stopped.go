package control

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// A node that was stopped cleanly does not count as flapping, even if it stays down long enough to
// be evicted. The file data_dir/stopped records the clean stop for the next process. It contains
// the cluster's UUID and is removed when it is read.

func stoppedPath(dataDir string) string { return filepath.Join(dataDir, "stopped") }

// markStopped records a clean stop. It is the last step of a planned stop.
func markStopped(dataDir, cluster string) error {
	if err := durable.WriteFileOrSpare(stoppedPath(dataDir), []byte(cluster+"\n"), 0o600); err != nil {
		return fmt.Errorf("record the clean stop: %w", err)
	}
	return nil
}

// takeStopped reports whether the previous process was stopped cleanly as a node of cluster. It
// removes the marker file, so it returns true only once.
func takeStopped(dataDir, cluster string) (bool, error) {
	b, err := os.ReadFile(stoppedPath(dataDir))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("read the clean-stop marker file: %w", err)
	}
	if err := durable.RemoveKeepingSpare(stoppedPath(dataDir)); err != nil {
		return false, fmt.Errorf("remove the clean-stop marker file: %w", err)
	}
	return strings.TrimSpace(string(b)) == cluster, nil
}
