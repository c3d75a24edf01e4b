package control

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

type peer = localnode.Peer

// nextIncarnation allocates and saves the incarnation number of this control process. The caller
// holds the node's lock file, so a later process always gets a higher number. The number is
// allocated before Raft is opened (SAFETY §2).
//
// The number is at least the Unix time in seconds, because data_dir may be restored to an older
// state. Otherwise the reports of earlier control processes would overrule those of this one for
// years (SAFETY §1.26).
func nextIncarnation(dataDir string, now time.Time) (uint64, error) {
	n, err := peekIncarnation(dataDir, now)
	if err != nil {
		return 0, err
	}
	path := filepath.Join(dataDir, "control.incarnation")
	if err := durable.WriteFileOrSpare(path, []byte(strconv.FormatUint(n, 10)+"\n"), 0o600); err != nil {
		return 0, fmt.Errorf("allocate the incarnation number of the control process: %w", err)
	}
	return n, nil
}

// peekIncarnation returns the number that nextIncarnation would allocate.
func peekIncarnation(dataDir string, now time.Time) (uint64, error) {
	last, err := lastIncarnation(dataDir)
	return max(last+1, uint64(max(now.Unix(), 0))), err
}

// lastIncarnation returns the number that was allocated last, or 0.
func lastIncarnation(dataDir string) (uint64, error) {
	path := filepath.Join(dataDir, "control.incarnation")
	last := uint64(0)
	b, err := os.ReadFile(path)
	if err == nil {
		if last, err = strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64); err != nil {
			return 0, fmt.Errorf("allocate the incarnation number of the control process: %s contains %q, "+
				"which is not a number", path, b)
		}
	} else if !errors.Is(err, os.ErrNotExist) {
		return 0, fmt.Errorf("allocate the incarnation number of the control process: %w", err)
	}
	return last, nil
}
