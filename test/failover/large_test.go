package failover

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// TestRandomWritesToANewVolume (F38) writes to a new, large volume, where every write allocates
// space and activates a new extent in the activity log. A disk that is slow at this, or that fails
// it once, must not be treated as failed.
func TestRandomWritesToANewVolume(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	const size, writers, lasts = 256 << 30, 32, 5 * time.Minute
	r := newStoppedRig(t, 3, 3)
	r.size = size
	r.begin()
	before := r.awaitAllInSync(60 * time.Second)

	var g errgroup.Group
	var done [writers]int
	for w := range writers {
		g.Go(func() error {
			p := coldBlock(w + 1)
			for end := time.Now().Add(lasts); time.Now().Before(end); done[w]++ {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				err := r.dev.WriteAt(ctx, p, rand.Int64N(size/ledger.Unit)*ledger.Unit, 0)
				if cancel(); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
	// A failover and a dropped replica each raise the epoch.
	if after := r.awaitAllInSync(60 * time.Second); after.Epoch != before.Epoch {
		t.Errorf("the epoch rose from %d to %d, and the primary went from %s to %s", before.Epoch, after.Epoch,
			before.Primary, after.Primary)
	}
	t.Logf("PROOF the first of %d writers did %d writes in %v", writers, done[0], lasts)
}
