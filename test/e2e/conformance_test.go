package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/interop/libiscsi"
)

// unfit lists the libiscsi tests that prove nothing about a volume. The first two are explained at
// their constants, and Sanitize.Reset needs an overwrite that lasts for a minute.
var unfit = []string{libiscsi.KnownBad, libiscsi.UnmapSingle, "SCSI.Sanitize.Reset"}

// onSmallVolumes reports whether a test runs on a small volume of each replica count, and not on
// whichever large volume is free. The Sanitize tests overwrite the whole volume several times, and
// only a volume with one replica supports WRITE ATOMIC.
func onSmallVolumes(test string) bool {
	return strings.HasPrefix(test, "SCSI.Sanitize.") || strings.HasPrefix(test, "SCSI.WriteAtomic16.")
}

// TestVolumesConform runs libiscsi's test suite against volumes with default settings and one or
// two replicas. The tests that are skipped here need special logical units, which
// test/interop/libiscsi creates.
func TestVolumesConform(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers run the suite in test/interop/libiscsi
	t.Parallel()
	testproc.Need(t, libiscsi.Program)
	c := cluster.New(t, 3).Up()
	runConformance(t, c, nil, func(_ int, _ string, v *api.Volume) string { return c.Node(v.Primary).IP })
}

// TestFloatingAddressesConform is like TestVolumesConform, but reaches each target at a floating address.
func TestFloatingAddressesConform(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, libiscsi.Program)
	network := testnet.New(t)
	segment := network.Bridge("10.81.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= 3; i++ {
		ports = append(ports, segment.Attach(network.Node(fmt.Sprint("n", i)), fmt.Sprintf("10.81.0.%d/24", i)))
	}
	c := cluster.New(t, 3, cluster.Apart(ports...)).Up()
	runConformance(t, c, network.Hub().Command("env"), func(i int, iqn string, _ *api.Volume) string {
		ip := fmt.Sprint("10.81.0.", 50+i)
		expectExit(t, c.Nodes[0], 0, "target address "+iqn+" "+ip)
		return ip
	})
}

// runConformance runs the suite with a command prefix. The function address returns the IP address at
// which the suite reaches the i-th target.
func runConformance(t *testing.T, c *cluster.Cluster, prefix []string, address func(i int, iqn string, v *api.Volume) string) {
	all, err := libiscsi.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	n, ctx := c.Nodes[0], t.Context()
	all = slices.DeleteFunc(all, func(name string) bool { return slices.Contains(unfit, name) })
	queue := func(small bool) chan string {
		tests := make(chan string, len(all))
		defer close(tests)
		for _, name := range all {
			if onSmallVolumes(name) == small {
				tests <- name
			}
		}
		return tests
	}
	shared := queue(false)
	volumes := []struct {
		size     int64
		replicas int
		tests    chan string
	}{
		{1 << 30, 1, shared}, {1 << 30, 2, shared}, {1 << 30, 1, shared}, {1 << 30, 2, shared},
		{16 << 20, 1, queue(true)}, {16 << 20, 2, queue(true)},
	}

	var runners []*libiscsi.Runner
	for i, volume := range volumes {
		// Each runner has its own target, because a target reset ends the reservations and sessions of all LUNs.
		iqn := n.OpenTarget(ctx, fmt.Sprint("disk", i))
		q := api.LUNCreate{Target: iqn, Volume: fmt.Sprint("v", i), Size: volume.size, LUN: i + 1, Replicas: volume.replicas}
		if err := n.API().Do(ctx, "POST", api.PathLUNs, q, nil); err != nil {
			t.Fatal(err)
		}
		v := waitVolume(ctx, t, c, n.API(), q.Volume, "the volume is served", func(v *api.Volume) bool {
			return len(v.ISR) == q.Replicas && v.Members[0].Role == "serving"
		})
		runners = append(runners, &libiscsi.Runner{Prefix: prefix, Limit: 3 * time.Minute,
			URL: fmt.Sprintf("iscsi://%s:3260/%s/%d", address(i, iqn, &v), iqn, q.LUN)})
	}

	var results struct {
		sync.Mutex
		all []libiscsi.Result
	}
	var runs sync.WaitGroup
	for i, r := range runners {
		runs.Go(func() {
			for name := range volumes[i].tests {
				res := r.Run(ctx, name)
				results.Lock()
				results.all = append(results.all, res)
				results.Unlock()
			}
		})
	}
	runs.Wait()

	for _, r := range results.all {
		if r.Verdict != libiscsi.Pass && r.Verdict != libiscsi.Skip {
			t.Errorf("%s: %s: %s\n%s", r.Test, r.Verdict, r.Why, r.Log)
		}
	}
	best := libiscsi.Best(results.all) // a test that ran on two volumes counts once
	var skipped []string
	for _, r := range best {
		if r.Verdict == libiscsi.Skip {
			skipped = append(skipped, r.Test)
		}
	}
	_, _, count := libiscsi.Families(best)
	t.Logf("%d pass, %d fail, %d are skipped: %s", count.Pass, count.Fail, count.Skip, strings.Join(skipped, " "))
	if count.Pass < 200 {
		t.Errorf("only %d of %d tests passed", count.Pass, len(all))
	}
}
