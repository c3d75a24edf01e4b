// Package lifecycle simulates a year of cluster administration while a host writes. Machines reboot,
// lose power, change addresses, fail and are replaced. Disks fill up and fail, software is
// upgraded, clocks jump and certificates are renewed. A simulated operator does the routine work,
// and repairs faults only with the commands that `clusteradm status` prints.
//
//	make year                                  200 events from a random seed
//	make year EVENTS=50 YEAR_SEED=7            50 events from a given seed, to repeat a failure
//	make year EVENTS=9 YEAR_ONLY=disk,clock    only events whose names contain one of these words
//
// The year begins with the upgrade from a release, which the seed selects.
package lifecycle

import (
	"flag"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f != nil { // the clusters wait for elections and leases most of the time
		_ = f.Value.Set(strconv.Itoa(clusters))
	}
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// clusters is the number of clusters across which TestEachEvent distributes the events.
const clusters = 3

// TestEachEvent runs every event once, on a few clusters in parallel.
func TestEachEvent(t *testing.T) {
	testproc.Tier(t, testproc.System)
	t.Parallel()
	cluster.Bin(t)
	for k := range clusters {
		var some []event
		for i := k; i < len(events); i += clusters {
			some = append(some, events[i])
		}
		t.Run(strconv.Itoa(k+1), func(t *testing.T) {
			t.Parallel()
			y := newYear(t, uint64(k), "", false)
			for _, e := range some {
				y.play(e)
			}
		})
	}
}

// TestUpgrade starts a cluster with the binaries of each release and lets the operator upgrade it.
func TestUpgrade(t *testing.T) {
	testproc.Tier(t, testproc.System)
	t.Parallel()
	release.Each(t, func(t *testing.T, from release.Release) {
		newYear(t, 0, from.Bin(t), false).play(upgrade)
	})
}

// TestYear implements `make year`.
func TestYear(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	seed := uint64(time.Now().UnixNano()) % 1e6
	if s := os.Getenv("YEAR_SEED"); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatalf("YEAR_SEED: %v", err)
		}
	}
	only := strings.Split(os.Getenv("YEAR_ONLY"), ",") // substrings of event names
	n := testproc.Count(t, 200)
	t.Logf("%d events of YEAR_SEED=%d", n, seed)

	releases := release.All(t)
	from := releases[seed%uint64(len(releases))]
	t.Logf("the year begins with release %s", from.Version)
	y := newYear(t, seed, from.Bin(t), true)
	y.patience = 6 * time.Second
	y.play(upgrade)
	all := slices.DeleteFunc(slices.Concat(events, worse, operations), func(e event) bool { return !named(e, only) })
	var order []int // every event runs once before any runs again
	for i := range n {
		if len(order) == 0 {
			order = y.rnd.Perm(len(all))
		}
		e := all[order[0]]
		order = order[1:]
		t.Logf("%d of %d", i+1, n)
		y.play(e)
	}
}

func named(e event, parts []string) bool {
	for _, p := range parts {
		if strings.Contains(e.name, p) {
			return true
		}
	}
	return false
}
