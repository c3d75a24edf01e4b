package paths

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// In the strings, y is an answer, n is no answer, and - is no probe or no report.
func TestOnlyAnAddressThatHasAnsweredFallsSilent(t *testing.T) {
	t.Parallel()
	const ip, probes, reports = "192.0.2.50", "nnnnynnnn-nnny", "----yyynn-yyny"
	missed, got := missedProbes{}, ""
	for _, result := range probes {
		report := missed.update(map[string]*storage.Address{ip: {}}, func(string) (bool, bool) { return result == 'y', result != '-' })
		switch answered, reported := report[ip]; {
		case answered:
			got += "y"
		case reported:
			got += "n"
		default:
			got += "-"
		}
	}
	if got != reports {
		t.Errorf("the probes %s were reported as %s, want %s", probes, got, reports)
	}
}
