package core_test

import (
	"bytes"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestRulesAreNeeded switches each rule off, and checks that its test then fails.
func TestRulesAreNeeded(t *testing.T) {
	run := testproc.Mutated(t)
	for rule, test := range map[mutation.Rule]string{
		mutation.ReplicaClearsOwn:      "TestInterruptedResync",
		mutation.ReplicaTimesProgress:  "TestDeepQueueOnTheSecondaries",
		mutation.ReplicaEndsHungWrite:  "TestOneHungWrite$",
		mutation.ReplicaKeepsTwo:       "TestSlowDiskOfTwo",
		mutation.ReplicaProvesSpeed:    "TestSlowSecondary",
		mutation.ResyncBacksOff:        "TestFailingResyncBacksOff",
		mutation.ResyncHoldsNoLock:     "TestFailingResyncStallsNoHost",
		mutation.ResyncSlowsHosts:      "TestResyncOnBusyDisks",
		mutation.ResyncKeepsMarks:      "TestWriteRefusedDuringAComparison",
		mutation.ReplicaAgreesLease:    "TestLeaseOfMixedProfiles",
		mutation.ReplicaRemembersLease: "TestRestartWithAShorterLease",
	} {
		if out, err := run(string(rule), test); err == nil || !bytes.Contains(out, []byte("wrong outcome")) {
			t.Errorf("without %s: %v: %s", rule, err, out)
		}
	}
}
