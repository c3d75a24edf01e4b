package failover

import (
	"context"
	"fmt"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// spread distributes writes across several sessions, because one session accepts at most 512
// commands. A given block always uses the same session.
type spread struct {
	block.Device
	ways []block.Device
}

func (s spread) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return s.ways[int(off/ledger.Unit)%len(s.ways)].WriteAt(ctx, p, off, fl)
}

// TestKilledWithADeepQueue kills the primary's worker with more than 1,000 commands in flight,
// which the node's kernel continues to process. No acknowledged write may be lost, and none of
// those commands may overwrite a newer write.
func TestKilledWithADeepQueue(t *testing.T) {
	const blocks, depth, least = volumeSize / ledger.Unit, 512, 1000
	counts := []int{3}
	if testproc.Selected(t, testproc.Soak) {
		counts = append(counts, 1)
	}
	for _, copies := range counts {
		t.Run(fmt.Sprint(copies, " replicas"), func(t *testing.T) {
			r := newRig(t, 3, copies)
			deep := api.TargetSet{Params: map[string]string{"MaxQueueCmd": strconv.Itoa(depth)}}
			if _, err := api.Post[api.Target](t.Context(), r.Leader().API(), api.PathTargets+"/"+r.iqn, deep); err != nil {
				t.Fatal(err)
			}
			r.depth = depth
			all := spread{Device: r.dev}
			for i := range blocks / depth {
				all.ways = append(all.ways, r.open("deep", uint16(10*(i+1))))
			}
			r.led = ledger.New(all, blocks)

			for range testproc.Count(t, 1) {
				p := r.primary()
				w := r.worker(p)
				r.led.Load(blocks, 0, 0)
				n := 0
				r.Wait("a deep queue", 60*time.Second, func() (bool, string) {
					_, ops := r.led.Since()
					n = r.led.Unanswered()
					return ops >= blocks && n > least, fmt.Sprintf("%d writes have ended, %d have not", ops, n)
				})
				if err := syscall.Kill(w.PID, syscall.SIGKILL); err != nil {
					t.Fatal(err)
				}
				r.settle()
				if t.Failed() {
					t.FailNow()
				}
				t.Logf("PROOF %s was killed with %d writes under way: nothing is lost", p.Name, n)
			}
		})
	}
}
