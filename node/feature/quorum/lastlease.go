package quorum

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// In a split brain, one partition may be powered off before the partitions detect each other, and
// later start up where it can reach the other one. Its Raft log may not show that it kept running,
// because the writes of hosts are not recorded there. So every node records when it last held a
// lease.

const (
	leasedEvery = time.Minute
	// maxClockSkew is the tolerated difference between the clocks of two nodes. A lost node whose
	// clock is further ahead would appear to have kept running.
	maxClockSkew = 5 * time.Minute
)

func leasedPath(dataDir string) string { return filepath.Join(dataDir, "leased") }

// NoteLeased records on disk that this node is being granted leases. It writes at most once per
// leasedEvery.
func (pa *Partitions) NoteLeased(ctx context.Context) {
	now, wall := pa.Clock.Now(), pa.Clock.Wall()
	if pa.noted != 0 && now.Sub(pa.noted) < leasedEvery || !pa.renews(ctx) {
		return
	}
	pa.noted = now
	text := fmt.Sprintf("%d %d\n", pa.Life(), wall.Unix())
	if err := durable.WriteFile(leasedPath(pa.Config.DataDir), []byte(text), 0o600); err != nil {
		pa.Log.Warn("cannot record the time of this node's last lease", zap.Error(err))
	}
}

// heldLeaseAfter reports whether this node held a lease in the cluster incarnation life after an
// operator created a later incarnation at the time since. It returns false if that is unknown.
func (pa *Partitions) heldLeaseAfter(life uint64, since time.Time) bool {
	if since.IsZero() {
		return false
	}
	b, err := os.ReadFile(leasedPath(pa.Config.DataDir))
	if errors.Is(err, os.ErrNotExist) {
		return false
	}
	var of uint64
	var at int64
	if err == nil {
		_, err = fmt.Sscan(string(b), &of, &at)
	}
	if err != nil {
		pa.Log.Warn("cannot read the time of this node's last lease", zap.Error(err))
		return false
	}
	return of == life && time.Unix(at, 0).After(since.Add(maxClockSkew))
}
