package replica

import (
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestReplica runs the replicas through random faults. No seed may violate an invariant.
func TestReplica(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 60), Shape)
}

// TestForced simulates nodes that stay down after a power loss, and an operator who abandons them.
func TestForced(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 20), func(seed uint64) Options {
		o := Shape(seed)
		o.force()
		return o
	})
}

// TestTogether fails a disk and the power of the other nodes at the same time.
func TestTogether(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 20), func(seed uint64) Options {
		o := Shape(seed)
		o.pair()
		return o
	})
}

// TestSlowDisk adds a disk that stays slow, and leases of different durations, to the faults.
func TestSlowDisk(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 20), func(seed uint64) Options {
		o := Shape(seed)
		o.slowDown()
		return o
	})
}

// TestLateFlush simulates flushes that hang during other events and then fail.
func TestLateFlush(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 60), withLateFlushes)
}

// TestFlushFailsDuringAResync repeats a run in which the primary loses data that a resync is comparing.
func TestFlushFailsDuringAResync(t *testing.T) {
	runs(t, slices.Values([]uint64{3489}), withLateFlushes)
}

func withLateFlushes(seed uint64) Options {
	o := Shape(seed)
	o.delay()
	return o
}

// TestRolledBackDiskAfterARejoin rolls the primary's disk back just after an empty replica has
// joined the in-sync set.
func TestRolledBackDiskAfterARejoin(t *testing.T) {
	runs(t, testproc.Seeds(t, 10), func(seed uint64) Options {
		o := Shape(seed)
		o.rejoin()
		return o
	})
}

// TestCleanStops adds clean shutdowns to the faults, with an activity log that grows ahead of the
// writes.
func TestCleanStops(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 20), func(seed uint64) Options {
		o := Shape(seed)
		o.stops()
		return o
	})
}

// TestLostLinks checks which replicas continue after the loss of replication links, and how soon.
func TestLostLinks(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 60), func(seed uint64) Options {
		o := Shape(seed)
		o.unplug()
		return o
	})
}

// TestMinimum runs a volume with a minimum number of in-sync replicas through random faults.
func TestMinimum(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 30), func(seed uint64) Options {
		o := Shape(seed)
		o.requireMinimum()
		return o
	})
}

// TestCommits adds clients that flush after each write, and power cuts right after a flush.
func TestCommits(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	runs(t, testproc.Seeds(t, 30), func(seed uint64) Options {
		o := Shape(seed)
		o.commit()
		return o
	})
}

// TestScaledLog restarts the workers with activity logs whose extents have different sizes.
func TestScaledLog(t *testing.T) {
	runs(t, testproc.Seeds(t, 6), func(seed uint64) Options {
		o := Shape(seed)
		o.scaleLog()
		return o
	})
}

// TestRefusedWriteStaysOutOfSnapshots runs seeds in which the primary refuses a partial write, and
// then fetches the block from a replica that has applied that write.
func TestRefusedWriteStaysOutOfSnapshots(t *testing.T) {
	runs(t, slices.Values([]uint64{154, 192}), Shape)
}

// runs simulates the seeds on all processors, and reports the lowest seed that violates an invariant.
func runs(t *testing.T, seeds iter.Seq[uint64], shape func(uint64) Options) {
	t.Helper()
	var failed *Result
	sum := Result{Seen: map[string]int{}}
	n := testproc.RunSeeds(seeds, func(seed uint64) Result { return Run(shape(seed)) }, func(r Result) bool {
		for k, v := range r.Seen {
			sum.Seen[k] += v
		}
		sum.Acked, sum.Reads, sum.Lost, sum.Epochs, sum.Eras = sum.Acked+r.Acked, sum.Reads+r.Reads,
			sum.Lost+r.Lost, sum.Epochs+r.Epochs, sum.Eras+r.Eras
		if r.Broken != "" && (failed == nil || r.Seed < failed.Seed) {
			failed = &r
		}
		return failed == nil
	})
	if failed != nil {
		o := shape(failed.Seed)
		o.Loud = true
		r := Run(o)
		t.Fatalf("seed %d: %s\n%s", r.Seed, r.Broken, strings.Join(r.Trace[max(0, len(r.Trace)-150):], "\n"))
	}
	t.Logf("PROOF %d seeds: %d writes and %d reads answered, %d without an answer, %d epochs, "+
		"%d times power was lost everywhere", n, sum.Acked, sum.Reads, sum.Lost, sum.Epochs, sum.Eras)
	for _, k := range slices.Sorted(maps.Keys(sum.Seen)) {
		t.Logf("PROOF %10d cases of %s", sum.Seen[k], k)
	}
}
