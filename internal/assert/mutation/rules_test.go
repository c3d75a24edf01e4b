package mutation

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// Every rule must be listed in docs/design/safety.md, with the failure that it prevents.
func TestRulesAreDocumented(t *testing.T) {
	src, err := os.ReadFile("rules.go")
	if err != nil {
		t.Fatal(err)
	}
	doc, err := os.ReadFile("../../../docs/design/safety.md")
	if err != nil {
		t.Fatal(err)
	}
	rules := regexp.MustCompile(`Rule = "([^"]+)"`).FindAllStringSubmatch(string(src), -1)
	if len(rules) < 20 {
		t.Fatalf("only %d rules found", len(rules))
	}
	for _, r := range rules {
		if !strings.Contains(string(doc), "`"+r[1]+"`") {
			t.Errorf("docs/design/safety.md does not name %s", r[1])
		}
	}
}

// elsewhere maps each rule that no simulation disables to the test that does. The comments give the
// reasons.
var elsewhere = map[string]string{
	// This is a pure core, whose own test simulates two voters and an arbiter.
	"RaceWaitsForLeases": "../../../fence/race/race_test.go",
	// Only a real kernel queues stale writes.
	"CSIChecksGrant": "../../../csi/test/move_test.go",
	// This is a pure function of the replicas' metadata.
	"RestoredHearsCopies": "../../../node/recovery/metadata_test.go",
	// The simulated targets have no reservations. These tests use a real worker.
	"ReserveAppliedFirst": "../../../node/worker/storage/reservations_test.go",
	"ResetReachesPrimary": "../../../node/worker/storage/reservations_test.go",
	"ReserveLeased":       "../../../node/worker/storage/reservations_test.go",
	"ReserveNamesWorker":  "../../../node/worker/storage/reservations_test.go",
	// The simulation has no floating addresses.
	"AddressResetsFirst":  "../../../target/addresses_test.go",
	"AddressHidesMove":    "../../../target/addresses_test.go",
	"AddressOwnPort":      "../../../target/addresses_test.go",
	"AddressKeepsOldPort": "../../../membership/fsm/storage/addresses_test.go",
	"AddressExpires":      "../../../test/failover/address_test.go",
	// The simulation has no certificates, saved clusters or keys. Real processes have them.
	"HistoriesAnswerAll":     "../../../test/recovery/rules_test.go",
	"HistoriesCrossKeys":     "../../../test/recovery/rules_test.go",
	"RefusalIsAnswer":        "../../../test/recovery/rules_test.go",
	"RollbackRaisesCounters": "../../../test/recovery/rules_test.go",
	"RollbackRevokes":        "../../../test/recovery/rules_test.go",
	"PowerBeforeTargets":     "../../../test/recovery/rules_test.go",
	"MethodsBelongToMachine": "../../../test/recovery/rules_test.go",
	"CloneGetsNoLease":       "../../../test/recovery/rules_test.go",
	"RotationKeepsReplicas":  "../../../test/recovery/rules_test.go",
	"HistoriesNeedTrust":     "../../../node/feature/quorum/contacts_test.go",
	"RollbackForgetsArbiter": "../../../node/core/voters/rollback_test.go",
	"RacePrefersCurrentData": "../../../fence/race/delay_test.go",
	"VotesSpreadOverZones":   "../../../membership/raftlog/mutation_test.go",
	"HungLeaderIsSilent":     "../../../membership/raftlog/mutation_test.go",
	"ReplaceNeedsFence":      "../../../node/core/placement/replacenode_test.go",
	"ReplaceConfirmsLosses":  "../../../node/core/placement/replacenode_test.go",
	// The simulation needs thousands of seeds for this sequence of faults.
	"ReplicaClearsOwn": "../../../block/replica/core/rules_test.go",
	// These need disks with queues, or replicas with different settings. The tests of core have both.
	"ReplicaTimesProgress":  "../../../block/replica/core/rules_test.go",
	"ReplicaEndsHungWrite":  "../../../block/replica/core/rules_test.go",
	"ReplicaKeepsTwo":       "../../../block/replica/core/rules_test.go",
	"ReplicaProvesSpeed":    "../../../block/replica/core/rules_test.go",
	"ResyncBacksOff":        "../../../block/replica/core/rules_test.go",
	"ResyncHoldsNoLock":     "../../../block/replica/core/rules_test.go",
	"ResyncSlowsHosts":      "../../../block/replica/core/rules_test.go",
	"ResyncKeepsMarks":      "../../../block/replica/core/rules_test.go",
	"ReplicaAgreesLease":    "../../../block/replica/core/rules_test.go",
	"ReplicaRemembersLease": "../../../block/replica/core/rules_test.go",
	// These layers have their own models of a power cut.
	"SnapshotPreservesFirst": "../../../block/snap/model_test.go",
	"SnapshotFlushesFirst":   "../../../block/snap/model_test.go",
	"CloneFlushesFirst":      "../../../block/clone/clone_test.go",
	"CloneRecordsBeforeAck":  "../../../block/clone/clone_test.go",
	"ChecksumsAreExact":      "../../../block/integrity/outdated_test.go",
	"ChecksumsKeepBoth":      "../../../block/integrity/outdated_test.go",
	// The simulation has one network.
	"DeadDLMLinkFences": "../../../node/core/leader/dlmlinks_test.go",
	// This test checks the leader's response with a manual clock.
	"LockWaitsForLease": "../../../node/core/leader/lockholders_test.go",
}

// Every rule must be disabled in some simulation, which must then fail.
func TestRulesAreSwitchedOff(t *testing.T) {
	read := func(path string) string {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	off := map[string]bool{}
	for _, sim := range []string{
		"test/sim/mutation_test.go", "test/sim/replica/mutation_test.go", "test/sim/lockspace/lockspace_test.go",
		"test/sim/service/service_test.go", "test/sim/placement/placement_test.go",
		"dlm/core/mutation_test.go", "dlm/mutation_test.go",
	} {
		list := regexp.MustCompile(`(?s)\nvar mutations = .*?\n}\n`).FindString(read("../../../" + sim))
		for _, r := range regexp.MustCompile(`mutation\.(\w+)`).FindAllStringSubmatch(list, -1) {
			off[r[1]] = true
		}
	}
	rules := regexp.MustCompile(`(\w+) +Rule = "`).FindAllStringSubmatch(read("rules.go"), -1)
	if len(rules) < 20 {
		t.Fatalf("only %d rules found", len(rules))
	}
	for _, r := range rules {
		switch file := elsewhere[r[1]]; {
		case off[r[1]] && file != "":
			t.Errorf("a simulation switches %s off: it need not be in elsewhere", r[1])
		case off[r[1]]:
		case file == "":
			t.Errorf("no simulation switches %s off: it needs a row in mutations (test/sim)", r[1])
		case !strings.Contains(read(file), "mutation."+r[1]):
			t.Errorf("%s does not switch %s off", file, r[1])
		}
	}
}
