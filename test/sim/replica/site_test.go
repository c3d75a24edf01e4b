package replica

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// required lists what TestRecoveries must have seen at least once.
var required = []string{
	nodeFails, powerCut, forcedQuorum, outdatedQuorum, forcedPromotion, dataDiskLost, systemDiskLost, nodeRenamed, imagesRestored,
	replicaRemoved, replicaAdded, writeFlushed, promotionRefused, removalRefused, replicaSetAside, replicaErased, stateOutdated,
	newestPromoted, diskReturned, writeDestroyed, continuedAfterPowerCut, continuedByItself, continuedFromReplica, continuedFromSpare,
}

// TestRecoveries mixes forced quorums, promotions, lost nodes, and lost or restored system disks. No step may destroy
// the last copy of a flushed write, and any complete copy must be able to continue its volume.
func TestRecoveries(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	var failed *Result
	seen := map[string]int{}
	n := testproc.RunSeeds(testproc.Seeds(t, 700), func(seed uint64) Result { return RunRecoveries(seed, false) }, func(r Result) bool {
		for k, v := range r.Seen {
			seen[k] += v
		}
		if r.Broken != "" && (failed == nil || r.Seed < failed.Seed) {
			failed = &r
		}
		return failed == nil
	})
	if failed != nil {
		r := RunRecoveries(failed.Seed, true)
		t.Fatalf("seed %d: %s\n%s", r.Seed, r.Broken, strings.Join(r.Trace, "\n"))
	}
	t.Logf("PROOF %d seeds", n)
	for _, k := range slices.Sorted(maps.Keys(seen)) {
		t.Logf("PROOF %10d cases of %s", seen[k], k)
	}
	for _, k := range required {
		if seen[k] == 0 && n >= 200 { // fewer seeds only repeat a failure
			t.Errorf("no run had this %s", k)
		}
	}
}

func TestRecoveriesAreDeterministic(t *testing.T) {
	for seed := range uint64(20) {
		if a, b := RunRecoveries(seed, true), RunRecoveries(seed, true); !reflect.DeepEqual(a, b) {
			t.Fatalf("two runs of seed %d differ", seed)
		}
	}
}
