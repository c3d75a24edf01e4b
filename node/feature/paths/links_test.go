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
		report := missed.update([]string{ip}, func(string) (bool, bool) { return result == 'y', result != '-' })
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

func TestProberFindsTheOnlyRunningHost(t *testing.T) {
	t.Parallel()
	const ip = "192.0.2.50"
	s := &storage.State{Addresses: map[string]*storage.Address{ip: {Targets: []string{"t"}}},
		Paths: map[string]map[string]*storage.HostPaths{"t": {"multipath": {}}}}
	for _, host := range "abcdefg" {
		s.Paths["t"][string(host)] = &storage.HostPaths{From: string(host)}
	}
	prober, probed := hostProber{}, ""
	for round, want := range []bool{false, true, true} {
		got := prober.reaches(s, ip, func(host string) bool {
			probed += host
			return host == "f"
		})
		if got != want {
			t.Errorf("round %d: got %v after probing %s", round, got, probed)
		}
	}
}
