// Package lifecycle is the model test of the whole product. It runs random operations on three real
// nodes with default settings: host writes and discards, every command that changes volumes, snapshots,
// clones, backups, schedules or nodes, restarts, power cuts, clock steps, restores and forced quorums. Every
// flushed write, snapshot, clone and backup that no command or retention rule has deleted must read back. A
// set-aside replica counts only after a forced recovery or a dispute. An operator, a tenant and a host
// token also try to read or destroy what SECURITY.md denies to them.
//
// Incidents and maintenance are among the operations. Disks fill up and fail, machines move and are
// replaced, and software is upgraded. A simulated operator repairs those faults only with the commands
// that `clusteradm status` prints.
//
//	make year                                  3,000 operations, divided among four random seeds
//	make year EVENTS=750 YEAR_SEED=7           that seed alone, or YEAR_SEEDS seeds from that one
//	make year EVENTS=300 YEAR_ONLY=disk,quorum only the faults whose names contain one of these words
//	make year YEAR_RELEASE=0.3.0               the binaries of a release instead of those of this tree
//
// A seed decides the operations, but not the timing or the cluster's choice of nodes, so a failure
// may need several runs. Even seeds begin with the upgrade from the previous release.
package lifecycle

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f != nil { // the clusters wait for elections and leases most of the time
		_ = f.Value.Set(strconv.Itoa(seeds))
	}
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

const (
	// clusters is the number of clusters across which TestEachEvent distributes the events.
	clusters = 3
	// seeds is the number of clusters of TestYear.
	seeds = 4
	// In a run of at least fullYear operations, each kind must succeed leastPerKind times.
	fullYear     = 3000
	leastPerKind = 20
)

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
			y := newWorld(t, setup{seed: uint64(k), profile: "fast"})
			for _, e := range some {
				y.play(e)
			}
		})
	}
}

// TestUpgrade starts a cluster with the binaries of the previous release and lets the operator upgrade it.
func TestUpgrade(t *testing.T) {
	testproc.Tier(t, testproc.System)
	t.Parallel()
	newWorld(t, setup{programs: release.Previous(t).Bin(t), profile: "fast"}).play(upgrade)
}

// TestShortYear runs every command of the generator once, with a power cut, a clock step, a restore
// and a forced quorum among them. It then acts as an operator, a tenant and a host.
func TestShortYear(t *testing.T) {
	testproc.Tier(t, testproc.System)
	t.Parallel()
	w := newWorld(t, setup{seed: 1, profile: "normal"})
	for _, k := range kinds() {
		if k.needs != control || slices.Contains([]string{"power cut", "clock step", "restore", "forced quorum", "restore in place"}, k.name) {
			k.weight = 1
			w.kinds = append(w.kinds, k)
		}
	}
	w.round(math.MaxInt)
	w.restoreAllBackups()
	for _, k := range rightsKinds { // each ends with a check of everything
		w.operate(k)
	}
	t.Log(w.tally)
}

// TestYear implements `make year`. In `make soak`, it runs whole rounds of all kinds until its time is used.
func TestYear(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	first, count := testproc.Seed(t, int(time.Now().UnixNano()%1e6)), seeds
	if os.Getenv("YEAR_SEED") != "" {
		first, count = testproc.Number(t, "YEAR_SEED", 0), testproc.Number(t, "YEAR_SEEDS", 1)
	}
	n := cmp.Or(testproc.Count(t, 0), fullYear)
	least := 0 // how often each kind must succeed
	if n >= fullYear && os.Getenv("YEAR_ONLY") == "" && os.Getenv("YEAR_RELEASE") == "" {
		least = leastPerKind
	}
	if testproc.Duration(t) > 0 { // the time replaces the number of operations
		n, least = 0, min(least, count)
	}

	var mu sync.Mutex
	sum := newTally()
	t.Cleanup(func() { // runs when all seeds have ended
		t.Log(sum)
		if least > 0 && !t.Failed() {
			sum.requireCoverage(t, least)
		}
	})
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("YEAR_SEED=", seed), func(t *testing.T) {
			t.Parallel()
			w := beginYear(t, seed)
			defer func() {
				mu.Lock()
				defer mu.Unlock()
				sum.add(w.tally)
			}()
			for range testproc.Rounds(t, (least+count-1)/count) {
				w.round(math.MaxInt)
			}
			for share := (n + count - 1) / count; w.total() < share; {
				w.round(share)
			}
			w.checkAll()
			w.restoreAllBackups()
		})
	}
}

// beginYear starts the world of one seed. The seed selects whether the cluster is new or is
// upgraded from the previous release, and whether the disks can fail.
func beginYear(t *testing.T, seed int) *world {
	s := setup{seed: uint64(seed), profile: "normal", failingDisks: seed%3 == 0}
	var tested *release.Release
	if version := os.Getenv("YEAR_RELEASE"); version != "" {
		r := release.Find(t, version)
		tested, s.programs = &r, r.Bin(t)
	} else if seed%2 == 0 {
		r := release.Previous(t)
		t.Logf("the year begins with release %s", r.Version)
		s.programs = r.Bin(t)
	}
	w := newWorld(t, s)
	w.patience, w.pause = 6*time.Second, 30*time.Millisecond
	if tested == nil && s.programs != "" {
		w.play(upgrade)
	}
	w.kinds = slices.DeleteFunc(kinds(), func(k kind) bool {
		return tested != nil && (k.testBuild || k.format > tested.Format) ||
			k.needs == control && k.name != "incident" && k.name != "maintenance" && !selected(k.name)
	})
	return w
}

// tally counts what a run has done.
type tally struct {
	done        map[string]int           // successful operations, by kind
	spent       map[string]time.Duration // time of the outermost operations, by kind
	requests    map[string]int           // successful requests, by route
	comparisons int                      // volumes and snapshots that were compared with the model
}

func newTally() *tally {
	return &tally{done: map[string]int{}, spent: map[string]time.Duration{}, requests: map[string]int{}}
}

func (y *tally) add(other *tally) {
	for name, n := range other.done {
		y.done[name] += n
		y.spent[name] += other.spent[name]
	}
	for route, n := range other.requests {
		y.requests[route] += n
	}
	y.comparisons += other.comparisons
}

// total returns the number of operations that have succeeded.
func (y *tally) total() (n int) {
	for _, count := range y.done {
		n += count
	}
	return n
}

func (y *tally) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d operations and %d comparisons\n", y.total(), y.comparisons)
	for _, name := range slices.Sorted(maps.Keys(y.done)) {
		fmt.Fprintf(&b, "%5d %-24s %v\n", y.done[name], name, y.spent[name].Round(100*time.Millisecond))
	}
	return b.String()
}

// requireCoverage fails the test unless each kind has succeeded often enough, and each route that a
// kind lists was really used.
func (y *tally) requireCoverage(t *testing.T, least int) {
	for _, k := range kinds() {
		if y.done[k.name] < least {
			t.Errorf("%q has succeeded %d times, and must succeed %d times", k.name, y.done[k.name], least)
		}
		for _, route := range k.routes {
			if y.requests[route] == 0 {
				t.Errorf("%q lists the route %s, but no such request has succeeded", k.name, route)
			}
		}
	}
}
