package raftlog

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestMutations checks that the tests of this package detect the absence of its rules.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	testproc.RequireDetected(t, []testproc.Mutation{
		{Rules: string(mutation.VotesSpreadOverZones)},
		{Rules: string(mutation.HungLeaderIsSilent)},
	})
}

func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	if wrong := wrongZonePlans(); len(wrong) > 0 {
		fmt.Println("MISSED 0 " + wrong[0])
	} else if !hungLeaderIsReplaced(t) {
		fmt.Println("MISSED 0 a leader with a hung disk remains the leader")
	}
}
