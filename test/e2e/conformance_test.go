package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/interop/libiscsi"
)

// unfit lists the libiscsi tests that prove nothing about a volume. The first two are explained at
// their constants, and Sanitize.Reset needs an overwrite that lasts for a minute.
var unfit = []string{libiscsi.KnownBad, libiscsi.UnmapSingle, "SCSI.Sanitize.Reset"}

// TestVolumesConform runs libiscsi's test suite against volumes with default settings and one or
// two replicas. The tests that are skipped here need special logical units, which
// test/interop/libiscsi creates.
func TestVolumesConform(t *testing.T) {
	t.Parallel()
	testproc.Need(t, libiscsi.Program)
	all, err := libiscsi.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, 3).Up()
	n, ctx := c.Nodes[0], t.Context()
	next := make(chan string, len(all))
	for _, name := range all {
		if !slices.Contains(unfit, name) {
			next <- name
		}
	}
	close(next)

	var runners []*libiscsi.Runner
	for i := 1; i <= 4; i++ {
		// Each runner has its own target, because a target reset ends the reservations and sessions of all LUNs.
		iqn := n.OpenTarget(ctx, fmt.Sprint("disk", i))
		q := api.LUNCreate{Target: iqn, Volume: fmt.Sprint("v", i), Size: 1 << 30, LUN: i, Replicas: 2 - i%2}
		if err := n.API().Do(ctx, "POST", api.PathLUNs, q, nil); err != nil {
			t.Fatal(err)
		}
		v := waitVolume(ctx, t, c, n.API(), q.Volume, "the volume is served", func(v *api.Volume) bool {
			return len(v.ISR) == q.Replicas && v.Members[0].Role == "serving"
		})
		runners = append(runners,
			&libiscsi.Runner{URL: fmt.Sprintf("iscsi://%s:3260/%s/%d", c.Node(v.Primary).IP, iqn, i), Limit: 3 * time.Minute})
	}

	var results struct {
		sync.Mutex
		all []libiscsi.Result
	}
	var runs sync.WaitGroup
	for _, r := range runners {
		runs.Go(func() {
			for name := range next {
				res := r.Run(ctx, name)
				results.Lock()
				results.all = append(results.all, res)
				results.Unlock()
			}
		})
	}
	runs.Wait()

	var skipped []string
	for _, r := range results.all {
		switch r.Verdict {
		case libiscsi.Pass:
		case libiscsi.Skip:
			skipped = append(skipped, r.Test)
		default:
			t.Errorf("%s: %s: %s\n%s", r.Test, r.Verdict, r.Why, r.Log)
		}
	}
	_, _, count := libiscsi.Families(results.all)
	t.Logf("%d pass, %d fail, %d are skipped: %s", count.Pass, count.Fail, count.Skip, strings.Join(skipped, " "))
	if count.Pass < 200 {
		t.Errorf("only %d of %d tests passed", count.Pass, len(all))
	}
}
