package policy

import (
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Differences holds what comparisons have found about the replicas of each volume, by UUID. No replica
// of a volume moves while its replicas differ.
var Differences = setting.Key[map[string]status.Difference]{Name: "volumes.differences"}

// DifferencesIn returns the value for status.View.Differences.
func DifferencesIn(v machines.View) map[string]status.Difference {
	all, _ := Differences.In(v) // the leader task that records them logs a setting that cannot be decoded
	return all
}

// Passes holds the latest comparison and the latest scrub of each volume, by status.PassID.
var Passes = setting.Table[status.Pass]{Prefix: "volumes.pass."}

// PassesIn returns the value for status.View.Passes.
func PassesIn(v machines.View) map[string]status.Pass {
	all, _ := Passes.AllIn(v) // the leader task that records them logs a setting that cannot be decoded
	return all
}
